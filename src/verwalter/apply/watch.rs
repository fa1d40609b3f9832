//! Detects template changes with inotify.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use crate::config::document::plain_relative;
use crate::sys::inotify::Watch;
use crate::sys::poller::{Interest, Poller};
use crate::verwalter::template::folder;

/// Files are written one after another, so a rescan waits until nothing has changed for this long.
const QUIET: u64 = 1_000;
/// Maximum delay between the first change and the rescan, even if changes continue.
const LONGEST: u64 = 10_000;

/// Watches the template directories that are in use.
#[derive(Debug)]
pub struct TemplateWatch {
    poller: Poller,
    token: u64,
    watch: Option<Watch>,
    /// The times of the first and last unprocessed change, in milliseconds.
    changed: Option<(u64, u64)>,
}

impl TemplateWatch {
    /// Creates a watcher without any directories. `poller` reports `token` when something changes.
    pub fn new(poller: &Poller, token: u64) -> TemplateWatch {
        TemplateWatch {
            poller: poller.clone(),
            token,
            watch: None,
            changed: None,
        }
    }

    /// Replaces the watched directories with `templates` below `root`. Call this before reading the
    /// directories, so that no change is missed. A missing directory is detected when it appears.
    pub fn renew(&mut self, root: &Path, templates: &BTreeSet<&str>) {
        self.changed = None;
        if let Some(old) = self.watch.take() {
            // Closing the descriptor would not unregister it if a child process still has a copy.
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

    fn watch(&self, root: &Path, templates: &BTreeSet<&str>) -> io::Result<Watch> {
        // A `Watch` that is created from a descriptor also reports changes of file contents.
        let watch = Watch::from(Watch::new()?.as_fd().try_clone_to_owned()?);
        let mut folders = BTreeSet::from([root.to_path_buf()]);
        for template in templates.iter().filter_map(|t| plain_relative(Path::new(t))) {
            let below: Vec<PathBuf> = template.ancestors().map(|part| root.join(part)).collect();
            folders.extend(below);
            let folder = root.join(template);
            match folder::folders(&folder) {
                Ok(inner) => folders.extend(inner.iter().map(|inner| folder.join(inner))),
                Err(e) if is_absent(&e) => {}
                Err(e) => return Err(e),
            }
        }
        for folder in folders {
            match watch.add(&folder) {
                Err(e) if !is_absent(&e) => return Err(e),
                _ => {}
            }
        }
        self.poller.add(&watch, self.token, Interest::Read)?;
        Ok(watch)
    }

    /// Reads pending change events and returns whether the templates should be rescanned now.
    pub fn is_due(&mut self, now: u64) -> bool {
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

    /// Returns the time of the next rescan in milliseconds, if a change is pending.
    pub fn deadline(&self) -> Option<u64> {
        self.changed
            .map(|(first, last)| (last + QUIET).min(first + LONGEST))
    }
}

/// Returns whether `error` means that the directory does not exist. An unreadable directory, in contrast, may
/// have subdirectories.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn folders_that_cannot_be_looked_into_are_not_taken_for_empty() {
        let t = Temp::new();
        let watch = TemplateWatch::new(&Poller::new().unwrap(), 0);
        let watched = || watch.watch(&t.0, &BTreeSet::from(["a"]));
        assert!(watched().is_ok(), "it may appear later");
        std::fs::create_dir_all(t.0.join("a/b")).unwrap();
        assert!(watched().is_ok());
        std::fs::create_dir_all(t.0.join(format!("a{}", "/b".repeat(60)))).unwrap();
        assert!(watched().unwrap_err().to_string().contains("levels"));
    }
}
