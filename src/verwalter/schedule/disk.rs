//! The copy of the last schedule on the disk: what a cluster begins with after all its machines were down.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::{Schedule, MAX_SIZE};
use crate::sys::fs::replace;

/// Name in the directory `schedule` of the storage.
pub const NAME: &str = "schedule.json";
/// Schedules have the variables of templates, passwords among them: no other user reads them.
pub(super) const MODE: u32 = 0o600;

/// Where the schedule is kept below the storage directory.
pub fn path(storage: &Path) -> PathBuf {
    storage.join("schedule").join(NAME)
}

/// Replaces the copy, with the directory `schedule` made if it is missing. After a crash at any moment, or an
/// error, the old copy or the new one is there.
///
/// Errors, one line for the status: the disk is full or broken, the directory belongs to others.
pub fn store(storage: &Path, schedule: &Schedule) -> Result<(), String> {
    let path = path(storage);
    let written = match path.parent().map(std::fs::create_dir) {
        Some(Err(e)) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
        _ => replace(&path, schedule.to_json().as_bytes(), MODE),
    };
    written.map_err(|e| {
        format!(
            "cannot save the schedule to {}: {e}; after a restart, this node would start with an older \
             schedule, so check free space and permissions in that directory",
            path.display()
        )
    })
}

/// Takes the schedule and its backups away from other users of the machine: former releases let them read.
///
/// Errors, one line: a file belongs to another user.
pub fn close(storage: &Path) -> Result<(), String> {
    let directory = path(storage).with_file_name("");
    for entry in std::fs::read_dir(&directory).into_iter().flatten().flatten() {
        // Of the entry itself: a link has no mode of its own, and what it leads to is not ours.
        let open = entry
            .metadata()
            .is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o077 != 0);
        if open {
            let closed = std::fs::set_permissions(entry.path(), std::fs::Permissions::from_mode(MODE));
            closed.map_err(|e| {
                format!(
                    "{}: {e}; other users can read this schedule and any secrets in it, so run chmod 600 on it",
                    entry.path().display()
                )
            })?;
        }
    }
    Ok(())
}

/// Reads the copy; `None` if there is none yet.
///
/// Errors, one line: it cannot be read, or is not whole ([`Schedule::read`]).
pub fn load(storage: &Path) -> Result<Option<Schedule>, String> {
    let path = path(storage);
    let explain = |e: &dyn std::fmt::Display| {
        format!(
            "{}: {e}; starting without the saved schedule, so this node waits for the leader's schedule; \
             to restore a backup, see `verwalter diff list` and `verwalter rollback`",
            path.display()
        )
    };
    let read = File::open(&path).and_then(|file| {
        let mut bytes = Vec::new();
        // One more than allowed, so that it is refused.
        file.take(MAX_SIZE as u64 + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    });
    match read {
        Ok(bytes) => Schedule::read(&bytes).map(Some).map_err(|e| explain(&e)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(explain(&e)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use serde_json::json;

    fn schedule(n: u64) -> Schedule {
        let data = json!({ "n": n, "x": 0.1 }).as_object().cloned().unwrap();
        Schedule::new(data, n, "0f1e2d3c4b5a69788796a5b4c3d2e1f0".parse().unwrap())
    }

    #[test]
    fn the_last_one_comes_back() {
        let t = Temp::new();
        assert_eq!(load(&t.0), Ok(None));
        for n in 1..3 {
            store(&t.0, &schedule(n)).unwrap();
            assert_eq!(load(&t.0), Ok(Some(schedule(n))));
        }
        assert_eq!(std::fs::read_dir(t.0.join("schedule")).unwrap().count(), 1);
    }

    #[test]
    fn only_the_owner_reads_it_also_what_was_there_before() {
        let t = Temp::new();
        store(&t.0, &schedule(1)).unwrap();
        let backup = path(&t.0).with_file_name("daily-20310405.json.gz");
        std::fs::write(&backup, "x").unwrap();
        std::fs::write(t.0.join("else"), "x").unwrap();
        std::os::unix::fs::symlink("../else", backup.with_file_name("link")).unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path(&t.0)), 0o600);
        let open = |path: &Path, mode| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode));
        open(&path(&t.0), 0o644).unwrap();
        open(&backup, 0o640).unwrap();
        open(&t.0.join("else"), 0o644).unwrap();
        close(&t.0).unwrap();
        assert_eq!((mode(&path(&t.0)), mode(&backup)), (0o600, 0o600));
        assert_eq!(mode(&t.0.join("else")), 0o644);
        close(&t.0.join("none")).unwrap();
    }

    #[test]
    fn a_broken_copy_is_named() {
        let t = Temp::new();
        store(&t.0, &schedule(1)).unwrap();
        let text = std::fs::read_to_string(path(&t.0)).unwrap();
        std::fs::write(path(&t.0), text.replace("\"n\":1", "\"n\":2")).unwrap();
        let error = load(&t.0).unwrap_err();
        assert!(
            error.contains("schedule/schedule.json: the schedule declares hash"),
            "{error}"
        );
    }

    /// `RLIMIT_FSIZE` stands for a full disk: what is written ends with an error in the middle.
    #[test]
    fn without_room_the_old_copy_stays() {
        crate::sys::fs::tests::isolated(module_path!(), "without_room_the_old_copy_stays", || {
            let t = Temp::new();
            store(&t.0, &schedule(1)).unwrap();
            // Blocked, so that the write fails instead.
            let _signals = crate::sys::poll::Signals::new(&[libc::SIGXFSZ]).unwrap();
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
