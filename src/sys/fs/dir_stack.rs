//! A stack of directories for traversing a tree of any depth with a bounded number of open descriptors.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::fcntl::OFlag;

use crate::at;

/// Number of directories at the deepest end of the current path that stay open. Their ancestors are closed,
/// and are reopened through `..` when the traversal returns to them.
const MAX_OPEN_LEVELS: usize = 32;

/// The directories from the root of a traversal down to the current directory.
#[derive(Debug, Default)]
pub struct DirTraversalStack {
    levels: Vec<DirStackFrame>,
}

#[derive(Debug)]
struct DirStackFrame {
    /// `None` while the directory is closed to save descriptors.
    fd: Option<OwnedFd>,
    /// Device and inode, used to verify that `..` leads back to this directory.
    id: (u64, u64),
    /// Whether this directory's descriptor must stay open however deep the traversal goes. This is set for
    /// the root of the traversal. It is also set if the traversal left this directory through a symlink,
    /// because `..` would not lead back to it.
    pinned: bool,
}

impl DirTraversalStack {
    /// Creates a stack that starts at `root`. The root stays open so that `leave_to_root` can return to it at
    /// any time.
    pub fn with_root(root: BorrowedFd<'_>) -> io::Result<DirTraversalStack> {
        let mut stack = DirTraversalStack::default();
        stack.enter(root.try_clone_to_owned()?)?;
        if let Some(level) = stack.levels.last_mut() {
            level.pinned = true;
        }
        Ok(stack)
    }

    /// Returns to the directory that was passed to `with_root`.
    pub fn leave_to_root(&mut self) {
        self.levels.truncate(1);
    }

    /// Moves up one level unless the current directory is the root.
    pub fn leave_unless_root(&mut self) -> io::Result<()> {
        match self.depth() {
            0 | 1 => Ok(()),
            _ => self.leave(),
        }
    }

    /// Makes the open subdirectory `fd` the current directory.
    pub fn enter(&mut self, fd: OwnedFd) -> io::Result<()> {
        let stat = at::fstat(fd.as_fd())?;
        self.levels.push(DirStackFrame {
            fd: Some(fd),
            id: (stat.dev, stat.ino),
            pinned: false,
        });
        let index_to_close = self.levels.len().checked_sub(MAX_OPEN_LEVELS + 1);
        if let Some(level) = index_to_close.and_then(|index| self.levels.get_mut(index))
            && !level.pinned
        {
            level.fd = None;
        }
        Ok(())
    }

    /// Enters a directory that was reached through a symlink, and so may not be a child of the current
    /// directory.
    pub fn enter_via_symlink(&mut self, fd: OwnedFd) -> io::Result<()> {
        if let Some(level) = self.levels.last_mut() {
            level.pinned = true;
        }
        self.enter(fd)
    }

    /// Moves up one level. Fails with `ESTALE` if the directory was moved during the traversal.
    pub fn leave(&mut self) -> io::Result<()> {
        let below = self.levels.pop();
        let (Some(DirStackFrame { fd: Some(below), .. }), Some(parent_level)) =
            (below, self.levels.last_mut())
        else {
            return Ok(());
        };
        if parent_level.fd.is_none() {
            let flags = OFlag::O_PATH | OFlag::O_DIRECTORY;
            let parent = at::open(below.as_fd(), OsStr::new(".."), flags, 0)?;
            let stat = at::fstat(parent.as_fd())?;
            if (stat.dev, stat.ino) != parent_level.id {
                return Err(Errno::ESTALE.into());
            }
            parent_level.fd = Some(parent);
        }
        Ok(())
    }

    /// Returns the current directory. Fails with `EBADF` if the stack is empty.
    pub fn current(&self) -> io::Result<BorrowedFd<'_>> {
        let fd = self.levels.last().and_then(|level| level.fd.as_ref());
        Ok(fd.ok_or(Errno::EBADF)?.as_fd())
    }

    /// Returns the number of directories on the stack.
    pub fn depth(&self) -> usize {
        self.levels.len()
    }
}
