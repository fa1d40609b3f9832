//! One traversal of the source and the mirror.
//!
//! The application controls the source and can change it at any time. Each entry is therefore opened by a single name
//! relative to its open directory, without following a symlink, and is then accessed only through that descriptor.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use nix::fcntl::OFlag;
use sys::at;
use sys::fs::{DirTraversalStack, FileKind, FileStatMetadata, remove_at, with_path_context};

use super::content::{self, CHUNK_BYTES, ContentUpdate};
use super::digests::BLOCK_BYTES;
use super::{VolumeMirror, attributes};
use crate::snapshot::destination::DATA;

/// The space for an inode, its directory entry, and the first block of a directory or symlink.
const NEW_ENTRY_BYTES: u64 = 2 * BLOCK_BYTES as u64;
/// A step is one directory entry or one chunk of a file.
const STEPS_PER_FREEZE_CHECK: u64 = 32;

/// A directory of the source and its counterpart in the mirror.
#[derive(Clone, Copy)]
struct MirroredDirs<'a> {
    source: BorrowedFd<'a>,
    copy: BorrowedFd<'a>,
}

/// A directory whose subdirectories and attributes have yet to be copied.
struct PendingDirectory {
    stat: FileStatMetadata,
    is_reliable: bool,
    subdirectories: Vec<OsString>,
}

/// The copy of a file that has several hard links.
struct LinkedCopy {
    parent: PathBuf,
    name: OsString,
    stat: FileStatMetadata,
}

struct FreezeMonitor<'a> {
    /// `None` in a pass during which the containers run.
    is_frozen: Option<&'a dyn Fn() -> bool>,
    steps: u64,
}

impl FreezeMonitor<'_> {
    fn check(&mut self) -> io::Result<()> {
        self.steps += 1;
        match self.is_frozen {
            Some(is_frozen) if self.steps.is_multiple_of(STEPS_PER_FREEZE_CHECK) && !is_frozen() => {
                Err(io::Error::other("the freeze ended early; try again"))
            }
            _ => Ok(()),
        }
    }
}

pub struct MirrorPass<'a, 'b> {
    mirror: &'a mut VolumeMirror<'b>,
    freeze: FreezeMonitor<'a>,
    destination_stat: FileStatMetadata,
    /// The current directory, relative to the source.
    path: PathBuf,
    /// Keyed by the device and inode of the source file.
    linked_copies: HashMap<(u64, u64), LinkedCopy>,
    /// The inodes of the mirror that have several names and are already the copy of a source file.
    claimed_inodes: HashSet<u64>,
    buffers: [Vec<u8>; 2],
    total_bytes: u64,
}

