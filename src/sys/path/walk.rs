//! Resolves a path inside a root directory without `openat2(2)`, by walking its components and expanding
//! symlinks in userspace.
//!
//! Each step opens one name in an open directory with `O_PATH | O_NOFOLLOW`. `..` returns to the previously
//! visited directory descriptor, so neither a symlink nor a concurrently moved directory can cause an escape.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::OFlag;

use crate::at;
use crate::fs::FileKind;
use crate::fs::dir_stack::DirTraversalStack;

/// Maximum number of symlinks followed in one resolution. Matches the kernel's `MAXSYMLINKS`.
const MAX_SYMLINKS: u32 = 40;

/// Opens `path` below `root` as `openat2(2)` with `RESOLVE_IN_ROOT` would.
pub fn open(root: BorrowedFd<'_>, path: &Path, flags: OFlag, mode: u32) -> io::Result<OwnedFd> {
    let bytes = path.as_os_str().as_bytes();
    if bytes.is_empty() {
        return Err(Errno::ENOENT.into());
    }
    let exclusive = flags.contains(OFlag::O_CREAT | OFlag::O_EXCL);
    let mut walk = ConfinedPathResolver {
        stack: DirTraversalStack::with_root(root)?,
        remaining: Vec::new(),
        symlinks_followed: 0,
        follow_last: !flags.contains(OFlag::O_NOFOLLOW) && !exclusive,
        creates: flags.contains(OFlag::O_CREAT),
    };
    walk.push(bytes);
    let name = walk.run()?;
    match name {
        Some(name) => at::open(walk.stack.current()?, &name, flags, mode),
        None if exclusive => Err(Errno::EEXIST.into()),
        None if walk.creates => Err(Errno::EISDIR.into()),
        None => at::open(walk.stack.current()?, OsStr::new("."), flags, mode),
    }
}

struct ConfinedPathResolver {
    /// The open directories from the root directory down to the directory that path resolution has reached.
    stack: DirTraversalStack,
    /// Remaining path components in reverse order, so that the next one can be popped.
    remaining: Vec<OsString>,
    symlinks_followed: u32,
    follow_last: bool,
    creates: bool,
}

impl ConfinedPathResolver {
    /// Inserts the components of a path or symlink target before the remaining components.
    fn push(&mut self, path: &[u8]) {
        if path.first() == Some(&b'/') {
            self.stack.leave_to_root();
        }
        // An empty last component represents a trailing slash, which requires a directory.
        if path.ends_with(b"/") {
            self.remaining.push(OsString::new());
        }
        let parts = path.split(|b| *b == b'/').filter(|part| !part.is_empty());
        let parts: Vec<_> = parts.map(|part| OsStr::from_bytes(part).to_os_string()).collect();
        self.remaining.extend(parts.into_iter().rev());
    }

    /// Resolves the remaining path components, following symlinks, and returns the final file name. That name
    /// is an entry of the directory on top of `stack`. Returns `None` if the path resolves to that directory
    /// itself.
    fn run(&mut self) -> io::Result<Option<OsString>> {
        while let Some(part) = self.remaining.pop() {
            if part == "." || part.is_empty() {
                continue;
            }
            if part == ".." {
                self.stack.leave_unless_root()?;
                continue;
            }
            if self.creates && matches!(self.remaining.as_slice(), [slash] if slash.is_empty()) {
                return Err(Errno::EISDIR.into());
            }
            let last = self.remaining.is_empty();
            if last && !self.follow_last {
                return Ok(Some(part));
            }
            let entry = match at::open(self.stack.current()?, &part, OFlag::O_PATH, 0) {
                // The last component need not exist, because the caller may be about to create it.
                Err(e) if last && e.kind() == io::ErrorKind::NotFound => return Ok(Some(part)),
                entry => entry?,
            };
            match at::fstat(entry.as_fd())?.kind() {
                FileKind::Symlink => self.follow(&entry)?,
                _ if last => return Ok(Some(part)),
                FileKind::Dir => self.stack.enter(entry)?,
                _ => return Err(Errno::ENOTDIR.into()),
            }
        }
        Ok(None)
    }

    fn follow(&mut self, link: &OwnedFd) -> io::Result<()> {
        self.symlinks_followed += 1;
        if self.symlinks_followed > MAX_SYMLINKS {
            return Err(Errno::ELOOP.into());
        }
        let target = at::read_link(link.as_fd(), OsStr::new(""))?;
        self.push(target.as_bytes());
        Ok(())
    }
}
