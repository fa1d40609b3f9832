//! Finds the lithos container configuration files in an image that declare a `!Persistent` volume.
//!
//! The scheduler does not move the processes that these files define to other nodes. Each node scans the
//! image itself, so the result also covers hand-written files.
//!
//! A service's `config` setting selects the file. Without that setting, a file named `DAEMON.yaml` or
//! `*-DAEMON.yaml` counts, and so does a file that matches no daemon of the role.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use common::lithos_config::LithosContainerConfig;
use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use verwalter_model::distribution::ipc::StatefulContainerConfigPaths;

use super::store::ImageStore;

/// Maximum number of path components of a lithos container configuration file in an image. For example,
/// `/app/config/db.yaml` has three.
const MAX_DEPTH: usize = 3;
/// Maximum number of container configuration files that are reported for one image. The limit bounds the size
/// of the status message that a node sends to its peers.
const MAX_FILES_PER_IMAGE: usize = 256;

/// Updates `configs` to match the image store. Scans newly downloaded images for persistent volumes, and
/// drops the entries of removed images.
pub fn update(configs: &mut StatefulContainerConfigPaths, store: &ImageStore) {
    configs.retain(|image, _| store.path(image).is_some());
    for (image, release) in store.image_releases() {
        if release.is_configuration() || configs.contains_key(image) {
            continue;
        }
        if let Some(Ok(found)) = store.path(image).map(|path| scan_image(&path)) {
            configs.insert(image.clone(), found);
        }
    }
}

fn scan_image(image: &Path) -> io::Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    scan_directory(&ConfinedRootDir::open(image)?, Path::new(""), &mut found)?;
    Ok(found)
}

fn scan_directory(root: &ConfinedRootDir, directory: &Path, found: &mut BTreeSet<String>) -> io::Result<()> {
    for entry in root.read_dir(Path::new(".").join(directory))? {
        let path = directory.join(&entry.name);
        let is_yaml = path.extension().is_some_and(|end| end == "yaml" || end == "yml");
        if entry.kind == FileKind::Dir {
            if path.iter().count() < MAX_DEPTH {
                scan_directory(root, &path, found)?;
            }
        } else if is_yaml && found.len() < MAX_FILES_PER_IMAGE {
            match LithosContainerConfig::read(root, &path) {
                Ok(file) if file.persistent_volumes().next().is_some() => {
                    found.insert(format!("/{}", path.display()));
                }
                // lithos cannot run a dangling symlink or the YAML file of another program.
                Err(e) if entry.kind != FileKind::Symlink && e.kind() != io::ErrorKind::InvalidData => {
                    return Err(e);
                }
                _ => {}
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn container_files_with_a_persistent_volume_are_found() {
        let temp = TestTempDir::new();
        for (path, text) in [
            (
                "config/db.yaml",
                "executable: /x\nvolumes:\n  /data: !Persistent {path: /db}\n",
            ),
            (
                "app/config/files.yml",
                "executable: /x\nvolumes: {/up: !Persistent /uploads}\n",
            ),
            (
                "config/web.yaml",
                "executable: /x\nvolumes:\n  # /data: !Persistent /db\n  /tmp: !Tmpfs {}\n",
            ),
            ("config/other.yaml", "note: the tag !Persistent"),
        ] {
            let path = temp.0.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        std::os::unix::fs::symlink("/config/db.yaml", temp.0.join("link.yaml")).unwrap();
        std::os::unix::fs::symlink("missing", temp.0.join("dangling.yaml")).unwrap();
        let found = Vec::from_iter(scan_image(&temp.0).unwrap());
        assert_eq!(found, ["/app/config/files.yml", "/config/db.yaml", "/link.yaml"]);
        assert!(scan_image(&temp.0.join("config/db.yaml")).is_err());
    }
}
