//! Reads a built image for the planner.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::digest::{hash_strings, sha256_of_open};
use vagga_base::ids::{self, ContainerIdMaps};
use vagga_project::config::{ProjectConfig, VaggaContainerConfig};
use vagga_project::container::account::ImageUserAccount;
use vagga_project::storage::{ContainerImage, ImageStartupConfig};

use super::text_search::find_text;
use crate::lithos::base_environ;
use crate::lithos::release_mounts::FileOwner;
use crate::plan::facts::{ImageFacts, ImageFiles, TextMatcher};
use crate::plan::values::production_values::project_path;

pub fn read(
    config: &ProjectConfig,
    container: &VaggaContainerConfig,
    image: &ContainerImage,
) -> Result<ImageFacts, VaggaError> {
    // An `EXPOSE` that cannot be evaluated only leaves the ports unknown.
    let without_ports = |_| {
        ImageStartupConfig::read(&image.dir).map(|startup| ImageStartupConfig {
            exposed_ports: Default::default(),
            ..startup
        })
    };
    let startup = ImageStartupConfig::read_with_ports(config, image).or_else(without_ports);
    let environ_file = container.environ_file.as_deref();
    let ids = ids::maps_for(&container.uids, &container.gids)?;
    let root = ConfinedRootDir::open(image.root()).with_path("open", image.root())?;
    Ok(ImageFacts {
        startup: startup.with_path("read the entrypoint metadata of", &image.dir)?,
        environ: base_environ(image, environ_file.filter(|path| project_path(path).is_none()))?,
        files: Box::new(ImageRoot {
            root,
            ids: ids.clone(),
        }),
        ids,
    })
}

struct ImageRoot {
    root: ConfinedRootDir,
    ids: ContainerIdMaps,
}

impl ImageFiles for ImageRoot {
    fn kind(&self, path: &Path) -> Option<FileKind> {
        match self.root.stat(path) {
            Ok(stat) => Some(stat.kind()),
            Err(e) => (e.kind() == io::ErrorKind::PermissionDenied).then_some(FileKind::Dir),
        }
    }

    fn owner(&self, path: &Path) -> Option<FileOwner> {
        let stat = self.root.stat(path).ok()?;
        Some(FileOwner {
            uid: self.ids.uid.to_inside(stat.uid)?,
            gid: self.ids.gid.to_inside(stat.gid)?,
        })
    }

    fn has_files_in(&self, path: &Path) -> bool {
        self.root.read_dir(path).is_ok_and(|entries| !entries.is_empty())
    }

    fn content_digest(&self, path: &Path) -> Option<String> {
        let mut contents = BTreeMap::new();
        let mut pending = vec![PathBuf::new()];
        while let Some(dir) = pending.pop() {
            // The user cannot read the private files of the image's other users.
            for entry in self.root.read_dir(path.join(&dir)).unwrap_or_default() {
                let relative = dir.join(entry.name);
                let file = path.join(&relative);
                let content = match self.root.lstat(&file).map(|stat| stat.kind()) {
                    Ok(FileKind::Dir) => {
                        pending.push(relative);
                        continue;
                    }
                    Ok(FileKind::Symlink) => self
                        .root
                        .read_link(&file)
                        .map(|target| target.display().to_string()),
                    Ok(FileKind::File) => self
                        .root
                        .open_read(&file)
                        .and_then(|mut file| sha256_of_open(&mut file)),
                    _ => continue,
                };
                contents.insert(relative.display().to_string(), content.unwrap_or_default());
            }
        }
        let texts = contents
            .iter()
            .flat_map(|(name, content)| [name.as_str(), content]);
        (!contents.is_empty()).then(|| format!("{:.16}", hash_strings::<sha2::Sha256>(texts)))
    }

    fn is_same_entry(&self, first: &Path, second: &Path) -> bool {
        matches!((self.root.stat(first), self.root.stat(second)), (Ok(first), Ok(second)) if first.same_file(&second))
    }

    fn find_user(&self, user: &str) -> Result<ImageUserAccount, String> {
        ImageUserAccount::find(&self.root, user)
    }

    fn find_text(&self, paths: &[&Path], matches: TextMatcher) -> Option<PathBuf> {
        find_text(&self.root, paths, matches)
    }
}
