//! Noticing that templates have changed.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use crate::config::document::plain_relative;
use crate::sys::inotify::Watch;
use crate::sys::poller::{Interest, Poller};
use crate::verwalter::template::folder;

/// Files come one after the other: so long nothing may have changed, ms.
const QUIET: u64 = 1_000;
/// But so long after the first change templates are looked at anyway, ms.
const LONGEST: u64 = 10_000;

/// Watches the template folders that are in use.
#[derive(Debug)]
pub struct TemplateWatch {
    poller: Poller,
    token: u64,
    watch: Option<Watch>,
    /// First and last change that was noticed and not dealt with, ms.
    changed: Option<(u64, u64)>,
}

impl TemplateWatch {
    /// Of no folder yet. The poller tells `token` when something changes.
    pub fn new(poller: &Poller, token: u64) -> TemplateWatch {
        TemplateWatch {
            poller: poller.clone(),
            token,
            watch: None,
            changed: None,
        }
    }

    /// Watches these folders below `root`, and no others, from here on: call it before they are read. What is
    /// not there is noticed when it appears.
    pub fn renew(&mut self, root: &Path, templates: &BTreeSet<&str>) {
        self.changed = None;
        if let Some(old) = self.watch.take() {
            // It goes by itself when it is closed, unless a child has a copy.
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
        // One made from a descriptor tells about the content of files too.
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

    /// Whether it is time to look at the templates again.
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

    /// When it will be, ms.
    pub fn deadline(&self) -> Option<u64> {
        self.changed
            .map(|(first, last)| (last + QUIET).min(first + LONGEST))
    }
}

/// What is not there has nothing below it. What cannot be read may have.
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
