//! Locates, locks and initializes `!Persistent` volumes.

use std::io;
use std::path::{Component, Path, PathBuf};

use common::service::PersistentVolumeOptions;
use sys::fs::{FileKind, FileLock, lock, lock_waiting};
use vagga_base::failure::{VaggaError, exit};
use vagga_project::config::{VaggaProject, references};
use vagga_project::storage::{ProjectStorage, is_real_dir};

use super::storage_path::ConfinedStoragePath;
use super::storage_task::StorageSetupTask;

/// A persistent volume that has been resolved for one run of a command.
#[derive(Debug)]
pub struct PreparedVolume {
    /// The directory to mount.
    pub dir: ConfinedStoragePath,
    /// A storage operation, such as creating the volume, to run in the container's user namespace before the
    /// volume is mounted.
    pub setup_task: Option<StorageSetupTask>,
    /// Set if the current command is the volume's `init-command` and is about to initialize the volume.
    pub pending_init: Option<PendingVolumeInit>,
}

/// A persistent volume that its `init-command` is currently initializing. Dropping this value without calling
/// `commit` leaves the volume uninitialized.
#[derive(Debug)]
pub struct PendingVolumeInit {
    volumes: ConfinedStoragePath,
    temporary: PathBuf,
    name: PathBuf,
    _lock: FileLock,
}

impl PendingVolumeInit {
    /// Marks the volume as initialized by renaming its temporary directory to the final name. Call this after
    /// the volume's `init-command` has succeeded.
    pub fn commit(self) -> Result<(), VaggaError> {
        self.volumes
            .open()
            .and_then(|root| root.rename(&self.temporary, &self.name))
            .map_err(|e| {
                setup_error(format!(
                    "cannot rename the newly initialized volume {:?} to {:?}: {e}; if that name already \
                     exists in the same directory, move it away and run the command again",
                    self.volumes.join(&self.temporary).full_path(),
                    self.name
                ))
            })
    }
}

/// Resolves a persistent volume for the top-level command `command`, which may be the volume's
/// `init-command`. `seed` is an image root and a path in that image. If it is given, an empty volume starts with
/// a copy of that directory.
///
/// Fails with exit code 124 if the name is invalid, the volume is uninitialized, or another process is
/// initializing it.
pub fn prepare(
    project: &VaggaProject,
    storage: &ProjectStorage,
    volume: &PersistentVolumeOptions,
    command: Option<&str>,
    seed: Option<(ConfinedStoragePath, PathBuf)>,
) -> Result<PreparedVolume, VaggaError> {
    checked_name(&volume.name)?;
    storage.stack.record()?;
    let stored = PersistentVolumeOptions {
        name: storage.stack.volume_dir(&volume.name),
        ..volume.clone()
    };
    let name = checked_name(&stored.name)?;
    let path = storage.base.join(".volumes");
    storage.create_dir(&path)?;
    let volumes = ConfinedStoragePath::new(&project.root, storage, &path);
    let dir = volumes.join(name);
    let metadata = volumes.open().and_then(|root| root.lstat(name));
    match metadata {
        Ok(m) if m.kind() == FileKind::Dir => Ok(PreparedVolume {
            setup_task: seed
                .filter(|_| is_empty(&dir))
                .map(|seed| StorageSetupTask::CreateVolume {
                    volumes,
                    name: name.into(),
                    uid: volume.owner_uid,
                    gid: volume.owner_gid,
                    seed: Some(seed),
                }),
            dir,
            pending_init: None,
        }),
        Ok(_) => Err(setup_error(format!(
            "volume {:?} must be a directory; move the file away so that vagga can create the volume",
            dir.full_path()
        ))),
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            // The command that initializes a volume may mount it by name only, without repeating the
            // `init-command` key. Therefore, look at all mounts of the volume.
            let mut init_commands = references::init_commands(&project.config, &volume.name);
            let is_init_command = command
                .is_some_and(|c| volume.init_command.as_deref() == Some(c) || init_commands.any(|f| f == c));
            create(volumes, &stored, is_init_command, seed)
        }
        Err(e) => Err(setup_error(format!("cannot read {:?}: {e}", dir.full_path()))),
    }
}

/// Like [`prepare`], but creates a new volume in the temporary directory `dir`.
pub fn prepare_temporary(
    dir: &ConfinedStoragePath,
    volume: &PersistentVolumeOptions,
    seed: Option<(ConfinedStoragePath, PathBuf)>,
) -> Result<PreparedVolume, VaggaError> {
    // With the suffix, the volume gets no seed record, for which all its files would be hashed.
    let name = format!("{}.temporary", checked_name(&volume.name)?.display());
    create(
        dir.clone(),
        &PersistentVolumeOptions {
            name,
            ..volume.clone()
        },
        false,
        seed,
    )
}

fn is_empty(dir: &ConfinedStoragePath) -> bool {
    dir.full_path()
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_none())
}

fn checked_name(name: &str) -> Result<&Path, VaggaError> {
    let mut parts = Path::new(name).components();
    let (first, more) = (parts.next(), parts.next());
    if !matches!(first, Some(Component::Normal(_))) || more.is_some() || name.starts_with(".tmp.") {
        return Err(setup_error(format!(
            "cannot mount !Persistent {name:?}: the volume name must be a plain file name, such as `db`, \
             without `/`"
        )));
    }
    Ok(Path::new(name))
}

