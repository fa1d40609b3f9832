//! Opens user-supplied paths with the host's normal symlink semantics, and rejects paths that resolve outside
//! a given root directory.
//!
//! `ConfinedRootDir::open_with` treats the root directory as `/`, which suits container images. A user's
//! project directory needs different rules. An absolute symlink to a file in the same project must work. A
//! `..` in the project's top directory must resolve to the real parent directory, so that the path is
//! rejected.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;

use super::{ConfinedRootDir, require_regular_file};
use crate::at;

impl ConfinedRootDir {
    /// Opens `path` with `O_PATH`, following symlinks as the host would. The containment check is made on the
    /// opened file rather than on the path, so a concurrently changed symlink cannot cause an escape.
    ///
    /// Fails with `EXDEV` if the file is outside the root.
    pub fn open_inside(&self, path: impl AsRef<Path>) -> io::Result<OwnedFd> {
        self.resolve_inside(path.as_ref()).map(|(fd, _)| fd)
    }

    fn resolve_inside(&self, path: &Path) -> io::Result<(OwnedFd, PathBuf)> {
        let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
        let fd = nix::fcntl::openat(&self.fd, path, flags, Mode::empty())?;
        let host_path = host_path_of_fd(fd.as_fd())?;
        if host_path.starts_with(host_path_of_fd(self.fd.as_fd())?) {
            Ok((fd, host_path))
        } else {
            Err(Errno::EXDEV.into())
        }
    }

    /// Returns the canonical host path of `path`. Fails with `EXDEV` if the file is outside the root.
    pub fn canonicalize_inside(&self, path: impl AsRef<Path>) -> io::Result<PathBuf> {
        self.resolve_inside(path.as_ref()).map(|(_, host_path)| host_path)
    }

    /// Opens a regular file for reading, following symlinks as the host would. Fails with `EXDEV` if the file
    /// is outside the root.
    pub fn read_inside(&self, path: impl AsRef<Path>) -> io::Result<File> {
        let file = require_regular_file(self.open_inside(path)?)?;
        File::open(at::proc_fd_path(file.as_fd()))
    }
}

/// Returns `true` if `error` means that a path resolved outside the root.
pub fn is_escape_error(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EXDEV)
}

fn host_path_of_fd(fd: BorrowedFd<'_>) -> io::Result<PathBuf> {
    fs::read_link(at::proc_fd_path(fd))
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::symlink;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::fs::LockedTempDir;

    #[test]
    fn accepts_symlinks_within_root_and_rejects_escapes() {
        let t = LockedTempDir::new(&std::env::temp_dir(), "inside").unwrap();
        let top = t.path().join("project");
        fs::create_dir_all(top.join("sub")).unwrap();
        // A sibling directory whose name has the root's name as a prefix.
        fs::create_dir(t.path().join("project2")).unwrap();
        for file in ["project/a", "project2/b", "b"] {
            fs::write(t.path().join(file), "x").unwrap();
        }
        let links = [
            ("sub/up", PathBuf::from("../a"), true),
            ("absolute", top.join("a"), true),
            ("around", PathBuf::from("../project/a"), true),
            ("chain", PathBuf::from("sub/up"), true),
            ("out", PathBuf::from("../b"), false),
            ("alike", PathBuf::from("../project2/b"), false),
            ("chain-out", PathBuf::from("out"), false),
            ("dir", PathBuf::from(".."), false),
        ];
        let root = ConfinedRootDir::open(&top).unwrap();
        for (name, target, is_inside) in links {
            symlink(target, top.join(name)).unwrap();
            let opened = root.open_inside(name);
            assert_eq!(
                opened.as_ref().err().is_some_and(is_escape_error),
                !is_inside,
                "{name}"
            );
            assert_eq!(root.read_inside(name).is_ok(), is_inside, "{name}");
        }
        assert!(is_escape_error(&root.open_inside("dir/b").unwrap_err()));
        assert!(is_escape_error(
            &root.open_inside(t.path().join("b")).unwrap_err()
        ));
        assert!(root.open_inside("sub").is_ok() && root.read_inside("sub").is_err());
        assert_eq!(
            root.open_inside("gone").unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
    }

    #[test]
    fn concurrently_swapped_symlink_cannot_escape() {
        let t = LockedTempDir::new(&std::env::temp_dir(), "inside").unwrap();
        let top = t.path().join("project");
        fs::create_dir(&top).unwrap();
        fs::write(top.join("a"), "inside").unwrap();
        fs::write(t.path().join("b"), "outside").unwrap();
        let (root, done) = (ConfinedRootDir::open(&top).unwrap(), AtomicBool::new(false));
        std::thread::scope(|threads| {
            threads.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    for target in ["../b", "a"] {
                        let _ = symlink(target, top.join("new"));
                        let _ = fs::rename(top.join("new"), top.join("link"));
                    }
                }
            });
            for _ in 0..2000 {
                if let Ok(mut file) = root.read_inside("link") {
                    let mut text = String::new();
                    file.read_to_string(&mut text).unwrap();
                    assert_eq!(text, "inside");
                }
            }
            done.store(true, Ordering::Relaxed);
        });
    }
}
