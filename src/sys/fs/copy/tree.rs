//! Traverses a directory tree to copy it. The traversal keeps one stack of open directories for the source
//! and one for the destination.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;

use super::entry::NonDirectoryFileCopier;
use super::{CopyFilterCallback, CopyFilterDecision, DirTreeCopyOptions, DirTreeCopyStats, attributes};
use crate::at;
use crate::fs::dir_stack::DirTraversalStack;
use crate::fs::{FileKind, FileStatMetadata, with_path_context};
use crate::path::{ConfinedRootDir, ParentDirAndName};

/// The state of one directory tree copy.
pub struct DirTreeCopier<'a> {
    to: &'a ConfinedRootDir,
    target: &'a Path,
    entry_copier: NonDirectoryFileCopier<'a>,
    /// Path of the current entry, relative to the source root.
    path: PathBuf,
    /// The source directories from the root down to the current directory.
    source: DirTraversalStack,
    /// The destination directories that mirror the current source path, as far as they have been created or
    /// opened.
    destination: DirTraversalStack,
    levels: Vec<DirCopyStackFrame>,
    /// Device and inode of the destination root. If the traversal finds this directory in the source, the
    /// tree is being copied into itself.
    destination_id: Option<(u64, u64)>,
}

/// A source directory that is being copied.
struct DirCopyStackFrame {
    name: OsString,
    stat: FileStatMetadata,
    /// Entries that remain to be copied, in reverse order.
    pending: Vec<OsString>,
    /// Whether to apply the source's attributes to the destination directory once its contents are copied.
    apply_attributes: bool,
}

