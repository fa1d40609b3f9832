//! Drift detection: finds rendered files that have been changed outside verwalter.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::verwalter::render::report::Written;

/// Interval between two checks of the rendered files.
const PAUSE: u64 = 60_000;

/// File metadata that reveals a modification without reading the file: device, inode, size, mode, mtime and
/// ctime.
type Trace = (u64, u64, u64, u32, i64, i64, i64, i64);

#[derive(Debug)]
struct File {
    written: Written,
    /// The file's metadata when its content was last read.
    trace: Option<Trace>,
    is_changed: bool,
}

/// Tracks the rendered files of all roles and detects external changes.
#[derive(Debug, Default)]
pub struct Drift {
    roles: BTreeMap<String, Vec<File>>,
    /// Monotonic time of the next check, in milliseconds.
    at: Option<u64>,
}

impl Drift {
    /// Starts tracking the `files` that a render of `role` has written.
    pub fn watch(&mut self, role: &str, files: Vec<Written>, now: u64) {
        self.forget(role);
        if !files.is_empty() {
            let file = |written: Written| File {
                trace: trace(&written.path).ok(),
                written,
                is_changed: false,
            };
            self.roles
                .insert(role.into(), files.into_iter().map(file).collect());
            self.at.get_or_insert(now + PAUSE);
        }
    }

    /// Stops tracking the files of `role`. Their expected content is unknown while the role is being
    /// rendered, has failed or is removed.
    pub fn forget(&mut self, role: &str) {
        self.roles.remove(role);
        if self.roles.is_empty() {
            self.at = None;
        }
    }

    /// Returns the monotonic time of the next check, in milliseconds.
    pub fn deadline(&self) -> Option<u64> {
        self.at
    }

    /// Checks the files if a check is due. Returns the roles that have a changed file with `correct-drift`.
    pub fn look(&mut self, now: u64) -> Vec<String> {
        if self.at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.at = Some(now + PAUSE);
        let mut wrong = Vec::new();
        for (role, files) in &mut self.roles {
            files.iter_mut().for_each(File::look);
            if files.iter().any(|file| file.is_changed && file.written.corrects) {
                wrong.push(role.clone());
            }
        }
        wrong
    }

    /// Checks all files immediately. Returns the roles that have more changed files than at the previous
    /// check.
    pub fn look_now(&mut self) -> Vec<String> {
        let mut changed = Vec::new();
        for (role, files) in &mut self.roles {
            let before = files.iter().filter(|file| file.is_changed).count();
            files.iter_mut().for_each(File::look);
            if files.iter().filter(|file| file.is_changed).count() > before {
                changed.push(role.clone());
            }
        }
        changed
    }

    /// Returns the paths of the files of `role` that were changed externally.
    pub fn changed(&self, role: &str) -> Vec<String> {
        let files = self.roles.get(role).into_iter().flatten();
        let changed = files.filter(|file| file.is_changed);
        changed
            .map(|file| file.written.path.display().to_string())
            .collect()
    }
}

impl File {
    fn look(&mut self) {
        let trace = trace(&self.written.path).ok();
        if trace.is_none() || trace != self.trace {
            // If the metadata differs and the file is unreadable, assume that the file has changed.
            self.is_changed = self.written.now().map_or(true, |now| now != self.written);
            self.trace = trace;
        }
    }
}

fn trace(path: &Path) -> io::Result<Trace> {
    let m = fs::metadata(path)?;
    Ok((
        m.dev(),
        m.ino(),
        m.size(),
        m.mode(),
        m.mtime(),
        m.mtime_nsec(),
        m.ctime(),
        m.ctime_nsec(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn changes_are_seen_and_what_only_looks_new_is_none() {
        let t = Temp::new();
        let path = t.0.join("a");
        let write = |text: &str, mode| {
            fs::write(t.0.join(".new"), text).unwrap();
            fs::set_permissions(t.0.join(".new"), fs::Permissions::from_mode(mode)).unwrap();
            fs::rename(t.0.join(".new"), &path).unwrap();
        };
        write("one", 0o644);
        let mut drift = Drift::default();
        assert_eq!(drift.deadline(), None);
        let mut written = Written::new(&path).now().unwrap();
        written.corrects = true;
        drift.watch("web", vec![written], 5);
        let mut now = 5;
        let mut look = |drift: &mut Drift| {
            assert_eq!(drift.look(now), [""; 0]);
            now += PAUSE;
            let wrong = drift.look(now);
            assert_eq!(wrong.is_empty(), drift.changed("web").is_empty());
            !wrong.is_empty()
        };
        assert!(!look(&mut drift));
        for (text, mode, is_changed) in [("two", 0o644, true), ("one", 0o644, false), ("one", 0o600, true)] {
            write(text, mode);
            assert_eq!(look(&mut drift), is_changed, "{text} {mode:o}");
        }
        fs::remove_file(&path).unwrap();
        assert!(look(&mut drift));
        drift.forget("web");
        assert_eq!(drift.deadline(), None);
    }
}
