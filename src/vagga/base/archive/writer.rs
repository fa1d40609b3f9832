//! Writes archive entries to disk, confined to the destination directory. All archive formats use this
//! writer.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs::{FileTimes, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use sys::at::fstat;
use sys::fs::{FileKind, FileTimestamp};
use sys::mount::clone_tree;
use sys::path::ConfinedRootDir;

use super::content::{self, COPY_BUFFER_BYTES};
use super::whiteouts::is_whiteout;
use super::{ArchiveError, ArchiveUnpackOptions, ArchiveUnpackSummary, UnpackedFileOwnership};

/// Maximum number of top-level file names recorded in `ArchiveUnpackSummary::top_level_names`.
const MAX_TOP_LEVEL_NAMES: usize = 64;

/// The permissions, owner and modification time of an archive entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchiveEntryMetadata {
    /// Permission bits, including setuid, setgid and sticky.
    pub mode: u32,
    /// User ID and group ID.
    pub owner: (u32, u32),
    /// Modification time in seconds since the Unix epoch. With `None`, the file keeps the time at which it
    /// was written.
    pub mtime: Option<i64>,
}

/// An open directory into which archive entries are written.
struct OpenParentDir {
    path: PathBuf,
    root: ConfinedRootDir,
    /// Whether the directory has the setgid bit, so that new files inherit its group instead of the process's
    /// group.
    setgid: bool,
}

impl OpenParentDir {
    /// Sets the owner of an entry according to the `owners` policy. Skips `chown` for root-owned entries,
    /// because new files already belong to root unless the directory has the setgid bit.
    fn set_owner(
        &self,
        owners: UnpackedFileOwnership,
        (uid, gid): (u32, u32),
        chown: impl FnOnce(u32, u32) -> io::Result<()>,
    ) -> io::Result<()> {
        if owners == UnpackedFileOwnership::Root || (uid, gid) == (0, 0) && !self.setgid {
            return Ok(());
        }
        match chown(uid, gid) {
            Err(e) if owners == UnpackedFileOwnership::KeepWherePossible && is_unmapped(&e) => Ok(()),
            Err(e) if is_unmapped(&e) => Err(io::Error::other(format!(
                "owner {uid}:{gid} is not mapped in this container; the usual range ends at 65535, so use an image \
                 or archive with lower IDs, or extend your ranges in /etc/subuid and /etc/subgid and set the \
                 container's `uids` and `gids` in vagga.yaml (`vagga import` creates it from a Compose file)"
            ))),
            result => result,
        }
    }
}

/// Writes archive entries below a destination directory. Call `finish` after the last entry.
pub struct ArchiveEntryWriter<'a> {
    dest: ConfinedRootDir,
    options: &'a ArchiveUnpackOptions,
    /// The parent directory of the previously written archive entry. It stays open because archives usually
    /// list the files of a directory consecutively.
    cached_parent: Option<OpenParentDir>,
    /// Directories that this writer created.
    created_dirs: HashSet<PathBuf>,
    hard_links: Vec<(PathBuf, PathBuf)>,
    dir_times: Vec<(PathBuf, i64)>,
    top_level_names: HashSet<OsString>,
    summary: ArchiveUnpackSummary,
    buffer: Vec<u8>,
}

