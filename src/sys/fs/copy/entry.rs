//! Copies a single file, symlink or special file as part of a tree copy.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;

use super::{DirTreeCopyOptions, DirTreeCopyStats, FileCopyMethod, attributes, content};
use crate::at;
use crate::fs::replace::replace_symlink_at;
use crate::fs::{FileKind, FileStatMetadata};
use crate::path::ConfinedRootDir;

/// An open directory and the name of an entry in it.
type DirFdAndName<'a> = (BorrowedFd<'a>, &'a OsStr);

/// Copies the files, symlinks and special files of a directory tree. It tracks the hard links and statistics
/// of the whole copy operation.
pub struct NonDirectoryFileCopier<'a> {
    to: &'a ConfinedRootDir,
    target: &'a Path,
    pub options: &'a DirTreeCopyOptions,
    pub stats: DirTreeCopyStats,
    /// Maps the device and inode of each source file with several hard links to the relative path of its
    /// first copy.
    first_copies: HashMap<(u64, u64), PathBuf>,
    try_reflink: bool,
    try_link: bool,
}

impl<'a> NonDirectoryFileCopier<'a> {
    pub fn new(
        to: &'a ConfinedRootDir,
        target: &'a Path,
        options: &'a DirTreeCopyOptions,
    ) -> NonDirectoryFileCopier<'a> {
        NonDirectoryFileCopier {
            to,
            target,
            options,
            stats: DirTreeCopyStats::default(),
            first_copies: HashMap::new(),
            try_reflink: true,
            try_link: options.method == FileCopyMethod::HardLink,
        }
    }

    /// Copies one file, symlink or special file. An existing destination is replaced unless it is a
    /// directory. `path` is the entry's path relative to the root of the copied tree.
    pub fn copy_entry(
        &mut self,
        from: DirFdAndName<'_>,
        to: DirFdAndName<'_>,
        stat: &FileStatMetadata,
        path: &Path,
    ) -> io::Result<()> {
        match stat.kind() {
            FileKind::File => self.copy_file(from, to, stat, path),
            FileKind::Symlink => self.copy_symlink(from, to, stat),
            _ if self.options.reject_special_files => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "not a regular file, directory or symbolic link; remove or exclude this device, pipe or \
                 socket",
            )),
            _ => self.copy_special(from, to, stat),
        }
    }

    fn copy_file(
        &mut self,
        from: DirFdAndName<'_>,
        to: DirFdAndName<'_>,
        stat: &FileStatMetadata,
        path: &Path,
    ) -> io::Result<()> {
        if self.try_hard_link(from, to, stat)? {
            self.stats.hard_links += 1;
            return Ok(());
        }
        let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let mut source = File::from(at::open(from.0, from.1, flags, 0)?);
        let stat = at::fstat(source.as_fd())?;
        if stat.kind() != FileKind::File {
            return Err(io::Error::other(
                "the file was replaced while it was being copied; try again when nothing is \
                     writing to it",
            ));
        }
        let mut copy = File::from(create_replacing(to, || {
            let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL;
            at::open(to.0, to.1, flags, 0o600)
        })?);
        if content::copy(&mut source, &mut copy, &stat, &mut self.try_reflink)? {
            self.stats.reflinked += 1;
        }
        self.stats.files += 1;
        self.stats.bytes += stat.size;
        let xattrs = attributes::read_xattrs(source.as_fd(), self.options)?;
        attributes::apply(to.0, to.1, &stat, &xattrs, self.options, &mut self.stats)?;
        if stat.nlink > 1 && !self.options.separates_hard_links {
            self.first_copies.insert((stat.dev, stat.ino), path.to_path_buf());
        }
        Ok(())
    }

    /// Tries to create the destination as a hard link. If the options request hard links, the link refers to
    /// the source file. Otherwise it refers to an earlier copy of the same inode, if there is one. Returns
    /// `false` if the file has to be copied instead.
    fn try_hard_link(
        &mut self,
        from: DirFdAndName<'_>,
        to: DirFdAndName<'_>,
        stat: &FileStatMetadata,
    ) -> io::Result<bool> {
        if self.try_link {
            match create_replacing(to, || at::hard_link(from.0, from.1, to.0, to.1)) {
                Err(e) if e.raw_os_error() == Some(libc::EXDEV) => self.try_link = false,
                Err(e) if is_hard_link_rejected(&e) => {}
                result => return result.map(|()| true),
            }
        }
        let Some(first) = self.first_copies.get(&(stat.dev, stat.ino)) else {
            return Ok(false);
        };
        let first = self.target.join(first);
        let first = self.to.resolve_parent(&first)?;
        match create_replacing(to, || at::hard_link(first.dir(), first.name, to.0, to.1)) {
            Err(e) if is_hard_link_rejected(&e) => Ok(false),
            result => result.map(|()| true),
        }
    }

    fn copy_symlink(
        &mut self,
        from: DirFdAndName<'_>,
        to: DirFdAndName<'_>,
        stat: &FileStatMetadata,
    ) -> io::Result<()> {
        let link_target = at::read_link(from.0, from.1)?;
        match at::symlink(&link_target, to.0, to.1) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                replace_symlink_at(to.0, to.1, &link_target)?
            }
            result => result?,
        }
        self.stats.symlinks += 1;
        let xattrs = self.read_entry_xattrs(from)?;
        attributes::apply(to.0, to.1, stat, &xattrs, self.options, &mut self.stats)
    }

    fn copy_special(
        &mut self,
        from: DirFdAndName<'_>,
        to: DirFdAndName<'_>,
        stat: &FileStatMetadata,
    ) -> io::Result<()> {
        let mode = (stat.mode & libc::S_IFMT) | 0o600;
        let is_device = matches!(stat.kind(), FileKind::CharDevice | FileKind::BlockDevice);
        match create_replacing(to, || at::mknod(to.0, to.1, mode, stat.rdev)) {
            Err(e) if is_device && e.raw_os_error() == Some(libc::EPERM) => {
                self.stats.skipped_devices += 1;
                return Ok(());
            }
            result => result?,
        }
        if is_device && at::stat(to.0, to.1).is_err() {
            // A seccomp filter made `mknod` report success without creating the device.
            self.stats.skipped_devices += 1;
            return Ok(());
        }
        self.stats.special += 1;
        let xattrs = self.read_entry_xattrs(from)?;
        attributes::apply(to.0, to.1, stat, &xattrs, self.options, &mut self.stats)
    }

    /// Reads the extended attributes of a symlink or special file, which cannot be opened for reading.
    fn read_entry_xattrs(&self, from: DirFdAndName<'_>) -> io::Result<attributes::XattrList> {
        if self.options.skip_xattrs {
            return Ok(Vec::new());
        }
        let handle = at::open(from.0, from.1, OFlag::O_PATH, 0)?;
        attributes::read_xattrs(handle.as_fd(), self.options)
    }
}

/// Calls `create` to create the entry `to`. An existing entry other than a directory is unlinked first. An
/// existing file is never overwritten in place, because it may be hard-linked into other container images.
fn create_replacing<T>(to: DirFdAndName<'_>, create: impl Fn() -> io::Result<T>) -> io::Result<T> {
    match create() {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
        result => return result,
    }
    if at::stat(to.0, to.1)?.kind() == FileKind::Dir {
        return Err(Errno::EISDIR.into());
    }
    at::unlink(to.0, to.1)?;
    create()
}

/// Returns whether a hard link failed because the file is protected, has too many links, or is on another
/// file system.
fn is_hard_link_rejected(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EPERM | libc::EMLINK | libc::EXDEV)
    )
}
