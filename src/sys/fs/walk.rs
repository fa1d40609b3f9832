//! Read-only traversal of a directory tree in a deterministic order that depends only on the file names.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

use super::dir_stack::DirTraversalStack;
use super::{FileKind, FileStatMetadata, with_path_context};
use crate::at;
use crate::path::ConfinedRootDir;

/// The kind of event that a directory walk reports for an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirWalkEvent {
    /// A directory, reported before its contents.
    EnterDir,
    /// An entry that is not a directory.
    Leaf,
    /// A directory, reported again after its contents.
    LeaveDir,
}

/// An entry reported by a directory walk.
#[derive(Debug)]
pub struct DirWalkEntry<'a> {
    pub event: DirWalkEvent,
    /// The parent directory. It may be an `O_PATH` descriptor.
    pub dir: BorrowedFd<'a>,
    /// The entry's name in `dir`, or `.` for the root of the walk.
    pub name: &'a OsStr,
    /// The path relative to the root of the walk. Empty for the root itself.
    pub path: &'a Path,
    /// The entry's metadata when it was first reached. Symlinks are not followed.
    pub stat: FileStatMetadata,
}

impl DirWalkEntry<'_> {
    /// Opens the file or directory for reading. Fails if it was replaced after the walk reached it.
    pub fn open(&self) -> io::Result<OwnedFd> {
        let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let fd = at::open(self.dir, self.name, flags, 0)?;
        if at::fstat(fd.as_fd())?.same_file(&self.stat) {
            Ok(fd)
        } else {
            Err(io::Error::other(
                "the file or directory was replaced while it was being read; try again when nothing is \
                     writing to it",
            ))
        }
    }
}

/// A directory that the walk is currently inside.
struct DirWalkStackFrame {
    name: OsString,
    stat: FileStatMetadata,
    /// Subdirectories that remain to be visited, in reverse order.
    pending: Vec<(OsString, FileStatMetadata)>,
}