impl<'a> DirTreeCopier<'a> {
    pub fn new(
        to: &'a ConfinedRootDir,
        target: &'a Path,
        options: &'a DirTreeCopyOptions,
    ) -> DirTreeCopier<'a> {
        DirTreeCopier {
            to,
            target,
            entry_copier: NonDirectoryFileCopier::new(to, target, options),
            path: PathBuf::new(),
            source: DirTraversalStack::default(),
            destination: DirTraversalStack::default(),
            levels: Vec::new(),
            destination_id: None,
        }
    }

    pub fn run(
        mut self,
        from: &ConfinedRootDir,
        source: &Path,
        select: CopyFilterCallback<'_>,
    ) -> io::Result<DirTreeCopyStats> {
        let source_entry = from.resolve_parent(source)?;
        let stat = at::stat(source_entry.dir(), source_entry.name)?;
        let target = self.to.resolve_parent(self.target)?;
        if stat.kind() != FileKind::Dir {
            self.entry_copier.copy_entry(
                (source_entry.dir(), source_entry.name),
                (target.dir(), target.name),
                &stat,
                Path::new(""),
            )?;
            return Ok(self.entry_copier.stats);
        }
        let fd = at::open_dir(source_entry.dir(), source_entry.name)?;
        self.enter(fd, source_entry.name, stat)?;
        self.create_directories(&target)?;
        while let Some(level) = self.levels.last_mut() {
            match level.pending.pop() {
                Some(name) => {
                    self.path.push(&name);
                    if !self.visit(&name, &target, select)? {
                        self.path.pop();
                    }
                }
                None => self.leave(&target)?,
            }
        }
        Ok(self.entry_copier.stats)
    }

    /// Processes one entry of the current directory. Returns `true` if the entry is a directory that was
    /// entered.
    fn visit(
        &mut self,
        name: &OsStr,
        target: &ParentDirAndName<'_>,
        select: &mut CopyFilterFn<'_>,
    ) -> io::Result<bool> {
        let stat = match at::stat(self.source.current()?, name) {
            // The entry was removed after the directory was listed.
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
            stat => stat.map_err(|e| with_path_context(e, "read", &self.path))?,
        };
        let decision = select(&self.path, &stat)?;
        if stat.kind() == FileKind::Dir {
            return self.visit_directory(name, stat, decision, target);
        }
        if decision.select {
            self.create_directories(target)?;
            let from = (self.source.current()?, name);
            let to = (self.destination.current()?, name);
            let result = self.entry_copier.copy_entry(from, to, &stat, &self.path);
            result.map_err(|e| with_path_context(e, "copy", &self.path))?;
        }
        Ok(false)
    }

    fn visit_directory(
        &mut self,
        name: &OsStr,
        stat: FileStatMetadata,
        decision: CopyFilterDecision,
        target: &ParentDirAndName<'_>,
    ) -> io::Result<bool> {
        if !decision.select && !decision.descend {
            return Ok(false);
        }
        let fd = at::open_dir(self.source.current()?, name)
            .map_err(|e| with_path_context(e, "open", &self.path))?;
        self.enter(fd, name, stat)?;
        if decision.select {
            self.create_directories(target)?;
        }
        if let (false, Some(level)) = (decision.descend, self.levels.last_mut()) {
            level.pending.clear();
        }
        Ok(true)
    }

    fn enter(&mut self, fd: OwnedFd, name: &OsStr, stat: FileStatMetadata) -> io::Result<()> {
        if self.destination_id == Some((stat.dev, stat.ino)) {
            return Err(copy_into_itself_error());
        }
        let entries = at::list(fd.as_fd()).map_err(|e| with_path_context(e, "list", &self.path))?;
        let mut pending: Vec<OsString> = entries.into_iter().map(|entry| entry.name).collect();
        pending.sort_unstable_by(|a, b| b.cmp(a));
        self.source.enter(fd)?;
        self.levels.push(DirCopyStackFrame {
            name: name.to_os_string(),
            stat,
            pending,
            apply_attributes: false,
        });
        Ok(())
    }

    /// Creates or opens the missing destination directories down to the current source directory.
    fn create_directories(&mut self, target: &ParentDirAndName<'_>) -> io::Result<()> {
        while let Some(level) = self.levels.get_mut(self.destination.depth()) {
            let is_top_level = self.destination.depth() == 0;
            let (dir, name) = if is_top_level {
                (target.dir(), target.name)
            } else {
                (self.destination.current()?, level.name.as_os_str())
            };
            let outcome = create_directory(dir, name)
                .map_err(|e| with_path_context(e, "create directory", &self.path))?;
            match outcome {
                CreateDirOutcome::New(fd) => {
                    level.apply_attributes = true;
                    self.entry_copier.stats.directories += 1;
                    self.destination.enter(fd)?;
                }
                CreateDirOutcome::Existing(fd) => {
                    level.apply_attributes = self.entry_copier.options.overwrite_dir_attributes;
                    self.destination.enter(fd)?;
                }
                CreateDirOutcome::Symlink => {
                    let fd = self.open_symlinked_directory(self.destination.depth())?;
                    self.destination.enter_via_symlink(fd)?;
                }
            }
            if is_top_level {
                let stat = at::fstat(self.destination.current()?)?;
                self.destination_id = Some((stat.dev, stat.ino));
                if self.levels.iter().any(|level| level.stat.same_file(&stat)) {
                    return Err(copy_into_itself_error());
                }
            }
        }
        Ok(())
    }

    /// Opens a destination directory whose path is a symlink. `depth` is the directory's nesting level in the
    /// copied tree. The symlink is resolved inside the destination root.
    fn open_symlinked_directory(&self, depth: usize) -> io::Result<OwnedFd> {
        let components = self.path.components().take(depth);
        let path = self.target.join(components.collect::<PathBuf>());
        let fd = self.to.open_dir(&path);
        fd.map_err(|e| with_path_context(e, "open the target directory of the symbolic link", &path))
    }

    fn leave(&mut self, target: &ParentDirAndName<'_>) -> io::Result<()> {
        let Some(level) = self.levels.pop() else {
            return Ok(());
        };
        let has_destination = self.destination.depth() > self.levels.len();
        let xattrs = if has_destination && level.apply_attributes {
            attributes::read_xattrs(self.source.current()?, self.entry_copier.options)?
        } else {
            Vec::new()
        };
        self.source.leave()?;
        if has_destination {
            self.destination.leave()?;
        }
        if has_destination && level.apply_attributes {
            let (dir, name): (BorrowedFd<'_>, _) = if self.levels.is_empty() {
                (target.dir(), target.name)
            } else {
                (self.destination.current()?, level.name.as_os_str())
            };
            let NonDirectoryFileCopier { options, stats, .. } = &mut self.entry_copier;
            attributes::apply(dir, name, &level.stat, &xattrs, options, stats)
                .map_err(|e| with_path_context(e, "set attributes of", &self.path))?;
        }
        self.path.pop();
        Ok(())
    }
}

type CopyFilterFn<'a> = dyn FnMut(&Path, &FileStatMetadata) -> io::Result<CopyFilterDecision> + 'a;

/// The outcome of creating a destination directory, which may already exist or be a symlink.
enum CreateDirOutcome {
    New(OwnedFd),
    Existing(OwnedFd),
    Symlink,
}

fn create_directory(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<CreateDirOutcome> {
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY;
    match at::mkdir(dir, name, 0o700) {
        Ok(()) => return Ok(CreateDirOutcome::New(at::open(dir, name, flags, 0)?)),
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
        Err(e) => return Err(e),
    }
    match at::open(dir, name, flags, 0) {
        Ok(fd) => Ok(CreateDirOutcome::Existing(fd)),
        Err(e) => match at::stat(dir, name)?.kind() {
            FileKind::Symlink => Ok(CreateDirOutcome::Symlink),
            _ => Err(e),
        },
    }
}

fn copy_into_itself_error() -> io::Error {
    let inner = io::Error::from(Errno::ELOOP);
    io::Error::new(
        inner.kind(),
        "cannot copy a directory into itself; choose a destination outside the source directory",
    )
}
