//! Support for the files and the running containers of earlier releases.
//!
//! An upgrade restarts no container, so an init process can be of any release. Container records have
//! only gained optional fields, and need no code here. An init process lists its
//! features in its status record, and a command that needs a missing one asks for a restart.

mod instance_state;
mod log_permissions;

use std::fs;
use std::path::{Path, PathBuf};

pub use self::instance_state::deserialize_instances;
pub use self::log_permissions::{close_history_to_other_users, close_to_other_users};

/// Returns a deleted log in `dir` that the init process `pid` still has open. An init that does not report its logs
/// cannot receive reopened ones, so its output is lost until a restart.
pub fn find_deleted_log(pid: i32, dir: &Path) -> Option<PathBuf> {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let mut names = open.filter_map(|entry| fs::read_link(entry.path()).ok());
    names.find_map(|name| {
        let path = Path::new(name.to_str()?.strip_suffix(" (deleted)")?);
        path.starts_with(dir).then(|| path.to_path_buf())
    })
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn finds_deleted_log_that_is_still_open() {
        let t = TestTempDir::new();
        let path = t.0.join("log");
        let _open_log = fs::File::create(&path).unwrap();
        let pid = std::process::id() as i32;
        assert_eq!(find_deleted_log(pid, &t.0), None);
        fs::remove_file(&path).unwrap();
        assert_eq!(find_deleted_log(pid, &t.0), Some(path));
    }
}
