//! Drift detection: finds configuration files that verwalter rendered from templates and that another program
//! or user has changed since.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use sys::time::MonotonicTime;

use crate::render::report::RenderedFileFingerprint;

/// Interval between two checks of the rendered configuration files for external changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// File metadata that reveals a modification without reading the file: device, inode, size, mode, mtime and
/// ctime.
type FileStatSignature = (u64, u64, u64, u32, i64, i64, i64, i64);

#[derive(Debug)]
struct DriftCheckedFile {
    written: RenderedFileFingerprint,
    /// The file's metadata when its content was last read.
    stat: Option<FileStatSignature>,
    is_changed: bool,
}

/// Tracks the configuration files that were rendered for all roles (applications), and detects external
/// changes to them.
#[derive(Debug, Default)]
pub struct RenderedFileDriftDetector {
    roles: BTreeMap<String, Vec<DriftCheckedFile>>,
    next_check_at: Option<MonotonicTime>,
}

impl RenderedFileDriftDetector {
    /// Starts tracking the configuration `files` that were just rendered from the templates of `role` (an
    /// application).
    pub fn watch(&mut self, role: &str, files: Vec<RenderedFileFingerprint>, now: MonotonicTime) {
        self.unwatch(role);
        if !files.is_empty() {
            let file = |written: RenderedFileFingerprint| DriftCheckedFile {
                stat: stat_signature(&written.path).ok(),
                written,
                is_changed: false,
            };
            self.roles
                .insert(role.into(), files.into_iter().map(file).collect());
            self.next_check_at.get_or_insert(now + CHECK_INTERVAL);
        }
    }

    /// Stops tracking the configuration files of `role` (an application). Their expected content is unknown
    /// while the role's templates are being rendered, after rendering has failed, or when the role is
    /// removed.
    pub fn unwatch(&mut self, role: &str) {
        self.roles.remove(role);
        if self.roles.is_empty() {
            self.next_check_at = None;
        }
    }

    /// Returns the time of the next check.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.next_check_at
    }

    /// Checks the rendered configuration files for external changes, if a check is due. Returns the roles
    /// (applications) whose templates must be rendered again, because one of their changed files has the
    /// `correct-drift` option.
    pub fn check_if_due(&mut self, now: MonotonicTime) -> Vec<String> {
        if self.next_check_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.next_check_at = Some(now + CHECK_INTERVAL);
        let mut to_correct = Vec::new();
        for (role, files) in &mut self.roles {
            files.iter_mut().for_each(DriftCheckedFile::check);
            if files
                .iter()
                .any(|file| file.is_changed && file.written.correct_drift)
            {
                to_correct.push(role.clone());
            }
        }
        to_correct
    }

    /// Checks all rendered configuration files for external changes immediately. Returns the roles
    /// (applications) that have more changed files than at the previous check.
    pub fn check_now(&mut self) -> Vec<String> {
        let mut changed = Vec::new();
        for (role, files) in &mut self.roles {
            let before = files.iter().filter(|file| file.is_changed).count();
            files.iter_mut().for_each(DriftCheckedFile::check);
            if files.iter().filter(|file| file.is_changed).count() > before {
                changed.push(role.clone());
            }
        }
        changed
    }

    /// Returns the paths of the rendered configuration files of `role` (an application) that were changed
    /// externally.
    pub fn changed_files(&self, role: &str) -> Vec<String> {
        let files = self.roles.get(role).into_iter().flatten();
        let changed = files.filter(|file| file.is_changed);
        changed
            .map(|file| file.written.path.display().to_string())
            .collect()
    }
}

impl DriftCheckedFile {
    fn check(&mut self) {
        let stat = stat_signature(&self.written.path).ok();
        if stat.is_none() || stat != self.stat {
            // If the file's metadata has changed and the file is unreadable, assume that its content has
            // changed.
            self.is_changed = self
                .written
                .read_current_state()
                .map_or(true, |now| now != self.written);
            self.stat = stat;
        }
    }
}

fn stat_signature(path: &Path) -> io::Result<FileStatSignature> {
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
    use std::os::unix::fs::PermissionsExt;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn detects_changes_but_ignores_identical_rewrites() {
        let t = TestTempDir::new();
        let path = t.0.join("a");
        let write = |text: &str, mode| {
            fs::write(t.0.join(".new"), text).unwrap();
            fs::set_permissions(t.0.join(".new"), fs::Permissions::from_mode(mode)).unwrap();
            fs::rename(t.0.join(".new"), &path).unwrap();
        };
        write("one", 0o644);
        let mut drift = RenderedFileDriftDetector::default();
        assert_eq!(drift.deadline(), None);
        let mut written = RenderedFileFingerprint::new(&path).read_current_state().unwrap();
        written.correct_drift = true;
        drift.watch("web", vec![written], MonotonicTime::from_millis(5));
        let mut now = MonotonicTime::from_millis(5);
        let mut has_drifted = |drift: &mut RenderedFileDriftDetector| {
            assert_eq!(drift.check_if_due(now), [""; 0]);
            now += CHECK_INTERVAL;
            let to_correct = drift.check_if_due(now);
            assert_eq!(to_correct.is_empty(), drift.changed_files("web").is_empty());
            !to_correct.is_empty()
        };
        assert!(!has_drifted(&mut drift));
        for (text, mode, is_changed) in [("two", 0o644, true), ("one", 0o644, false), ("one", 0o600, true)] {
            write(text, mode);
            assert_eq!(has_drifted(&mut drift), is_changed, "{text} {mode:o}");
        }
        fs::remove_file(&path).unwrap();
        assert!(has_drifted(&mut drift));
        drift.unwatch("web");
        assert_eq!(drift.deadline(), None);
    }
}
