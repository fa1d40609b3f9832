//! Private writable views of images, for `write-mode: transient-hard-link-copy` and `_run -W`.
//!
//! Despite the name of the mode, hard links are not used, because an in-place write would corrupt the image.
//! Changes go to the upper layer of an overlay if the kernel allows it. Otherwise the image is copied, using
//! reflinks where possible.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::container::Base;
use crate::sys::fs::{copy_tree, lock, CopyOptions, Kind, Lock};
use crate::sys::process::{self, Fork, Namespaces, Status, WaitOptions};
use crate::vagga::failure::{exit, Failure};
use crate::vagga::ids;
use crate::vagga::storage::{Image, Storage};

use super::chore::Chore;
use super::stored::Stored;

/// A temporary writable root file system for one command. Its directory is removed on drop.
#[derive(Debug)]
pub struct Transient {
    all: Stored,
    name: PathBuf,
    image: Stored,
    overlay: bool,
    /// PID of the process that created the directory. Forked children must not remove it on drop.
    owner: u32,
    _lock: Option<Lock>,
}

impl Transient {
    /// Creates the directory `.transient/NAME.HASH8.PID`, or `NAME.HASH8.N.PID` if that name is taken. Also
    /// removes the directories of processes that have exited.
    pub fn create(project: &Path, storage: &Storage, image: &Image) -> Result<Transient, Failure> {
        let path = storage.base.join(".transient");
        storage.create_dir(&path)?;
        let all = Stored::new(project, storage, &path);
        sweep(&all);
        let version = image.dir.file_name().unwrap_or_default().to_string_lossy();
        let name = make_dir(&all, &version).map_err(|e| fail(&path, &e))?;
        let dir = all.join(&name).full();
        let held = lock(&dir, true, false).map_err(|e| fail(&dir, &e))?;
        let mut transient = Transient {
            image: Stored::new(project, storage, &image.root()),
            overlay: true,
            owner: std::process::id(),
            _lock: held,
            all,
            name,
        };
        transient.overlay = transient.make_layers().map_err(|e| fail(&dir, &e))?;
        Ok(transient)
    }

    /// Returns the base mount for the container's root.
    pub fn base(&self) -> Base {
        match self.overlay {
            true => Base::Overlay {
                lower: self.image.source(),
                upper: self.upper().source(),
                work: self.dir().join("work").source(),
            },
            false => self.copied_base(),
        }
    }

    /// Returns the task that must run before the root is mounted.
    pub fn chore(&self) -> Chore {
        Chore::Resemble {
            dir: if self.overlay { self.upper() } else { self.copy() },
            like: self.image.clone(),
        }
    }

    /// Returns the base mount to use without an overlay. [`TransientRoot::copy_image`] must be called first.
    pub fn copied_base(&self) -> Base {
        Base::Bind {
            source: self.copy().source(),
            write: true,
        }
    }

    /// Returns whether the root is expected to be an overlay. Mounting the overlay can still fail.
    pub fn is_overlay(&self) -> bool {
        self.overlay
    }

    /// Copies the image into the transient directory. Must be called in the container's init process, which
    /// has the container's IDs.
    pub fn fill_copy(&self) -> Result<(), Failure> {
        let copy = || {
            let (from, to) = (self.image.open()?, self.copy().open()?);
            copy_tree(
                &from,
                Path::new("/"),
                &to,
                Path::new("/"),
                &CopyOptions::default(),
            )
        };
        copy()
            .map(drop)
            .map_err(|e| fail(&self.copy().full(), &e))
            .and_then(|()| {
                Chore::Resemble {
                    dir: self.copy(),
                    like: self.image.clone(),
                }
                .run()
            })
    }

    fn dir(&self) -> Stored {
        self.all.join(&self.name)
    }

    fn upper(&self) -> Stored {
        self.dir().join("upper")
    }

    fn copy(&self) -> Stored {
        self.dir().join("root")
    }

