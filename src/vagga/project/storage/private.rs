//! Separate storage for the builds that read production secrets.
//!
//! CI jobs cache the storage root, and home directories are backed up and synchronized. This storage is therefore in `$TMPDIR`
//! or `/var/tmp`, and no symlink leads to it. It has its own layers and caches, because build steps
//! keep compiled files there. It imports layers from the project's storage, but never exports any.
//!
//! Each deployment has its own private storage, and removes it. Only [`ENCRYPTED_DIR`] outlives a deployment.

use std::fs::{DirBuilder, read_dir, read_link};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::digest::hash_strings;

use super::{ProjectStorage, ensure_internal_dir, marker_files};

/// The symlink from a private storage to its project.
const CHECKOUT_LINK: &str = "checkout";
/// The sibling of the private storages that has the caches of encrypted layers.
pub const ENCRYPTED_DIR: &str = "encrypted";

/// Returns the directory that holds the private storage of each of the user's projects.
fn user_dir(project: &Path) -> PathBuf {
    let configured = std::env::var_os("TMPDIR").map(PathBuf::from);
    let parent = configured.filter(|dir| dir.is_absolute() && !dir.starts_with(project));
    let name = format!("vagga-releases-{}", nix::unistd::geteuid());
    parent.unwrap_or("/var/tmp".into()).join(name)
}

fn project_dir(project: &Path) -> PathBuf {
    let digest = hash_strings::<sha2::Sha256>([&*project.to_string_lossy()]);
    user_dir(project).join(format!("{digest:.16}"))
}

fn is_private(dir: &Path) -> bool {
    let user = nix::unistd::geteuid().as_raw();
    dir.symlink_metadata()
        .is_ok_and(|m| m.is_dir() && m.uid() == user && m.mode() & 0o077 == 0)
}

/// Returns the directories with the private storage of `project`, and of the checkouts that have been deleted. Each
/// has a subdirectory for each deployment.
pub fn removable_dirs(project: &Path) -> Vec<PathBuf> {
    let top = Some(user_dir(project)).filter(|dir| is_private(dir));
    let entries = top.into_iter().flat_map(read_dir).flatten().flatten();
    let is_orphan = |dir: &Path| {
        read_link(dir.join(CHECKOUT_LINK))
            .is_ok_and(|checkout| checkout.try_exists().is_ok_and(|exists| !exists))
    };
    let dirs = entries.map(|entry| entry.path());
    dirs.filter(|dir| *dir == project_dir(project) || is_orphan(dir))
        .collect()
}

impl ProjectStorage {
    /// Returns this process's private storage for the project at `project`. Only its parent directory is created.
    pub fn open_private(&self, project: &Path) -> Result<ProjectStorage, VaggaError> {
        let top = user_dir(project);
        let hint = "set TMPDIR to another directory that has enough free space for the images";
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&top);
        created
            .with_path("create directory", &top)
            .map_err(|e| e.with_hint(hint))?;
        if !is_private(&top) {
            let message = format!("cannot build with production secrets: other users have access to {top:?}");
            return Err(VaggaError::new(message).with_hint(hint));
        }
        marker_files::tag_cache(&top);
        let base = project_dir(project).join(format!("deploy-{}", std::process::id()));
        let mut storage = self.clone();
        storage.cache = base.join(".cache");
        ensure_internal_dir(&project_dir(project))?;
        let link = project_dir(project).join(CHECKOUT_LINK);
        match symlink(project, &link) {
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {}
            result => result.with_path("create", &link)?,
        }
        if self.shared == self.cache {
            storage.shared.clone_from(&storage.cache);
        }
        Ok(ProjectStorage {
            vagga_dir: base.clone(),
            images: base.clone(),
            links: base.clone(),
            base,
            public_layers: Some(self.layers()),
            is_private: true,
            ..storage
        })
    }
}
