//! Read-only traversal of a directory tree in a deterministic order that depends only on the file names.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

use super::descent::Descent;
use super::{explain, Kind, Stat};
use crate::sys::at;
use crate::sys::path::Root;

/// The kind of event that a directory walk reports for an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// A directory, reported before its contents.
    Enter,
    /// An entry that is not a directory.
    Entry,
    /// A directory, reported again after its contents.
    Leave,
}

/// An entry reported by a directory walk.
#[derive(Debug)]
pub struct Visit<'a> {
    pub moment: Moment,
    /// The parent directory. It may be an `O_PATH` descriptor.
    pub dir: BorrowedFd<'a>,
    /// The entry's name in `dir`, or `.` for the root of the walk.
    pub name: &'a OsStr,
    /// The path relative to the root of the walk. Empty for the root itself.
    pub path: &'a Path,
    /// The entry's metadata when it was first reached. Symlinks are not followed.
    pub stat: Stat,
}

impl Visit<'_> {
    /// Opens the file or directory for reading. Fails if it was replaced after the walk reached it.
    pub fn open(&self) -> io::Result<OwnedFd> {
        let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let fd = at::open(self.dir, self.name, flags, 0)?;
        match at::fstat(fd.as_fd())?.same_file(&self.stat) {
            true => Ok(fd),
            false => Err(io::Error::other(
                "the file or directory was replaced while it was being read; try again when nothing is \
                     writing to it",
            )),
        }
    }
}

/// A directory that the walk is currently inside.
struct Level {
    name: OsString,
    stat: Stat,
    /// Subdirectories that remain to be visited, in reverse order.
    rest: Vec<(OsString, Stat)>,
}

/// Calls `visit` for `root` and everything below it. Within each directory, non-directories come first and
/// then subdirectories, each sorted bytewise by name. Symlinks are not followed. An error from `visit` aborts
/// the walk.
pub fn walk(root: &Root, visit: &mut dyn FnMut(&Visit<'_>) -> io::Result<()>) -> io::Result<()> {
    let here = OsStr::new(".");
    let stat = at::stat(root.as_fd(), here)?;
    let mut path = PathBuf::new();
    let mut descent = Descent::default();
    let top = (root.as_fd(), here, stat);
    let mut levels = vec![enter(&mut descent, top, &path, visit)?];
    while let Some(level) = levels.last_mut() {
        if let Some((name, stat)) = level.rest.pop() {
            path.push(&name);
            let dir = descent.here()?.try_clone_to_owned()?;
            levels.push(enter(&mut descent, (dir.as_fd(), &name, stat), &path, visit)?);
            continue;
        }
        let Some(level) = levels.pop() else { break };
        descent.leave()?;
        let dir = match levels.is_empty() {
            true => root.as_fd(),
            false => descent.here()?,
        };
        visit(&Visit {
            moment: Moment::Leave,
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
pub fn survey(root: &Root, visit: &mut dyn FnMut(&Path, &Stat) -> io::Result<()>) -> io::Result<()> {
    walk(root, &mut |found| match found.moment {
        Moment::Leave => Ok(()),
        _ if found.path.as_os_str().is_empty() => Ok(()),
        _ => visit(found.path, &found.stat),
    })
}

/// Visits a directory and its non-directory entries, and pushes the directory onto `stack`.
fn enter(
    descent: &mut Descent,
    (dir, name, stat): (BorrowedFd<'_>, &OsStr, Stat),
    path: &Path,
    visit: &mut dyn FnMut(&Visit<'_>) -> io::Result<()>,
) -> io::Result<Level> {
    visit(&Visit {
        moment: Moment::Enter,
        dir,
        name,
        path,
        stat,
    })?;
    let fd = at::open_dir(dir, name).map_err(|e| explain(e, "open", path))?;
    let mut entries = at::list(fd.as_fd()).map_err(|e| explain(e, "list", path))?;
    entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let mut rest = Vec::new();
    for entry in entries {
        let stat =
            at::stat(fd.as_fd(), &entry.name).map_err(|e| explain(e, "read", &path.join(&entry.name)))?;
        if stat.kind() == Kind::Dir {
            rest.push((entry.name, stat));
            continue;
        }
        visit(&Visit {
            moment: Moment::Entry,
            dir: fd.as_fd(),
            name: &entry.name,
            path: &path.join(&entry.name),
            stat,
        })?;
    }
    rest.reverse();
    descent.enter(fd)?;
    Ok(Level {
        name: name.to_os_string(),
        stat,
        rest,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use std::fs;

    #[test]
    fn files_come_before_directories_and_both_by_name() {
        let t = Temp::new();
        for dir in ["b", "a", "a/c"] {
            fs::create_dir(t.0.join(dir)).unwrap();
        }
        for file in ["z", "b/1", "a/x", "a/c/y"] {
            fs::write(t.0.join(file), "").unwrap();
        }
        std::os::unix::fs::symlink("a", t.0.join("link")).unwrap();
        let mut seen = Vec::new();
        let root = Root::open(&t.0).unwrap();
        walk(&root, &mut |v| {
            assert!(at::stat(v.dir, v.name)?.same_file(&v.stat));
            let sign = match v.moment {
                Moment::Enter => '+',
                Moment::Entry => ' ',
                Moment::Leave => '-',
            };
            seen.push(format!("{sign}{}", v.path.display()));
            Ok(())
        })
        .unwrap();
        assert_eq!(
            seen,
            ["+", " link", " z", "+a", " a/x", "+a/c", " a/c/y", "-a/c", "-a", "+b", " b/1", "-b", "-"]
        );
    }

    #[test]
    fn surveys_see_everything_once() {
        let t = Temp::new();
        fs::create_dir_all(t.0.join("b/c/d")).unwrap();
        fs::write(t.0.join("b/x"), "").unwrap();
        fs::write(t.0.join("a"), "1234").unwrap();
        std::os::unix::fs::symlink("/", t.0.join("b/c/link")).unwrap();
        let mut seen = Vec::new();
        survey(&Root::open(&t.0).unwrap(), &mut |path, stat| {
            seen.push((path.to_str().unwrap().to_string(), stat.kind()));
            Ok(())
        })
        .unwrap();
        let names: Vec<&str> = seen.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["a", "b", "b/x", "b/c", "b/c/link", "b/c/d"]);
        assert_eq!(seen[4].1, Kind::Symlink);
    }

    #[test]
    fn deep_trees_are_walked() {
        let t = Temp::new();
        let mut dir = Root::open(&t.0).unwrap();
        let name = "d".repeat(200);
        for _ in 0..100 {
            dir.mkdir(&name, 0o755).unwrap();
            dir = dir.sub(&name).unwrap();
        }
        dir.create_new("file", 0o644).unwrap();
        let mut most = 0;
        let root = Root::open(&t.0).unwrap();
        walk(&root, &mut |v| {
            most = most.max(v.path.as_os_str().len());
            Ok(())
        })
        .unwrap();
        assert_eq!(most, 201 * 100 + 4);
    }
}