impl MirrorPass<'_, '_> {
    /// Returns the total length of the files.
    pub fn run(mirror: &mut VolumeMirror<'_>, is_frozen: Option<&dyn Fn() -> bool>) -> io::Result<u64> {
        mirror.index.begin_pass();
        let mut pass = MirrorPass {
            destination_stat: at::fstat(mirror.destination.as_fd())?,
            mirror,
            freeze: FreezeMonitor { is_frozen, steps: 0 },
            path: PathBuf::from("."),
            linked_copies: HashMap::new(),
            claimed_inodes: HashSet::new(),
            buffers: [vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]],
            total_bytes: 0,
        };
        let result = pass.traverse();
        pass.mirror.is_verified = result.is_ok();
        result.map_err(|e| with_path_context(e, "copy", &pass.path))?;
        pass.mirror.index.finish_pass();
        Ok(pass.total_bytes)
    }

    fn traverse(&mut self) -> io::Result<()> {
        let (mut sources, mut copies) = (DirTraversalStack::default(), DirTraversalStack::default());
        let destination = self.mirror.destination;
        sources.enter(at::open_dir(self.mirror.source, ".".as_ref())?)?;
        copies.enter(self.open_or_create_directory(destination.as_fd(), DATA.as_ref())?)?;
        let mut pending = Vec::new();
        while sources.depth() > 0 {
            let dirs = MirroredDirs {
                source: sources.current()?,
                copy: copies.current()?,
            };
            if pending.len() < sources.depth() {
                pending.push(self.update_entries(dirs)?);
            }
            if let Some(name) = pending
                .last_mut()
                .and_then(|directory| directory.subdirectories.pop())
            {
                self.path.push(&name);
                let Some(source) = if_exists(at::open_dir(dirs.source, &name))? else {
                    self.remove(dirs.copy, &name)?;
                    self.path.pop();
                    continue;
                };
                let copy = self.open_or_create_directory(dirs.copy, &name)?;
                sources.enter(source)?;
                copies.enter(copy)?;
            } else if let Some(directory) = pending.pop() {
                self.finish_directory(dirs, &directory)?;
                sources.leave()?;
                copies.leave()?;
                self.path.pop();
            }
        }
        Ok(())
    }

    fn open_or_create_directory(&mut self, parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<OwnedFd> {
        if let Some(dir) = if_exists(at::open_dir(parent, name))? {
            return Ok(dir);
        }
        self.prepare_new_entry(parent, name)?;
        at::mkdir(parent, name, 0o700)?;
        at::open_dir(parent, name)
    }

    /// Applies the deletions in a directory, and copies all its entries except subdirectories.
    fn update_entries(&mut self, dirs: MirroredDirs<'_>) -> io::Result<PendingDirectory> {
        let stat = at::fstat(dirs.source)?;
        if stat.same_file(&self.destination_stat) {
            return Err(io::Error::other(
                "it is a mount of the snapshot itself; choose another directory for --to",
            ));
        }
        let is_unchanged = self.mirror.index.confirm(&stat, Some(&at::fstat(dirs.copy)?));
        let is_reliable = is_unchanged || self.make_reliable(dirs.source, &stat)?;
        let entries = match at::list(dirs.source) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && self.freeze.is_frozen.is_none() => Vec::new(),
            entries => entries?,
        };
        // In an unchanged directory, each name still has the copy that the previous pass gave it. Only a frozen
        // directory is certain to stay unchanged while its entries are checked.
        let has_known_copies = is_unchanged && self.mirror.is_verified && self.freeze.is_frozen.is_some();
        if !has_known_copies {
            let names: HashSet<&OsString> = entries.iter().map(|entry| &entry.name).collect();
            for copy in at::list(dirs.copy)?
                .iter()
                .filter(|copy| !names.contains(&copy.name))
            {
                self.remove(dirs.copy, &copy.name)?;
            }
        }
        let mut subdirectories = Vec::new();
        for entry in entries {
            self.freeze.check()?;
            if entry.kind == FileKind::Dir {
                subdirectories.push(entry.name);
            } else {
                self.update_file(dirs, &entry.name, has_known_copies)
                    .inspect_err(|_| self.path.push(&entry.name))?;
            }
        }
        Ok(PendingDirectory {
            stat,
            is_reliable,
            subdirectories,
        })
    }

    fn finish_directory(&mut self, dirs: MirroredDirs<'_>, directory: &PendingDirectory) -> io::Result<()> {
        if self
            .mirror
            .index
            .confirm(&directory.stat, Some(&at::fstat(dirs.copy)?))
        {
            return Ok(());
        }
        self.mirror.has_changes = true;
        let (source, location) = ((dirs.source, &directory.stat), (dirs.copy, OsStr::new(".")));
        let copy = attributes::update(source, dirs.copy, location, &mut self.mirror.reserve)?;
        if directory.is_reliable {
            self.mirror.index.record(&directory.stat, &copy);
        }
        Ok(())
    }

    /// Updates an entry of any type except a directory.
    fn update_file(&mut self, dirs: MirroredDirs<'_>, name: &OsStr, has_known_copy: bool) -> io::Result<()> {
        let Some(stat) = if_exists(at::stat(dirs.source, name))?.filter(|stat| stat.kind() != FileKind::Dir)
        else {
            return self.remove(dirs.copy, name);
        };
        if stat.nlink > 1 && self.link_to_earlier_copy(&stat, dirs.copy, name)? {
            return Ok(());
        }
        if stat.kind() == FileKind::File {
            self.total_bytes = self.total_bytes.saturating_add(stat.size);
        }
        if has_known_copy && stat.nlink == 1 && self.mirror.index.confirm(&stat, None) {
            return Ok(());
        }
        let reusable = if_exists(at::stat(dirs.copy, name))?.filter(|copy| {
            (copy.kind(), copy.rdev) == (stat.kind(), stat.rdev) && !self.claimed_inodes.contains(&copy.ino)
        });
        let copy = match reusable {
            Some(copy) if self.mirror.index.confirm(&stat, Some(&copy)) => copy,
            _ => match self.open_source(dirs.source, name, &stat)? {
                Some(source) => self.copy_file((&source, &stat), dirs.copy, name, reusable)?,
                None => return self.remove(dirs.copy, name),
            },
        };
        if copy.nlink > 1 {
            self.claimed_inodes.insert(copy.ino);
        }
        if stat.nlink > 1 {
            let linked = LinkedCopy {
                parent: self.path.clone(),
                name: name.into(),
                stat: copy,
            };
            self.linked_copies.insert((stat.dev, stat.ino), linked);
        }
        Ok(())
    }

    /// Opens a regular file for reading, and any other file with `O_PATH`. Returns `None` if a running container has
    /// removed or replaced the file, or holds a lease on it.
    fn open_source(
        &self,
        dir: BorrowedFd<'_>,
        name: &OsStr,
        stat: &FileStatMetadata,
    ) -> io::Result<Option<File>> {
        let Some(file) = if_exists(at::open(dir, name, OFlag::O_PATH, 0))? else {
            return Ok(None);
        };
        let opened = at::fstat(file.as_fd())?;
        let result = if !opened.same_file(stat) || opened.kind() != stat.kind() {
            let text = "a process outside the sandbox replaced it during the freeze; try again";
            Err(io::Error::new(io::ErrorKind::WouldBlock, text))
        } else if stat.kind() == FileKind::File {
            let flags = libc::O_NOATIME | libc::O_NONBLOCK;
            OpenOptions::new()
                .read(true)
                .custom_flags(flags)
                .open(at::proc_fd_path(file.as_fd()))
        } else {
            Ok(file.into())
        };
        match result {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock && self.freeze.is_frozen.is_none() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Makes the entry `name` of `dir` equal to `source`, and returns its new metadata.
    fn copy_file(
        &mut self,
        (source, stat): (&File, &FileStatMetadata),
        dir: BorrowedFd<'_>,
        name: &OsStr,
        reusable: Option<FileStatMetadata>,
    ) -> io::Result<FileStatMetadata> {
        self.mirror.has_changes = true;
        let is_reliable = self.make_reliable(source.as_fd(), stat)?;
        if stat.kind() == FileKind::Symlink {
            let target = at::read_link(source.as_fd(), "".as_ref())?;
            if reusable.is_none() || at::read_link(dir, name)? != target {
                self.prepare_new_entry(dir, name)?;
                at::symlink(&target, dir, name)?;
            }
        } else if reusable.is_none() {
            self.prepare_new_entry(dir, name)?;
            at::mknod(dir, name, (stat.mode & libc::S_IFMT) | 0o600, stat.rdev)?;
        }
        let is_regular = stat.kind() == FileKind::File;
        let flags = if is_regular {
            OFlag::O_RDWR | OFlag::O_NOATIME
        } else {
            OFlag::O_PATH
        };
        let copy = File::from(at::open(dir, name, flags, 0)?);
        let reserve = &mut self.mirror.reserve;
        if is_regular {
            let old = at::fstat(copy.as_fd())?;
            // A new file may have the inode of a deleted one.
            let mut old_digests = self.mirror.digests.take(old.ino).filter(|_| old.size > 0);
            if old_digests.is_none() && (old.size == 0 || self.freeze.is_frozen.is_some()) {
                old_digests = Some(content::erase(&copy, old.size)?);
            }
            let mut update = ContentUpdate {
                source,
                copy: &copy,
                old_digests,
                hasher: &self.mirror.hasher,
                buffers: &mut self.buffers,
                reserve,
                check_cancelled: &mut || self.freeze.check(),
            };
            if let Some(digests) = update.run(stat.size, old.size)? {
                self.mirror.digests.insert(old.ino, digests, stat, is_reliable);
            }
        }
        let copy = attributes::update((source.as_fd(), stat), copy.as_fd(), (dir, name), reserve)?;
        if is_reliable {
            self.mirror.index.record(stat, &copy);
        }
        Ok(copy)
    }

    /// Makes `name` a hard link to the copy of `source`. Returns `false` if this pass has not copied that file yet.
    fn link_to_earlier_copy(
        &mut self,
        source: &FileStatMetadata,
        dir: BorrowedFd<'_>,
        name: &OsStr,
    ) -> io::Result<bool> {
        let key = (source.dev, source.ino);
        let Some(mut first) = self.linked_copies.remove(&key) else {
            return Ok(false);
        };
        if !if_exists(at::stat(dir, name))?.is_some_and(|copy| copy.same_file(&first.stat)) {
            // The whole path can be longer than `PATH_MAX`.
            let mut parent = at::open_dir(self.mirror.destination.as_fd(), DATA.as_ref())?;
            for component in &first.parent {
                parent = at::open_dir(parent.as_fd(), component)?;
            }
            self.prepare_new_entry(dir, name)?;
            at::hard_link(parent.as_fd(), &first.name, dir, name)?;
            // The new link has changed the ctime of the copy.
            let before = std::mem::replace(&mut first.stat, at::stat(dir, name)?);
            if self.mirror.index.confirm(source, Some(&before)) {
                self.mirror.index.record(source, &first.stat);
            }
        }
        self.linked_copies.insert(key, first);
        Ok(true)
    }

    /// A frozen pass records nothing in the index, because flushing a file would lengthen the pause.
    fn make_reliable(&mut self, file: BorrowedFd<'_>, stat: &FileStatMetadata) -> io::Result<bool> {
        Ok(self.freeze.is_frozen.is_none() && self.mirror.timestamps.make_reliable(file, stat)?)
    }

    fn prepare_new_entry(&mut self, dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
        self.remove(dir, name)?;
        self.mirror.reserve.allocate(NEW_ENTRY_BYTES)
    }

    fn remove(&mut self, dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
        self.mirror.has_changes = true;
        self.freeze.check()?;
        remove_at(dir, name)
    }
}

/// Returns `None` if the entry is missing, or is not a directory although one was requested.
fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)) => Ok(None),
        result => result.map(Some),
    }
}
