//! Locates, locks and initializes `!Persistent` volumes.

use std::io;
use std::path::{Component, Path, PathBuf};

use crate::sys::fs::{lock, lock_waiting, Kind, Lock};
use crate::vagga::config::volume::Persistent;
use crate::vagga::config::{cross, Project};
use crate::vagga::failure::{exit, Failure};
use crate::vagga::storage::{is_real_dir, Storage};

use super::chore::Chore;
use super::stored::Stored;

/// A persistent volume that has been resolved for one run of a command.
#[derive(Debug)]
pub struct Prepared {
    /// The directory to mount.
    pub dir: Stored,
    /// A task to run with the container's IDs before mounting.
    pub chore: Option<Chore>,
    /// Set if this run initializes the volume.
    pub filling: Option<Filling>,
}

/// A volume that its init command is currently initializing. Dropping this value without committing it leaves
/// the volume uninitialized.
#[derive(Debug)]
pub struct Filling {
    volumes: Stored,
    temporary: PathBuf,
    name: PathBuf,
    _lock: Lock,
}

impl Filling {
    /// Moves the volume to its final name. Call this after the init command has succeeded.
    pub fn commit(self) -> Result<(), Failure> {
        self.volumes
            .open()
            .and_then(|root| root.rename(&self.temporary, &self.name))
            .map_err(|e| {
                fail(format!(
                    "cannot rename volume {:?} to {:?}: {e}; if the target already exists, move it away and \
                     run the command again",
                    self.volumes.join(&self.temporary).full(),
                    self.name
                ))
            })
    }
}

/// Resolves a persistent volume for the top-level command `command`, which may be the volume's init command.
/// If `seed` is given, a new volume starts with a copy of that path in that image.
///
/// Fails with exit code 124 if the name is invalid, the volume is uninitialized, or another process is
/// initializing it.
pub fn prepare(
    project: &Project,
    storage: &Storage,
    volume: &Persistent,
    command: Option<&str>,
    like: Option<(Stored, PathBuf)>,
) -> Result<Prepared, Failure> {
    let name = checked_name(&volume.name)?;
    let path = storage.base.join(".volumes");
    storage.create_dir(&path)?;
    let volumes = Stored::new(&project.root, storage, &path);
    let dir = volumes.join(name);
    match volumes.open().and_then(|root| root.lstat(name)) {
        Ok(m) if m.kind() == Kind::Dir => Ok(Prepared {
            dir,
            chore: None,
            filling: None,
        }),
        Ok(_) => Err(fail(format!(
            "volume {:?} must be a directory; move the file away so that vagga can create the volume",
            dir.full()
        ))),
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            // The init command may mount the volume by name, without repeating `init-command`.
            let mut fillers = cross::init_commands(&project.config, &volume.name);
            let fills =
                command.is_some_and(|c| volume.init_command.as_deref() == Some(c) || fillers.any(|f| f == c));
            create(volumes, volume, fills, like)
        }
        Err(e) => Err(fail(format!("cannot read {:?}: {e}", dir.full()))),
    }
}

fn checked_name(name: &str) -> Result<&Path, Failure> {
    let mut parts = Path::new(name).components();
    let (first, more) = (parts.next(), parts.next());
    if !matches!(first, Some(Component::Normal(_))) || more.is_some() || name.starts_with(".tmp.") {
        return Err(fail(format!(
            "cannot mount !Persistent {name:?}: the volume name must be a plain file name, such as `db`, \
             without `/`"
        )));
    }
    Ok(Path::new(name))
}