/// Prepares a volume that does not exist yet. `is_init_command` is true if the current command initializes
/// it.
fn create(
    volumes: ConfinedStoragePath,
    volume: &PersistentVolumeOptions,
    is_init_command: bool,
    seed: Option<(ConfinedStoragePath, PathBuf)>,
) -> Result<PreparedVolume, VaggaError> {
    let PersistentVolumeOptions {
        name,
        owner_uid: uid,
        owner_gid: gid,
        init_command,
        ..
    } = volume;
    let (uid, gid) = (*uid, *gid);
    match init_command {
        _ if is_init_command => {}
        Some(init) => {
            return Err(setup_error(format!("volume {name:?} is not initialized"))
                .with_hint(format!("run `vagga {init}` to initialize it")));
        }
        None => {
            return Ok(PreparedVolume {
                dir: volumes.join(name),
                setup_task: Some(StorageSetupTask::CreateVolume {
                    volumes,
                    name: name.into(),
                    uid,
                    gid,
                    seed,
                }),
                pending_init: None,
            });
        }
    }
    let temporary = PathBuf::from(format!(".tmp.{name}"));
    let path = volumes.join(lock_name(name)).full_path();
    let lock = lock(&path, true, false)
        .map_err(|e| setup_error(format!("cannot lock volume {path:?}: {e}")))?
        .ok_or_else(|| {
            setup_error(format!(
                "volume {name:?} is being initialized by another process; try again when its init-command \
                 has finished"
            ))
        })?;
    Ok(PreparedVolume {
        dir: volumes.join(&temporary),
        setup_task: Some(StorageSetupTask::ResetVolume {
            volumes: volumes.clone(),
            name: temporary.clone(),
            uid,
            gid,
        }),
        pending_init: Some(PendingVolumeInit {
            volumes,
            temporary,
            name: name.into(),
            _lock: lock,
        }),
    })
}

/// Returns whether the volume `name` is initialized. Blocks while another process is initializing it.
pub fn is_initialized(storage: &ProjectStorage, name: &str) -> Result<bool, VaggaError> {
    let name = &storage.stack.volume_dir(name);
    checked_name(name)?;
    let volumes = storage.base.join(".volumes");
    let exists = || volumes.join(name).symlink_metadata().is_ok();
    if exists() || !is_real_dir(&volumes) {
        return Ok(exists());
    }
    let path = volumes.join(lock_name(name));
    let print_waiting =
        || common::report!("vagga: waiting for another process to initialize the volume {name:?} ({path:?})");
    let _lock = lock_waiting(&path, print_waiting)
        .map_err(|e| setup_error(format!("cannot lock volume {path:?}: {e}")))?;
    Ok(exists())
}

fn lock_name(volume: &str) -> String {
    format!(".tmp.{volume}.lock")
}

fn setup_error(message: String) -> VaggaError {
    VaggaError::new(message).with_exit(exit::SETUP)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;
    use vagga_project::config::VaggaSettings;
    use vagga_project::testing::project;

    use super::*;

    fn volume(name: &str, init: Option<&str>) -> PersistentVolumeOptions {
        PersistentVolumeOptions {
            name: name.into(),
            owner_uid: 1,
            owner_gid: 2,
            read_only: false,
            init_command: init.map(String::from),
        }
    }

    #[test]
    fn rejects_names_that_escape_volumes_directory() {
        let t = TestTempDir::new();
        let p = project(&t, VaggaSettings::default());
        let s = ProjectStorage::open(&p).unwrap();
        for name in ["../x", "/etc", "a/b", "", "..", ".tmp.x"] {
            let e = prepare(&p, &s, &volume(name, None), None, None).unwrap_err();
            assert!(e.message.contains("plain file name"), "{name}: {e}");
            assert_eq!(is_initialized(&s, name), Err(e));
        }
        std::os::unix::fs::symlink("/etc", s.base.join(".volumes/l")).unwrap();
        prepare(&p, &s, &volume("l", None), None, None).unwrap_err();
    }

    #[test]
    fn only_init_command_can_mount_uninitialized_volume() {
        let t = TestTempDir::new();
        let p = project(&t, VaggaSettings::default());
        let s = ProjectStorage::open(&p).unwrap();
        let v = volume("db", Some("_init"));
        let e = prepare(&p, &s, &v, Some("serve"), None).unwrap_err();
        assert!(e.message.contains("volume \"db\" is not initialized"), "{e}");
        assert_eq!(e.exit, exit::SETUP);
        let first = prepare(&p, &s, &v, Some("_init"), None).unwrap();
        assert!(first.dir.full_path().ends_with(".volumes/.tmp.db"));
        assert!(prepare(&p, &s, &v, Some("_init"), None).is_err(), "locked");
        fs::create_dir(first.dir.full_path()).unwrap();
        first.pending_init.unwrap().commit().unwrap();
        let second = prepare(&p, &s, &v, Some("_init"), None).unwrap();
        assert!(
            second.dir.full_path().ends_with(".volumes/db")
                && second.pending_init.is_none()
                && second.setup_task.is_none()
        );
    }
}
