//! Wakes the daemon when a backup worker saves its state, so that a release does not wait for the next scan.

use std::io;

use sys::inotify::InotifyWatcher;
use sys::poller::{EpollInterest, EpollPoller};

use crate::backups::state::RUNTIME_DIR;

#[derive(Default)]
pub struct SnapshotEvents {
    watcher: Option<InotifyWatcher>,
}

impl SnapshotEvents {
    /// Watches the runtime directory of each application that has taken a backup.
    pub fn watch(&mut self, poller: &EpollPoller, token: u64) -> io::Result<()> {
        let watcher = match &self.watcher {
            Some(watcher) => watcher,
            None => {
                let watcher = InotifyWatcher::new()?;
                poller.add(&watcher, token, EpollInterest::Read)?;
                self.watcher.insert(watcher)
            }
        };
        let entries = std::fs::read_dir(RUNTIME_DIR)?.flatten();
        let mut directories = entries.map(|entry| entry.path()).filter(|path| path.is_dir());
        directories.try_for_each(|path| watcher.add(&path))
    }

    pub fn drain(&mut self) {
        self.watcher.take_if(|watcher| watcher.drain().is_err());
    }
}