/// Calls `visit` for `root` and everything below it. Within each directory, non-directories come first and
/// then subdirectories, each sorted bytewise by name. Symlinks are not followed. An error from `visit` aborts
/// the walk.
pub fn walk(
    root: &ConfinedRootDir,
    visit: &mut dyn FnMut(&DirWalkEntry<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let dot = OsStr::new(".");
    let stat = at::stat(root.as_fd(), dot)?;
    let mut path = PathBuf::new();
    let mut stack = DirTraversalStack::default();
    let top = (root.as_fd(), dot, stat);
    let mut levels = vec![enter(&mut stack, top, &path, visit)?];
    while let Some(level) = levels.last_mut() {
        if let Some((name, stat)) = level.pending.pop() {
            path.push(&name);
            let dir = stack.current()?.try_clone_to_owned()?;
            levels.push(enter(&mut stack, (dir.as_fd(), &name, stat), &path, visit)?);
            continue;
        }
        let Some(level) = levels.pop() else { break };
        stack.leave()?;
        let dir = if levels.is_empty() {
            root.as_fd()
        } else {
            stack.current()?
        };
        visit(&DirWalkEntry {
            event: DirWalkEvent::LeaveDir,
            dir,
            name: &level.name,
            path: &path,
            stat: level.stat,
        })?;
        path.pop();
    }
    Ok(())
}

/// Calls `visit` once for every entry below `root`, in [`walk`] order, with the entry's relative path and
/// `lstat` metadata.
pub fn for_each_entry(
    root: &ConfinedRootDir,
    visit: &mut dyn FnMut(&Path, &FileStatMetadata) -> io::Result<()>,
) -> io::Result<()> {
    walk(root, &mut |entry| match entry.event {
        DirWalkEvent::LeaveDir => Ok(()),
        _ if entry.path.as_os_str().is_empty() => Ok(()),
        _ => visit(entry.path, &entry.stat),
    })
}

/// Visits a directory and its non-directory entries, and pushes the directory onto `stack`.
fn enter(
    stack: &mut DirTraversalStack,
    (dir, name, stat): (BorrowedFd<'_>, &OsStr, FileStatMetadata),
    path: &Path,
    visit: &mut dyn FnMut(&DirWalkEntry<'_>) -> io::Result<()>,
) -> io::Result<DirWalkStackFrame> {
    visit(&DirWalkEntry {
        event: DirWalkEvent::EnterDir,
        dir,
        name,
        path,
        stat,
    })?;
    let fd = at::open_dir(dir, name).map_err(|e| with_path_context(e, "open", path))?;
    let mut entries = at::list(fd.as_fd()).map_err(|e| with_path_context(e, "list", path))?;
    entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let mut pending = Vec::new();
    for entry in entries {
        let stat = at::stat(fd.as_fd(), &entry.name)
            .map_err(|e| with_path_context(e, "read", &path.join(&entry.name)))?;
        if stat.kind() == FileKind::Dir {
            pending.push((entry.name, stat));
            continue;
        }
        visit(&DirWalkEntry {
            event: DirWalkEvent::Leaf,
            dir: fd.as_fd(),
            name: &entry.name,
            path: &path.join(&entry.name),
            stat,
        })?;
    }
    pending.reverse();
    stack.enter(fd)?;
    Ok(DirWalkStackFrame {
        name: name.to_os_string(),
        stat,
        pending,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::testing::TestTempDir;

    #[test]
    fn visits_files_before_directories_sorted_by_name() {
        let t = TestTempDir::new();
        for dir in ["b", "a", "a/c"] {
            fs::create_dir(t.0.join(dir)).unwrap();
        }
        for file in ["z", "b/1", "a/x", "a/c/y"] {
            fs::write(t.0.join(file), "").unwrap();
        }
        std::os::unix::fs::symlink("a", t.0.join("link")).unwrap();
        let mut seen = Vec::new();
        let root = ConfinedRootDir::open(&t.0).unwrap();
        walk(&root, &mut |v| {
            assert!(at::stat(v.dir, v.name)?.same_file(&v.stat));
            let marker = match v.event {
                DirWalkEvent::EnterDir => '+',
                DirWalkEvent::Leaf => ' ',
                DirWalkEvent::LeaveDir => '-',
            };
            seen.push(format!("{marker}{}", v.path.display()));
            Ok(())
        })
        .unwrap();
        assert_eq!(
            seen,
            [
                "+", " link", " z", "+a", " a/x", "+a/c", " a/c/y", "-a/c", "-a", "+b", " b/1", "-b", "-"
            ]
        );
    }

    #[test]
    fn for_each_entry_visits_every_entry_once() {
        let t = TestTempDir::new();
        fs::create_dir_all(t.0.join("b/c/d")).unwrap();
        fs::write(t.0.join("b/x"), "").unwrap();
        fs::write(t.0.join("a"), "1234").unwrap();
        std::os::unix::fs::symlink("/", t.0.join("b/c/link")).unwrap();
        let mut seen = Vec::new();
        for_each_entry(&ConfinedRootDir::open(&t.0).unwrap(), &mut |path, stat| {
            seen.push((path.to_str().unwrap().to_string(), stat.kind()));
            Ok(())
        })
        .unwrap();
        let names: Vec<&str> = seen.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["a", "b", "b/x", "b/c", "b/c/link", "b/c/d"]);
        assert_eq!(seen[4].1, FileKind::Symlink);
    }

    #[test]
    fn deep_trees_are_walked() {
        let t = TestTempDir::new();
        let mut dir = ConfinedRootDir::open(&t.0).unwrap();
        let name = "d".repeat(200);
        for _ in 0..100 {
            dir.mkdir(&name, 0o755).unwrap();
            dir = dir.subroot(&name).unwrap();
        }
        dir.create_new("file", 0o644).unwrap();
        let mut max_path_len = 0;
        let root = ConfinedRootDir::open(&t.0).unwrap();
        walk(&root, &mut |v| {
            max_path_len = max_path_len.max(v.path.as_os_str().len());
            Ok(())
        })
        .unwrap();
        assert_eq!(max_path_len, 201 * 100 + 4);
    }
}