    /// Creates the directories for both the overlay and the fallback copy. Returns whether the file system
    /// supports the `user.*` extended attributes that an overlay needs.
    fn make_layers(&self) -> io::Result<bool> {
        let dir = self.dir().open()?;
        for name in ["upper", "work", "root"] {
            dir.mkdir(name, 0o755)?;
        }
        let probe = OsStr::new("user.overlay.vagga");
        Ok(dir.set_xattr("work", probe, b"y").is_ok())
    }
}

impl Drop for Transient {
    fn drop(&mut self) {
        if self.owner == std::process::id() {
            remove(&self.all, &self.name);
        }
    }
}

/// Creates a uniquely named directory in `parent_dir` and returns its name.
fn make_dir(all: &Stored, version: &str) -> io::Result<PathBuf> {
    let root = all.open()?;
    let pid = std::process::id();
    let mut n = 0;
    loop {
        let name = PathBuf::from(match n {
            0 => format!("{version}.{pid}"),
            n => format!("{version}.{n}.{pid}"),
        });
        match root.mkdir(&name, 0o755) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => n += 1,
            result => return result.map(|()| name),
        }
    }
}

/// Removes the transient directories left behind by killed processes.
fn sweep(all: &Stored) {
    let Ok(entries) = all.open().and_then(|root| root.read_dir("/")) else {
        return;
    };
    for entry in entries {
        let name = PathBuf::from(entry.name);
        let pid = name.to_str().and_then(|name| {
            let (_, pid) = name.rsplit_once('.')?;
            pid.parse::<i32>().ok()
        });
        let alive = pid.is_none_or(|pid| process::kill(pid, 0).is_ok());
        // Also check the lock, because the PID may belong to another PID namespace or may have been reused.
        if !alive && entry.kind == Kind::Dir {
            if let Ok(Some(_held)) = lock(&all.join(&name).full(), true, false) {
                remove(all, &name);
            }
        }
    }
}

/// Removes a directory whose files may belong to any container ID. A failure is only logged, because `vagga
/// _clean` can retry later.
fn remove(all: &Stored, name: &Path) {
    let removed = all.open().and_then(|root| root.remove_all(name));
    if removed.is_err() {
        if let Err(e) = remove_with_ids(all, name) {
            log::warn!(
                "cannot remove {:?}: {e}; remove it later with `vagga _clean --transient`",
                all.join(name).full()
            );
        }
    }
}

/// Removes a directory from a child process that is root in a user namespace with all of the user's
/// subordinate IDs.
fn remove_with_ids(all: &Stored, name: &Path) -> Result<(), String> {
    let maps = ids::maximal().map_err(|e| e.report())?;
    let (read, write) = process::pipe().map_err(|e| e.to_string())?;
    match process::fork(Namespaces::USER).map_err(|e| e.to_string())? {
        Fork::Child => {
            drop(write);
            let mut byte = [0];
            let begun = matches!(io::Read::read(&mut fs::File::from(read), &mut byte), Ok(1));
            let result = match begun {
                true => all.open().and_then(|root| root.remove_all(name)),
                false => Ok(()),
            };
            process::exit_now(result.err().and_then(|e| e.raw_os_error()).unwrap_or(0))
        }
        Fork::Parent(child) => {
            drop(read);
            let mapped = maps.write(child.pid).map_err(|e| e.to_string());
            let begun = match &mapped {
                Ok(()) => io::Write::write(&mut fs::File::from(write), b"x").map_err(|e| e.to_string()),
                Err(_) => {
                    drop(write);
                    Ok(0)
                }
            };
            let waited = process::wait(Some(child.pid), WaitOptions::default());
            mapped?;
            begun?;
            match waited {
                Ok(Some((_, Status::Exited(0)))) => Ok(()),
                Ok(Some((_, Status::Exited(errno)))) => {
                    Err(io::Error::from_raw_os_error(errno.into()).to_string())
                }
                other => Err(format!("{other:?}")),
            }
        }
    }
}

fn fail(path: &Path, e: &io::Error) -> Failure {
    Failure::new(format!("cannot create the writable copy {path:?}: {e}")).with_exit(exit::SETUP)
}
