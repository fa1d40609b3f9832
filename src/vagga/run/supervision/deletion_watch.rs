//! Detects that the directory of a running group has been deleted, after which no command could stop the group.
//!
//! The kernel reports the deletion of a directory only once nobody uses it, and the group itself does. The deletion
//! of its entries is reported at once. A running vagga command may have restored `.vagga`.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sys::inotify::InotifyWatcher;
use sys::path::ConfinedRootDir;

use crate::setup::registry::ServiceGroupRegistration;

#[derive(Debug)]
pub struct ProjectDeletionWatch {
    watcher: InotifyWatcher,
    project: ConfinedRootDir,
    /// The group's file in the registry, which is outside the project.
    registration: File,
}

impl ProjectDeletionWatch {
    pub fn new(project: &Path, registration: &ServiceGroupRegistration) -> io::Result<ProjectDeletionWatch> {
        let watcher = InotifyWatcher::new()?.for_deletions();
        watcher.add(project)?;
        watcher.add(registration.path().parent().unwrap_or(project))?;
        Ok(ProjectDeletionWatch {
            watcher,
            project: ConfinedRootDir::open(project)?,
            registration: File::open(registration.path())?,
        })
    }

    pub fn fd(&self) -> BorrowedFd<'_> {
        self.watcher.as_fd()
    }

    /// Consumes the pending events, and returns whether the project is gone.
    pub fn is_deleted(&mut self) -> bool {
        let is_unregistered = |file: &File| file.metadata().is_ok_and(|file| file.nlink() == 0);
        let is_empty = |dir: &ConfinedRootDir| match dir.read_dir("/") {
            Ok(entries) => entries.iter().all(|entry| entry.name == ".vagga"),
            Err(e) => e.kind() == io::ErrorKind::NotFound,
        };
        self.watcher.drain().unwrap_or(false)
            && (is_unregistered(&self.registration) || is_empty(&self.project))
    }
}
