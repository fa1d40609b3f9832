//! Stores the latest schedule on disk, so that a cluster can resume from it after all nodes were down.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use sys::fs::replace;
use verwalter_model::schedule::{ClusterSchedule, MAX_SCHEDULE_BYTES};

/// The name of the saved schedule in the `schedule` subdirectory of the storage directory.
pub const SCHEDULE_FILE_NAME: &str = "schedule.json";
/// Owner-only permissions, because the template variables in a schedule may include passwords.
pub(super) const SCHEDULE_FILE_MODE: u32 = 0o600;

/// Returns the path of the saved schedule in the storage directory.
pub fn path(storage: &Path) -> PathBuf {
    storage.join("schedule").join(SCHEDULE_FILE_NAME)
}

/// Saves the schedule atomically, and creates the `schedule` directory if necessary. After a crash or an
/// error, either the old or the new file is intact.
///
/// Fails with a one-line status message if the disk is full or faulty, or if the directory is not writable.
pub fn store(storage: &Path, schedule: &ClusterSchedule) -> Result<(), String> {
    let path = path(storage);
    let written = match path.parent().map(std::fs::create_dir) {
        Some(Err(e)) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
        _ => replace(&path, schedule.to_json().as_bytes(), SCHEDULE_FILE_MODE),
    };
    written.map_err(|e| {
        format!(
            "cannot save the schedule to {}: {e}; after a restart, this node would start with an older \
             schedule, so check free space and permissions in that directory",
            path.display()
        )
    })
}

/// Makes the saved schedule and its backups unreadable for other users. A schedule can contain secrets,
/// and the files may have been created with other permissions.
///
/// Fails with a one-line message if a file belongs to another user.
pub fn restrict_permissions(storage: &Path) -> Result<(), String> {
    let directory = path(storage).with_file_name("");
    for entry in std::fs::read_dir(&directory).into_iter().flatten().flatten() {
        // Do not follow symlinks. A symlink has no mode of its own, and its target does not belong to
        // verwalter.
        let is_exposed = entry
            .metadata()
            .is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o077 != 0);
        if is_exposed {
            let result =
                std::fs::set_permissions(entry.path(), std::fs::Permissions::from_mode(SCHEDULE_FILE_MODE));
            result.map_err(|e| {
                format!(
                    "cannot restrict access to {}: {e}; run chmod 600 on it, because other users can read \
                     any secrets in this schedule",
                    entry.path().display()
                )
            })?;
        }
    }
    Ok(())
}

/// Loads the saved schedule, or returns `None` if there is none yet.
///
/// Fails with a one-line message if the file is unreadable or [`ClusterSchedule::read`] rejects it.
pub fn load(storage: &Path) -> Result<Option<ClusterSchedule>, String> {
    let path = path(storage);
    let describe_error = |e: &dyn std::fmt::Display| {
        format!(
            "{}: {e}; starting without the saved schedule, so this node waits for the leader's schedule; \
             to restore a backup, see `verwalter diff list` and `verwalter rollback`",
            path.display()
        )
    };
    let read = File::open(&path).and_then(|file| {
        let mut bytes = Vec::new();
        // Read one byte more than the limit, so that an oversized file is rejected.
        file.take(MAX_SCHEDULE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    });
    match read {
        Ok(bytes) => ClusterSchedule::read(&bytes)
            .map(Some)
            .map_err(|e| describe_error(&e)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(describe_error(&e)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sys::testing::TestTempDir;
    use sys::time::UnixTime;

    use super::*;

    fn schedule(n: u64) -> ClusterSchedule {
        let data = json!({ "n": n, "x": 0.1 }).as_object().cloned().unwrap();
        ClusterSchedule::new(
            data,
            UnixTime::from_millis(n),
            "0f1e2d3c4b5a69788796a5b4c3d2e1f0".parse().unwrap(),
        )
    }

    #[test]
    fn loads_last_stored_schedule() {
        let t = TestTempDir::new();
        assert_eq!(load(&t.0), Ok(None));
        for n in 1..3 {
            store(&t.0, &schedule(n)).unwrap();
            assert_eq!(load(&t.0), Ok(Some(schedule(n))));
        }
        assert_eq!(std::fs::read_dir(t.0.join("schedule")).unwrap().count(), 1);
    }

    #[test]
    fn restricts_new_and_existing_files_to_owner() {
        let t = TestTempDir::new();
        store(&t.0, &schedule(1)).unwrap();
        let backup = path(&t.0).with_file_name("daily-20310405.json.gz");
        std::fs::write(&backup, "x").unwrap();
        std::fs::write(t.0.join("else"), "x").unwrap();
        std::os::unix::fs::symlink("../else", backup.with_file_name("link")).unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path(&t.0)), 0o600);
        let chmod = |path: &Path, mode| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode));
        chmod(&path(&t.0), 0o644).unwrap();
        chmod(&backup, 0o640).unwrap();
        chmod(&t.0.join("else"), 0o644).unwrap();
        restrict_permissions(&t.0).unwrap();
        assert_eq!((mode(&path(&t.0)), mode(&backup)), (0o600, 0o600));
        assert_eq!(mode(&t.0.join("else")), 0o644);
        restrict_permissions(&t.0.join("none")).unwrap();
    }

    #[test]
    fn corrupt_schedule_error_names_the_file() {
        let t = TestTempDir::new();
        store(&t.0, &schedule(1)).unwrap();
        let text = std::fs::read_to_string(path(&t.0)).unwrap();
        std::fs::write(path(&t.0), text.replace("\"n\":1", "\"n\":2")).unwrap();
        let error = load(&t.0).unwrap_err();
        assert!(
            error.contains("schedule/schedule.json: the schedule declares hash"),
            "{error}"
        );
    }

    /// `RLIMIT_FSIZE` simulates a full disk by making the write fail partway.
    #[test]
    fn full_disk_keeps_previous_schedule() {
        sys::testing::isolated(module_path!(), "full_disk_keeps_previous_schedule", || {
            let t = TestTempDir::new();
            store(&t.0, &schedule(1)).unwrap();
            // Block SIGXFSZ, so that the write fails instead of killing the process.
            let _signals = sys::poll::SignalReceiver::new(&[libc::SIGXFSZ]).unwrap();
            nix::sys::resource::setrlimit(nix::sys::resource::Resource::RLIMIT_FSIZE, 50, 50).unwrap();
            let error = store(&t.0, &schedule(2)).unwrap_err();
            assert!(
                error.contains("schedule.json: ") && error.contains("cannot save the schedule"),
                "{error}"
            );
            assert_eq!(load(&t.0), Ok(Some(schedule(1))));
            assert_eq!(std::fs::read_dir(t.0.join("schedule")).unwrap().count(), 1);
        });
    }
}
