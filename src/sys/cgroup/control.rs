//! Reads and writes cgroup control files relative to an open descriptor of the cgroup's directory. Absolute
//! paths are never used, and files are never created.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};

use nix::fcntl::OFlag;

use crate::at;
use crate::fs::FileKind;

/// Maximum cgroup nesting depth that is traversed. Containers started by lithos do not nest deeper.
const MAX_DEPTH: u32 = 64;

/// Writes `value` to a control file in a single call. Fails with `ENOENT` if the kernel lacks the file, or
/// with the kernel's error if it rejects the value.
pub fn write(group: BorrowedFd<'_>, file: &str, value: &str) -> io::Result<()> {
    let file = File::from(at::open(group, OsStr::new(file), OFlag::O_WRONLY, 0)?);
    (&file).write_all(value.as_bytes())
}

/// Opens a control file for reading.
pub fn open(group: BorrowedFd<'_>, file: &str) -> io::Result<File> {
    Ok(File::from(at::open(group, OsStr::new(file), OFlag::O_RDONLY, 0)?))
}

/// Returns the contents of a control file.
pub fn read(group: BorrowedFd<'_>, file: &str) -> io::Result<String> {
    let mut text = String::new();
    open(group, file)?.read_to_string(&mut text)?;
    Ok(text)
}

/// Returns the number for `key` in `text`, which consists of `KEY NUMBER` lines.
pub fn parse_field(text: &str, key: &str) -> Option<u64> {
    let value = |line: &str| line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok();
    text.lines().find_map(value)
}

/// Returns the PIDs of all processes in `group` and its descendants that are visible in the current PID
/// namespace.
pub fn subtree_pids(group: BorrowedFd<'_>) -> io::Result<Vec<i32>> {
    let mut pids = Vec::new();
    collect_pids(group, MAX_DEPTH, &mut pids)?;
    Ok(pids)
}

/// Returns the PIDs of the processes directly in `group`. A process outside the current PID namespace appears
/// as 0.
pub fn member_pids(group: BorrowedFd<'_>) -> io::Result<Vec<i32>> {
    let text = read(group, "cgroup.procs")?;
    Ok(text.lines().filter_map(|line| line.trim().parse().ok()).collect())
}

fn collect_pids(group: BorrowedFd<'_>, depth: u32, pids: &mut Vec<i32>) -> io::Result<()> {
    pids.extend(member_pids(group)?.into_iter().filter(|pid| *pid > 0));
    for name in children(group)? {
        match at::open_dir(group, &name) {
            Ok(child) if depth > 0 => ignore_not_found(collect_pids(child.as_fd(), depth - 1, pids))?,
            Ok(_) => {}
            Err(e) => ignore_not_found(Err(e))?,
        }
    }
    Ok(())
}

/// Returns the names of the direct child cgroups.
pub fn children(group: BorrowedFd<'_>) -> io::Result<Vec<std::ffi::OsString>> {
    let dir = at::open_dir(group, OsStr::new("."))?;
    let entries = at::list(dir.as_fd())?;
    let dirs = entries.into_iter().filter(|entry| entry.kind == FileKind::Dir);
    Ok(dirs.map(|entry| entry.name).collect())
}

/// Removes a cgroup and its descendants. Succeeds if the cgroup does not exist. Fails with `EBUSY` if any of
/// the cgroups contains a process.
pub fn remove(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    remove_recursive(parent, name, MAX_DEPTH)
}

fn remove_recursive(parent: BorrowedFd<'_>, name: &OsStr, depth: u32) -> io::Result<()> {
    match at::rmdir(parent, name) {
        Err(e) if depth > 0 && is_busy_or_not_empty(&e) => {}
        result => return ignore_not_found(result),
    }
    let group = match at::open_dir(parent, name) {
        Err(e) => return ignore_not_found(Err(e)),
        Ok(group) => group,
    };
    for child in children(group.as_fd())? {
        remove_recursive(group.as_fd(), &child, depth - 1)?;
    }
    ignore_not_found(at::rmdir(parent, name))
}

fn is_busy_or_not_empty(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EBUSY | libc::ENOTEMPTY))
}

/// Treats a missing cgroup as success. A cgroup can be removed at any time, after which its open files return
/// `ENODEV`.
pub fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(e) if is_not_found(&e) => Ok(()),
        result => result,
    }
}

/// Returns whether `error` means that the cgroup or the control file does not exist.
pub fn is_not_found(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_field_matches_whole_key() {
        let text = "low 0\noom 3\noom_kill 7\noom_group_kill 1\npopulated x\n";
        assert_eq!(parse_field(text, "oom_kill"), Some(7));
        assert_eq!(parse_field(text, "oom"), Some(3));
        assert_eq!(parse_field(text, "populated"), None);
        assert_eq!(parse_field(text, "max"), None);
    }
}