impl<'a> ArchiveEntryWriter<'a> {
    /// Creates a writer that unpacks into `path` inside `root`. Missing directories are created with mode
    /// 755.
    pub fn new(
        root: &ConfinedRootDir,
        path: &Path,
        options: &'a ArchiveUnpackOptions,
    ) -> Result<ArchiveEntryWriter<'a>, ArchiveError> {
        let open = || -> io::Result<ConfinedRootDir> {
            root.mkdir_all(path, 0o755)?;
            without_mounts(&root.subroot(path)?)
        };
        Ok(ArchiveEntryWriter {
            dest: open().map_err(|e| ArchiveError::io(path, &e))?,
            options,
            cached_parent: None,
            created_dirs: HashSet::new(),
            hard_links: Vec::new(),
            dir_times: Vec::new(),
            top_level_names: HashSet::new(),
            summary: ArchiveUnpackSummary::default(),
            buffer: vec![0; COPY_BUFFER_BYTES],
        })
    }

    /// Returns the path of the archive entry `name` relative to the destination, or `None` if the entry is
    /// skipped.
    ///
    /// Fails if `name` contains `..`.
    pub fn resolve_entry_path(&mut self, name: &Path) -> Result<Option<PathBuf>, ArchiveError> {
        let path = normalize(name)?;
        if self.options.package.is_some() {
            self.add_to_file_list(&path)?;
        }
        self.destination_path(path)
    }

    /// Appends `path` to the dpkg file list of the Debian package being unpacked. The list is line-based
    /// text, so the path must be UTF-8 without newlines.
    fn add_to_file_list(&mut self, path: &Path) -> Result<(), ArchiveError> {
        let line = match path.to_str() {
            Some("") => ".",
            Some(line) if !line.contains('\n') => line,
            _ => {
                return Err(ArchiveError::entry(
                    path,
                    &"the file name contains a newline or is not valid UTF-8, so dpkg's file list cannot \
                      record it; use another version of the package",
                ));
            }
        };
        let list = &mut self.summary.package_file_list;
        list.extend(["/", line, "\n"]);
        Ok(())
    }

    fn destination_path(&self, path: PathBuf) -> Result<Option<PathBuf>, ArchiveError> {
        if let Some(package) = &self.options.package {
            let conffile = package.conffiles.contains(&path);
            return Ok(Some(if conffile {
                // dpkg uses this name for the configuration files of a package that is not configured yet.
                path.with_added_extension("dpkg-new")
            } else {
                path
            }));
        }
        if self.options.is_layer && is_whiteout(&path) {
            return Ok(None);
        }
        if self.options.skip.iter().any(|skip| path.starts_with(skip)) {
            return Ok(None);
        }
        let Ok(path) = path.strip_prefix(normalize(&self.options.subdir)?) else {
            return Ok(None);
        };
        Ok(Some(path.to_owned()))
    }

    fn record_entry(&mut self, path: &Path) {
        self.summary.entries += 1;
        if self.options.is_layer
            && self
                .cached_parent
                .as_ref()
                .is_some_and(|p| p.path.starts_with(path))
        {
            // Drop the cached parent directory, because this entry may replace it or one of its ancestors.
            self.cached_parent = None;
        }
        if let Some(Component::Normal(first)) = path.components().next()
            && self.top_level_names.len() < MAX_TOP_LEVEL_NAMES
            && !self.top_level_names.contains(first)
        {
            self.top_level_names.insert(first.to_owned());
        }
    }

    /// Opens the parent directory of `path`, and returns it with the last component of `path`.
    fn open_parent<'p>(&mut self, path: &'p Path) -> io::Result<(&OpenParentDir, &'p OsStr)> {
        let name = path
            .file_name()
            .ok_or_else(|| io::Error::from(ErrorKind::InvalidInput))?;
        let dir = path.parent().unwrap_or(Path::new(""));
        if self
            .cached_parent
            .as_ref()
            .is_none_or(|cached| cached.path != dir)
        {
            self.cached_parent = None;
            let root = self.open_dir(dir)?;
            self.cached_parent = Some(OpenParentDir {
                path: dir.to_owned(),
                setgid: fstat(root.as_fd())?.mode & libc::S_ISGID != 0,
                root,
            });
        }
        match &self.cached_parent {
            Some(parent) => Ok((parent, name)),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn open_dir(&mut self, dir: &Path) -> io::Result<ConfinedRootDir> {
        if dir.as_os_str().is_empty() {
            return self.dest.try_clone();
        }
        match self.dest.subroot(dir) {
            Err(e) if e.kind() == ErrorKind::NotFound => {
                let missing = dir
                    .ancestors()
                    .take_while(|d| !d.as_os_str().is_empty() && !self.dest.exists(d));
                self.created_dirs.extend(missing.map(Path::to_owned));
                self.dest.mkdir_all(dir, 0o755)?;
                self.dest.subroot(dir)
            }
            result => result,
        }
    }

    /// Creates a directory. An existing directory, or a symlink to one, keeps its mode and owner. Any other
    /// file at `path` is replaced.
    pub fn write_dir(&mut self, path: &Path, meta: ArchiveEntryMetadata) -> Result<(), ArchiveError> {
        self.record_entry(path);
        if path.as_os_str().is_empty() {
            return self
                .apply_destination_metadata(meta)
                .map_err(|e| ArchiveError::io(path, &e));
        }
        self.try_write_dir(path, meta)
            .map_err(|e| ArchiveError::io(path, &e))
    }

    fn apply_destination_metadata(&mut self, meta: ArchiveEntryMetadata) -> io::Result<()> {
        if !self.options.apply_root_metadata {
            return Ok(());
        }
        let parent = OpenParentDir {
            path: PathBuf::new(),
            root: self.dest.try_clone()?,
            // `set_owner` skips the `chown` to root unless `setgid` is true. Force the `chown`, because the
            // destination directory already exists and may have any owner.
            setgid: true,
        };
        parent.set_owner(self.options.owners, meta.owner, |uid, gid| {
            self.dest.chown(".", uid, gid)
        })?;
        self.dest.chmod(".", meta.mode & 0o7777)?;
        self.dir_times
            .extend(meta.mtime.map(|mtime| (PathBuf::from("."), mtime)));
        Ok(())
    }

    fn try_write_dir(&mut self, path: &Path, meta: ArchiveEntryMetadata) -> io::Result<()> {
        let (owners, in_package) = (self.options.owners, self.options.package.is_some());
        let (parent, name) = self.open_parent(path)?;
        let fresh = match parent.root.mkdir(name, meta.mode & 0o777) {
            Err(e) if e.kind() == ErrorKind::AlreadyExists => self.ensure_existing_is_dir(path, meta)?,
            result => result.map(|()| true)?,
        };
        if !fresh && !self.created_dirs.contains(path) {
            return Ok(());
        }
        let (parent, name) = self.open_parent(path)?;
        parent.set_owner(owners, meta.owner, |uid, gid| parent.root.chown(name, uid, gid))?;
        parent.root.chmod(name, meta.mode & 0o7777)?;
        self.created_dirs.insert(path.to_owned());
        if let Some(mtime) = meta.mtime.filter(|_| !in_package) {
            self.dir_times.push((path.to_owned(), mtime));
        }
        Ok(())
    }

    /// Handles a directory entry whose `path` already exists. If the existing file is not a directory,
    /// replaces it with one. Returns whether the caller should apply the entry's mode and owner to the
    /// directory.
    fn ensure_existing_is_dir(&mut self, path: &Path, meta: ArchiveEntryMetadata) -> io::Result<bool> {
        let layer = self.options.is_layer;
        let (parent, name) = self.open_parent(path)?;
        let is_dir = match parent.root.lstat(name)?.kind() {
            // An OCI layer overrides the metadata of directories in lower layers.
            FileKind::Dir if layer => return Ok(true),
            FileKind::Dir => true,
            // Check whether the symlink points to a directory. Resolve it relative to the destination
            // directory and not to the symlink's parent, because its target may be outside that parent.
            FileKind::Symlink if !layer => self
                .dest
                .stat(path)
                .is_ok_and(|stat| stat.kind() == FileKind::Dir),
            _ => false,
        };
        if !is_dir {
            let (parent, name) = self.open_parent(path)?;
            parent.root.unlink(name)?;
            parent.root.mkdir(name, meta.mode & 0o777)?;
        }
        Ok(!is_dir)
    }

    /// Writes a regular file with the content of `data`. Replaces any existing file at `path` except a
    /// non-empty directory, which only an OCI layer may replace.
    pub fn write_file(
        &mut self,
        path: &Path,
        meta: ArchiveEntryMetadata,
        size: u64,
        data: &mut dyn Read,
    ) -> Result<(), ArchiveError> {
        self.record_entry(path);
        self.try_write_file(path, meta, size, data)
            .map_err(|e| ArchiveError::io(path, &e))
    }

    fn try_write_file(
        &mut self,
        path: &Path,
        meta: ArchiveEntryMetadata,
        size: u64,
        data: &mut dyn Read,
    ) -> io::Result<()> {
        let (owners, layer) = (self.options.owners, self.options.is_layer);
        let remaining_bytes = self.options.max_bytes.saturating_sub(self.summary.bytes);
        let mut buffer = std::mem::take(&mut self.buffer);
        let result: io::Result<u64> = (|| {
            let (parent, name) = self.open_parent(path)?;
            let root = &parent.root;
            let mut file = create_or_replace(root, name, layer, || root.create_new(name, 0o600))?;
            let written = content::copy(data, &mut file, size, &mut buffer, remaining_bytes)?;
            parent.set_owner(owners, meta.owner, |uid, gid| fchown(&file, Some(uid), Some(gid)))?;
            file.set_permissions(Permissions::from_mode(meta.mode & 0o7777))?;
            if let Some(time) = meta.mtime.map(system_time_from_unix) {
                file.set_times(FileTimes::new().set_accessed(time).set_modified(time))?;
            }
            Ok(written)
        })();
        self.buffer = buffer;
        self.summary.bytes += result?;
        Ok(())
    }

    /// Creates a symlink to `target`. This writer never follows the symlink outside the destination.
    pub fn symlink(
        &mut self,
        path: &Path,
        target: &Path,
        meta: ArchiveEntryMetadata,
    ) -> Result<(), ArchiveError> {
        self.record_entry(path);
        self.try_symlink(path, target, meta)
            .map_err(|e| ArchiveError::io(path, &e))
    }

    fn try_symlink(&mut self, path: &Path, target: &Path, meta: ArchiveEntryMetadata) -> io::Result<()> {
        let (owners, in_package) = (self.options.owners, self.options.package.is_some());
        let layer = self.options.is_layer;
        let (parent, name) = self.open_parent(path)?;
        let root = &parent.root;
        if in_package
            && root
                .lstat(name)
                .is_ok_and(|existing| existing.kind() == FileKind::Dir)
        {
            return Ok(());
        }
        create_or_replace(root, name, layer, || root.symlink(target, name))?;
        parent.set_owner(owners, meta.owner, |uid, gid| root.chown(name, uid, gid))?;
        match meta.mtime.map(|sec| FileTimestamp { sec, nsec: 0 }) {
            Some(time) => root.set_times(name, time, time),
            None => Ok(()),
        }
    }

    /// Sets an extended attribute on an entry that has already been written. Like other extractors, skips
    /// attributes that the filesystem does not support or that the process may not set.
    pub fn set_xattr(&mut self, path: &Path, name: &OsStr, value: &[u8]) -> Result<(), ArchiveError> {
        let mut set = || {
            if path.as_os_str().is_empty() {
                return if self.options.apply_root_metadata {
                    self.dest.set_xattr(".", name, value)
                } else {
                    Ok(())
                };
            }
            let (parent, last) = self.open_parent(path)?;
            parent.root.set_xattr(last, name, value)
        };
        match set() {
            Err(e) if !matches!(e.raw_os_error(), Some(libc::EPERM | libc::EOPNOTSUPP)) => {
                Err(ArchiveError::io(path, &e))
            }
            _ => Ok(()),
        }
    }

    /// Records a hard link to the archive entry `target`. The link is created by `finish`, when all other
    /// entries exist.
    pub fn hard_link(&mut self, path: &Path, target: &Path) -> Result<(), ArchiveError> {
        self.record_entry(path);
        match self.destination_path(normalize(target)?)? {
            Some(target) if !target.as_os_str().is_empty() => {
                self.hard_links.push((path.to_owned(), target));
                Ok(())
            }
            _ => Err(ArchiveError::entry(
                path,
                &format!(
                    "hard link to {target:?}, which is outside the unpacked part of the archive; if you set \
                     `subdir`, choose a directory that contains both the link and its target"
                ),
            )),
        }
    }

    /// Creates a named pipe.
    pub fn fifo(&mut self, path: &Path, meta: ArchiveEntryMetadata) -> Result<(), ArchiveError> {
        self.record_entry(path);
        self.reject_special_file_in_package(path)?;
        let (owners, layer) = (self.options.owners, self.options.is_layer);
        let mut create = || -> io::Result<()> {
            let (parent, name) = self.open_parent(path)?;
            let root = &parent.root;
            create_or_replace(root, name, layer, || {
                root.mknod(name, libc::S_IFIFO | (meta.mode & 0o777), 0)
            })?;
            parent.set_owner(owners, meta.owner, |uid, gid| root.chown(name, uid, gid))?;
            root.chmod(name, meta.mode & 0o7777)
        };
        create().map_err(|e| ArchiveError::io(path, &e))
    }

    /// Skips a device node and counts it in the summary.
    pub fn skip_device(&mut self, path: &Path) -> Result<(), ArchiveError> {
        self.reject_special_file_in_package(path)?;
        self.summary.devices += 1;
        Ok(())
    }

    fn reject_special_file_in_package(&self, path: &Path) -> Result<(), ArchiveError> {
        match self.options.package {
            Some(_) => Err(ArchiveError::entry(
                path,
                &"device nodes and named pipes in packages are not supported; use another release, or \
                  start from a registry image, for example `!FromImage ubuntu:24.04`",
            )),
            None => Ok(()),
        }
    }

    /// Finishes unpacking by creating the hard links and setting the modification times of directories.
    ///
    /// Fails if the `subdir` option names a directory that was not in the archive.
    pub fn finish(mut self) -> Result<ArchiveUnpackSummary, ArchiveError> {
        let subdir = &self.options.subdir;
        if self.summary.entries == 0 && !normalize(subdir)?.as_os_str().is_empty() {
            return Err(ArchiveError::new(format!(
                "directory {subdir:?} not found in the archive; check `subdir`"
            )));
        }
        for (path, target) in std::mem::take(&mut self.hard_links) {
            let dest = self.dest.try_clone()?;
            let layer = self.options.is_layer;
            let mut create_link = || -> io::Result<()> {
                if path == target {
                    return Ok(());
                }
                dest.lstat(&target)?;
                let (parent, name) = self.open_parent(&path)?;
                let removed = if layer {
                    parent.root.remove_all(name)
                } else {
                    parent.root.unlink(name)
                };
                match removed {
                    Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
                    _ => dest.hard_link(&target, &path),
                }
            };
            create_link().map_err(|e| {
                ArchiveError::entry(
                    &path,
                    &format!(
                        "cannot create a hard link to {target:?}: {e}; check with `tar -tvf` that the archive \
                         contains that file"
                    ),
                )
            })?;
        }
        for (path, mtime) in self.dir_times.iter().rev() {
            // Ignore errors, because a later entry may have replaced the directory.
            let time = FileTimestamp { sec: *mtime, nsec: 0 };
            let _ = self.dest.set_times(path, time, time);
        }
        let mut top: Vec<PathBuf> = self.top_level_names.into_iter().map(PathBuf::from).collect();
        top.sort();
        Ok(ArchiveUnpackSummary {
            top_level_names: top,
            ..self.summary
        })
    }
}

/// Removes `.` components and the leading `/` from `name`. Fails if `name` contains `..`.
pub fn normalize(name: &Path) -> Result<PathBuf, ArchiveError> {
    let mut path = PathBuf::new();
    for component in name.components() {
        match component {
            Component::Normal(part) => path.push(part),
            Component::CurDir | Component::RootDir => {}
            Component::ParentDir | Component::Prefix(_) => {
                return Err(ArchiveError::entry(
                    name,
                    &"refusing to unpack a path that points outside the archive; recreate the \
                         archive without `..` in its paths",
                ));
            }
        }
    }
    Ok(path)
}

/// Returns a view of `dir` that excludes the file systems mounted below it. Unpacking into this view
/// therefore cannot modify the user's project directory or a cache that is mounted in the container.
pub(super) fn without_mounts(dir: &ConfinedRootDir) -> io::Result<ConfinedRootDir> {
    match clone_tree(dir.as_fd()) {
        Ok(Some(fd)) => Ok(ConfinedRootDir::from_fd(fd, dir.path().to_owned())),
        // This process lacks permission to mount, so it cannot have mounted anything below `dir`.
        Ok(None) => dir.try_clone(),
        // Fall back to `dir` itself, including its submounts. Some of them were inherited from outside the
        // user namespace, and the kernel does not allow a bind mount that omits those.
        Err(e) if e.raw_os_error() == Some(libc::EINVAL) => dir.try_clone(),
        Err(e) => Err(e),
    }
}

/// Calls `create`. If `name` already exists, removes it and calls `create` again. A non-empty directory is
/// removed only if `recursive` is set.
fn create_or_replace<T>(
    parent: &ConfinedRootDir,
    name: &OsStr,
    recursive: bool,
    create: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    match create() {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => {
            if recursive {
                parent.remove_all(name)?;
            } else if parent.lstat(name)?.kind() == FileKind::Dir {
                parent.rmdir(name).map_err(|_| {
                    io::Error::other(
                        "a directory with that name already exists and is not empty, so the \
                         archive's file cannot replace it; remove it first or unpack elsewhere",
                    )
                })?;
            } else {
                parent.unlink(name)?;
            }
            create()
        }
        result => result,
    }
}

/// Returns whether chown(2) failed because the ID is not mapped in the user namespace or the process lacks
/// permission.
fn is_unmapped(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EPERM))
}

fn system_time_from_unix(seconds: i64) -> SystemTime {
    let offset = Duration::from_secs(seconds.unsigned_abs());
    let epoch = SystemTime::UNIX_EPOCH;
    if seconds < 0 {
        epoch.checked_sub(offset)
    } else {
        epoch.checked_add(offset)
    }
    .unwrap_or(epoch)
}