/// Prepares a volume that does not exist yet. `is_init_command` is true if the current command initializes
/// it.
fn create(
    volumes: Stored,
    volume: &Persistent,
    fills: bool,
    like: Option<(Stored, PathBuf)>,
) -> Result<Prepared, Failure> {
    let Persistent {
        name,
        owner_uid: uid,
        owner_gid: gid,
        init_command,
    } = volume;
    let (uid, gid) = (*uid, *gid);
    match init_command {
        _ if fills => {}
        Some(init) => {
            return Err(fail(format!("volume {name:?} is not initialized"))
                .with_hint(format!("run `vagga {init}` to initialize it")));
        }
        None => {
            return Ok(Prepared {
                dir: volumes.join(name),
                chore: Some(Chore::CreateVolume {
                    volumes,
                    name: name.into(),
                    uid,
                    gid,
                    like,
                }),
                filling: None,
            });
        }
    }
    let temporary = PathBuf::from(format!(".tmp.{name}"));
    let path = volumes.join(lock_name(name)).full();
    let lock = lock(&path, true, false)
        .map_err(|e| fail(format!("cannot lock volume {path:?}: {e}")))?
        .ok_or_else(|| {
            fail(format!(
                "volume {name:?} is being initialized by another process; try again when its init-command \
                 has finished"
            ))
        })?;
    Ok(Prepared {
        dir: volumes.join(&temporary),
        chore: Some(Chore::EmptyVolume {
            volumes: volumes.clone(),
            name: temporary.clone(),
            uid,
            gid,
        }),
        filling: Some(Filling {
            volumes,
            temporary,
            name: name.into(),
            _lock: lock,
        }),
    })
}

/// Returns whether the volume `name` is initialized. Blocks while another process is initializing it.
pub fn is_filled(storage: &Storage, name: &str) -> Result<bool, Failure> {
    checked_name(name)?;
    let volumes = storage.base.join(".volumes");
    let is_there = || volumes.join(name).symlink_metadata().is_ok();
    if is_there() || !is_real_dir(&volumes) {
        return Ok(is_there());
    }
    let path = volumes.join(lock_name(name));
    let say =
        || crate::tell!("vagga: waiting for another process to initialize the volume {name:?} ({path:?})");
    let _lock = lock_waiting(&path, say).map_err(|e| fail(format!("cannot lock volume {path:?}: {e}")))?;
    Ok(is_there())
}

fn lock_name(volume: &str) -> String {
    format!(".tmp.{volume}.lock")
}

fn fail(message: String) -> Failure {
    Failure::new(message).with_exit(exit::SETUP)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vagga::config::Settings;
    use crate::vagga::storage::tests::{project, Temp};
    use std::fs;

    fn volume(name: &str, init: Option<&str>) -> Persistent {
        Persistent {
            name: name.into(),
            owner_uid: 1,
            owner_gid: 2,
            init_command: init.map(String::from),
        }
    }

    #[test]
    fn names_cannot_leave_the_directory_of_volumes() {
        let t = Temp::new("persistent");
        let p = project(&t, Settings::default());
        let s = Storage::open(&p).unwrap();
        for name in ["../x", "/etc", "a/b", "", "..", ".tmp.x"] {
            let e = prepare(&p, &s, &volume(name, None), None, None).unwrap_err();
            assert!(e.message.contains("plain file name"), "{name}: {e}");
            assert_eq!(is_filled(&s, name), Err(e));
        }
        fs::create_dir(s.base.join(".volumes")).unwrap();
        std::os::unix::fs::symlink("/etc", s.base.join(".volumes/l")).unwrap();
        prepare(&p, &s, &volume("l", None), None, None).unwrap_err();
    }

    #[test]
    fn only_the_init_command_sees_an_empty_volume() {
        let t = Temp::new("persistent");
        let p = project(&t, Settings::default());
        let s = Storage::open(&p).unwrap();
        let v = volume("db", Some("_init"));
        let e = prepare(&p, &s, &v, Some("serve"), None).unwrap_err();
        assert!(e.message.contains("volume \"db\" is not initialized"), "{e}");
        assert_eq!(e.exit, exit::SETUP);
        let first = prepare(&p, &s, &v, Some("_init"), None).unwrap();
        assert!(first.dir.full().ends_with(".volumes/.tmp.db"));
        assert!(prepare(&p, &s, &v, Some("_init"), None).is_err(), "locked");
        fs::create_dir(first.dir.full()).unwrap();
        first.filling.unwrap().commit().unwrap();
        let second = prepare(&p, &s, &v, Some("_init"), None).unwrap();
        assert!(
            second.dir.full().ends_with(".volumes/db") && second.filling.is_none() && second.chore.is_none()
        );
    }
}
