//! Determines the persistent volumes of a release, and those that another release would detach.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use common::application::process::{ReleaseProcess, ReleaseProcessKind, ReleaseProcesses};
use common::lithos_config::container::{LithosContainerConfig, container_file_path};
use sys::path::ConfinedRootDir;
use verwalter_model::distribution::manifest::SignedReleaseManifest;

use crate::distribution::store::ImageStore;

/// Returns the processes of `release`. Unlisted `volumes` come from the container files.
pub fn processes_with_volumes(
    release: &SignedReleaseManifest,
    store: &ImageStore,
) -> Result<ReleaseProcesses, String> {
    let mut processes = release.processes().cloned().unwrap_or_default();
    for (name, process) in &mut processes {
        if needs_container_file(process) {
            let image = store
                .path(&process.image)
                .ok_or(io::Error::other("the image is not on this node"));
            process.volumes = image.and_then(|image| read_volumes(&image, name)).map_err(|e| {
                format!(
                    "cannot read the volumes of {} from /config/{name}.yaml in {}: {e}; use a node for which \
                     `verwalter images` lists that image",
                    release.name(),
                    process.image
                )
            })?;
        }
    }
    Ok(processes)
}

/// Returns whether the volumes of `process` must be read from its container file.
pub fn needs_container_file(process: &ReleaseProcess) -> bool {
    process.has_unlisted_volumes() && !process.has_private_config
}

fn read_volumes(image: &Path, process: &str) -> io::Result<BTreeMap<String, String>> {
    let file = LithosContainerConfig::read(
        &ConfinedRootDir::open(image)?,
        container_file_path(process, false),
    )?;
    Ok(volumes_of(&file))
}

/// Returns the persistent volumes of a container file by mount point.
pub fn volumes_of(file: &LithosContainerConfig) -> BTreeMap<String, String> {
    let volumes = file.persistent_volumes().map(|(point, volume)| {
        (
            point.display().to_string(),
            volume.path.to_string_lossy().trim_matches('/').into(),
        )
    });
    volumes.collect()
}

/// Returns the names of the volumes that `new` detaches, each with one of its lost mounts, such as `/data of db`.
pub fn detached(running: &ReleaseProcesses, new: &ReleaseProcesses) -> BTreeMap<String, String> {
    let is_service = |process: &ReleaseProcess| process.kind == ReleaseProcessKind::Service;
    let mut old = Vec::from_iter(running);
    old.sort_by_key(|(_, process)| !is_service(process));
    let mut detached = BTreeMap::new();
    for (name, process) in old {
        for (target, source) in &process.volumes {
            let has_data = |other: &ReleaseProcess| {
                other
                    .volumes
                    .values()
                    .any(|path| Path::new(source).starts_with(path))
            };
            let is_kept = match new.get(name) {
                _ if !is_service(process) => new.values().any(has_data),
                Some(successor) => has_data(successor),
                None => new.values().any(|other| is_service(other) && has_data(other)),
            };
            if !is_kept {
                let volume = source.split('/').next().unwrap_or(source);
                detached
                    .entry(volume.into())
                    .or_insert_with(|| format!("{target} of {name}"));
            }
        }
    }
    detached
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{from_value, json};
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn a_service_must_keep_its_data() {
        let service = |source| json!({"volumes": {"/data": source}});
        let dump = json!({"kind": "command", "volumes": {"/data": "db"}});
        let running = from_value(json!({"db": service("db/16")})).unwrap();
        for (new, is_detached) in [
            (json!({"db": service("db/16")}), false),
            (json!({"renamed": service("db")}), false),
            (json!({"db": service("db/17")}), true),
            (json!({"db": service("d")}), true),
            (json!({"db": {}, "web": service("db")}), true),
            (json!({"renamed": service("other"), "dump": dump}), true),
            (json!({}), true),
        ] {
            let expected = is_detached.then(|| ("db".into(), "/data of db".into()));
            assert_eq!(
                detached(&running, &from_value(new.clone()).unwrap()),
                BTreeMap::from_iter(expected),
                "{new}"
            );
        }
    }

    #[test]
    fn unlisted_volumes_come_from_the_container_file() {
        let image = TestTempDir::new();
        fs::create_dir(image.0.join("config")).unwrap();
        let text = "executable: /x\nvolumes:\n  /tmp: !Tmpfs {size: 1}\n  /my-data: !Persistent {path: /my-db, mkdir: true}\n";
        fs::write(image.0.join("config/db.yaml"), text).unwrap();
        fs::write(image.0.join("config/damaged.yaml"), "volumes: [").unwrap();
        assert_eq!(
            json!(read_volumes(&image.0, "db").unwrap()),
            json!({"/my-data": "my-db"})
        );
        assert!(read_volumes(&image.0, "damaged").is_err() && read_volumes(&image.0, "missing").is_err());
    }
}
