//! Detects template changes with inotify.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::config::document::normalize_relative;
use sys::inotify::InotifyWatcher;
use sys::poller::{EpollInterest, EpollPoller};
use sys::time::MonotonicTime;

use crate::template_engines::directory;

/// Time without further template changes after which the templates are rescanned. The delay is needed because
/// an update writes its files one after another.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(1);
/// Maximum delay between the first change and the rescan, even if changes continue.
const MAX_DEBOUNCE_DELAY: Duration = Duration::from_secs(10);

/// Watches the template directories that are in use.
#[derive(Debug)]
pub struct TemplateDirWatcher {
    poller: EpollPoller,
    token: u64,
    watch: Option<InotifyWatcher>,
    /// The times of the first and last unprocessed change.
    changed: Option<(MonotonicTime, MonotonicTime)>,
}

impl TemplateDirWatcher {
    /// Creates a watcher without any directories. `poller` reports `token` when something changes.
    pub fn new(poller: &EpollPoller, token: u64) -> TemplateDirWatcher {
        TemplateDirWatcher {
            poller: poller.clone(),
            token,
            watch: None,
            changed: None,
        }
    }

    /// Replaces the watched directories with `templates` below `root`. Call this before reading the
    /// directories, so that no change is missed. A missing directory is detected when it appears.
    pub fn set_directories(&mut self, root: &Path, templates: &BTreeSet<&str>) {
        self.changed = None;
        if let Some(old) = self.watch.take() {
            // Remove the old inotify descriptor from epoll explicitly. Closing the descriptor would not
            // unregister it if a child process still has a copy.
            let _ = self.poller.remove(&old);
        }
        match self.watch(root, templates) {
            Ok(watch) => self.watch = Some(watch),
            Err(e) => log::warn!(
                "cannot watch {} for changes: {e}; check that the template directories are readable, and \
                 check the sysctls fs.inotify.max_user_watches and fs.inotify.max_user_instances",
                root.display()
            ),
        }
    }

    fn watch(&self, root: &Path, templates: &BTreeSet<&str>) -> io::Result<InotifyWatcher> {
        // Recreate the watcher from its file descriptor, because only an `InotifyWatcher` that is created
        // this way also reports changes of file contents.
        let watch = InotifyWatcher::from(InotifyWatcher::new()?.as_fd().try_clone_to_owned()?);
        let mut dirs = BTreeSet::from([root.to_path_buf()]);
        for template in templates.iter().filter_map(|t| normalize_relative(Path::new(t))) {
            let ancestors: Vec<PathBuf> = template.ancestors().map(|part| root.join(part)).collect();
            dirs.extend(ancestors);
            let dir = root.join(template);
            match directory::list_directories(&dir) {
                Ok(inner) => dirs.extend(inner.iter().map(|inner| dir.join(inner))),
                Err(e) if is_absent(&e) => {}
                Err(e) => return Err(e),
            }
        }
        for dir in dirs {
            match watch.add(&dir) {
                Err(e) if !is_absent(&e) => return Err(e),
                _ => {}
            }
        }
        self.poller.add(&watch, self.token, EpollInterest::Read)?;
        Ok(watch)
    }

    /// Reads pending change events and returns whether the templates should be rescanned now.
    pub fn is_due(&mut self, now: MonotonicTime) -> bool {
        if self
            .watch
            .as_mut()
            .is_some_and(|watch| watch.drain().unwrap_or(false))
        {
            let first = self.changed.map_or(now, |(first, _)| first);
            self.changed = Some((first, now));
        }
        self.deadline().is_some_and(|at| at <= now)
    }

    /// Returns the time of the next rescan, if a change is pending.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.changed
            .map(|(first, last)| (last + DEBOUNCE_DELAY).min(first + MAX_DEBOUNCE_DELAY))
    }
}

/// Returns whether `error` means that a directory does not exist. A missing directory needs no further
/// watches, whereas an unreadable directory may have subdirectories that must be watched.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR))
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn unreadable_directory_is_an_error_but_missing_one_is_not() {
        let t = TestTempDir::new();
        let watch = TemplateDirWatcher::new(&EpollPoller::new().unwrap(), 0);
        let watched = || watch.watch(&t.0, &BTreeSet::from(["a"]));
        assert!(watched().is_ok(), "it may appear later");
        std::fs::create_dir_all(t.0.join("a/b")).unwrap();
        assert!(watched().is_ok());
        std::fs::create_dir_all(t.0.join(format!("a{}", "/b".repeat(60)))).unwrap();
        assert!(watched().unwrap_err().to_string().contains("levels"));
    }
}
