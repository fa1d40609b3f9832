//! Closes existing logs and history files to other users. Earlier releases created them world-readable.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use common::lithos_config::master::DEFAULT_STDIO_LOG_DIR;
use nix::fcntl::OFlag;
use sys::at;
use sys::fs::FileKind;
use sys::path::ConfinedRootDir;

const OTHER_USERS_MODE_BITS: u32 = 0o007;

/// Removes the permissions of other users from `logs` and their rotated copies. Returns one message per problem.
pub fn close_to_other_users(logs: &BTreeSet<PathBuf>) -> Vec<String> {
    let mut problems = Vec::new();
    let dirs: BTreeSet<&Path> = logs.iter().filter_map(|log| log.parent()).collect();
    for dir in dirs.into_iter().filter_map(|dir| ConfinedRootDir::open(dir).ok()) {
        // The default directory also holds the logs of removed sandboxes. A configured one may be shared with
        // other programs.
        let has_only_logs = dir.path() == Path::new(DEFAULT_STDIO_LOG_DIR);
        for entry in dir.read_dir(".").unwrap_or_default() {
            let name = entry.name.to_string_lossy();
            let is_log =
                has_only_logs || possible_log_names(&name).any(|log| logs.contains(&dir.path().join(log)));
            if entry.kind != FileKind::File || !is_log {
                continue;
            }
            match close_file(&dir, &name) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => problems.push(format!(
                    "cannot close the log {} to other users: {e}; run chmod o= on it",
                    dir.path().join(&entry.name).display()
                )),
                _ => {}
            }
        }
    }
    problems
}

/// Returns `name`, and `name` without each possible rotation suffix, such as `.1`, `.2.gz` or `-20260101`.
fn possible_log_names(name: &str) -> impl Iterator<Item = &str> {
    let prefixes = name
        .match_indices(['.', '-'])
        .filter_map(|(end, _)| name.get(..end));
    prefixes.chain([name])
}

fn close_file(dir: &ConfinedRootDir, name: &str) -> io::Result<()> {
    let mode = dir.lstat(name)?.permissions();
    if mode & OTHER_USERS_MODE_BITS == 0 {
        return Ok(());
    }
    dir.chmod(name, mode & !OTHER_USERS_MODE_BITS)
}

/// If other users can access the history file `current`, removes their permissions from the files `names` in `dir`.
pub fn close_history_to_other_users(
    dir: &impl AsFd,
    current: &File,
    names: impl Iterator<Item = OsString>,
) -> io::Result<()> {
    if current.metadata()?.mode() & OTHER_USERS_MODE_BITS == 0 {
        return Ok(());
    }
    let open = |name: OsString| at::open(dir.as_fd(), &name, OFlag::O_RDONLY | OFlag::O_NOFOLLOW, 0).ok();
    for file in names.filter_map(open).map(File::from) {
        let mode = file.metadata()?.mode() & 0o777 & !OTHER_USERS_MODE_BITS;
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(())
}
