//! Executes a `MountPlan`. The code runs in a child process with a new mount namespace, builds the planned
//! root file system and makes it `/`.

use std::fmt;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{setfsgid, setfsuid, setgroups};
use sys::fs::FileKind;
use sys::mount::{self, MountFlags};
use sys::path::ConfinedRootDir;

use super::plan::{BindMountSource, FileOwnerOverride, MountOperation, MountPlan, RootfsBaseFilesystem};
use prepare::SYSFS_FLAGS;
pub use prepare::{CGROUP_MOUNT_POINT, PreparedMountPlan};
pub use procfs::{replace_procfs, show_descriptors_as_pid1};
pub use snapshot::overlay_in_memory;

/// The directory on which the new root is mounted until it becomes `/`. `/dev` is used because every host has
/// it, and its contents are not needed once all mount sources are open.
const STAGING_DIR: &str = "/dev";

/// The error returned when an operation of a mount plan fails.
#[derive(Debug)]
pub struct MountOpError {
    /// The failed operation, in the format in which the plan is printed.
    pub operation: String,
    /// The path that caused the error: a host path for a mount source, otherwise a path in the new root.
    pub path: PathBuf,
    pub error: io::Error,
    /// A suggestion that helps the user fix the error.
    pub hint: Option<String>,
    /// True if the error occurred while mounting the base file system, which becomes the container's `/`.
    /// Nothing has been mounted yet, so the caller can retry with a different base file system.
    pub is_base_failure: bool,
}

impl fmt::Display for MountOpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MountOpError {
            operation,
            path,
            error,
            ..
        } = self;
        write!(
            f,
            "cannot mount {}: {error} (mount operation: {operation})",
            path.display()
        )
    }
}

impl std::error::Error for MountOpError {}

/// The host resource that a mount operation uses. All sources are opened before anything is mounted.
#[derive(Debug)]
enum MountSourceHandle {
    Nothing,
    /// A detached mount: a mount that is not attached to any mount point yet (see open_tree(2)).
    DetachedMount(OwnedFd),
    /// An opened host path. It is either the source of a bind mount, or the root file system from which a
    /// snapshot volume is copied.
    Path(OwnedFd),
}

type PathAndError = (PathBuf, io::Error);

impl MountPlan {
    /// Builds the root file system and pivots this process into it. The working directory becomes `/`.
    ///
    /// The process must be alone in a new mount namespace and hold `CAP_SYS_ADMIN` in its user namespace.
    /// Host mounts stop propagating into the namespace.
    ///
    /// File descriptors for host paths stay open (close-on-exec). A process that continues without `exec`
    /// should close unknown descriptors with [`sys::descriptors::close_all_but`].
    ///
    /// An error includes the operation, the path and the errno. After an error the process can only exit,
    /// unless `MountOpError::is_base_failure` is set.
    pub fn enter(&self) -> Result<(), MountOpError> {
        let mask = umask(Mode::empty());
        let result = self.build_root();
        umask(mask);
        result
    }

    fn build_root(&self) -> Result<(), MountOpError> {
        mount::make_private().map_err(|e| self.base_error((STAGING_DIR.into(), e)))?;
        let mut inputs = Vec::with_capacity(self.ops.len());
        for op in &self.ops {
            inputs.push(open_input(op).map_err(|e| op_error(op, e))?);
        }
        let root = attach_base(&self.base).map_err(|e| self.base_error(e))?;
        let mut builder = RootfsBuilder {
            root,
            cached_parent: None,
            strict: false,
            mount_point_owner: None,
            null_mount: None,
            first_masked_dir: None,
        };
        for (n, input) in inputs.iter().enumerate() {
            self.run_op(&mut builder, n, input)?;
        }
        // Do not close the descriptors of the mount sources one by one, because there are many. `exec` or the
        // caller closes them all at once.
        std::mem::forget(inputs);
        mount::pivot_root(builder.root.as_fd()).map_err(|e| MountOpError {
            is_base_failure: false,
            ..self.base_error(("/".into(), e))
        })
    }

    /// Executes the operation at index `n` and adds a hint to any error.
    fn run_op(
        &self,
        builder: &mut RootfsBuilder,
        n: usize,
        input: &MountSourceHandle,
    ) -> Result<(), MountOpError> {
        let (previous_ops, rest) = self.ops.split_at(n.min(self.ops.len()));
        let Some(op) = rest.first() else {
            return Ok(());
        };
        builder.run(op, input).map_err(|failed| MountOpError {
            hint: hint::for_error(previous_ops, op, &failed.1),
            ..op_error(op, failed)
        })
    }

    fn base_error(&self, (path, error): PathAndError) -> MountOpError {
        MountOpError {
            operation: self.base.to_string(),
            path,
            error,
            hint: None,
            is_base_failure: true,
        }
    }
}

fn op_error(op: &MountOperation, (path, error): PathAndError) -> MountOpError {
    MountOpError {
        operation: op.to_string(),
        path,
        error,
        hint: None,
        is_base_failure: false,
    }
}

/// Returns a closure for `map_err` that pairs an I/O error with `path`.
fn with_path(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> PathAndError {
    |error| (path.into(), error)
}

/// Opens a host path with `O_PATH`, following symlinks.
fn open_host(path: &Path) -> Result<OwnedFd, PathAndError> {
    nix::fcntl::open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
        .map_err(|e| (path.into(), e.into()))
}

/// Opens a mount source on the host with `O_PATH`. An error includes the path of the source.
fn open_source(source: &BindMountSource) -> Result<OwnedFd, PathAndError> {
    match source {
        BindMountSource::Host(path) => open_host(path),
        // The source is `dir` itself, which is a trusted path.
        BindMountSource::Beneath { dir, path } if path.as_os_str().is_empty() => {
            let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
            nix::fcntl::open(dir, flags, Mode::empty()).map_err(|e| (dir.clone(), e.into()))
        }
        BindMountSource::Beneath { dir, path } => ConfinedRootDir::open(dir)
            .and_then(|root| root.open_with(path, OFlag::O_PATH, 0))
            .map_err(with_path(dir.join(path.strip_prefix("/").unwrap_or(path)))),
        // The source is a path inside the new root file system. That root does not exist yet, so it cannot
        // provide its own base mount.
        BindMountSource::Root(path) => Err((path.clone(), io::ErrorKind::InvalidInput.into())),
        // A detached mount has no path that could be opened.
        BindMountSource::Detached(_) => Err(("/".into(), io::ErrorKind::InvalidInput.into())),
    }
}

fn open_input(op: &MountOperation) -> Result<MountSourceHandle, PathAndError> {
    Ok(match op {
        MountOperation::Bind {
            source: BindMountSource::Root(_),
            ..
        } => MountSourceHandle::Nothing,
        MountOperation::Bind {
            source: source @ BindMountSource::Host(path),
            write,
            ..
        } if contains_staging_dir(path) => {
            let fd = open_source(source)?;
            match mount::detached_private_bind(fd.as_fd(), access_flags(*write)) {
                Ok(tree) => MountSourceHandle::DetachedMount(tree),
                // Detached mounts require Linux 5.12. On older kernels, fall back to a plain bind mount if
                // the source is the host's `/`. That bind mount still provides all host files except for
                // those in `/dev`.
                Err(_) if path == Path::new("/") => MountSourceHandle::Path(fd),
                Err(e) => return Err((path.clone(), e)),
            }
        }
        MountOperation::Bind { source, .. } | MountOperation::Volume { source, .. } => {
            MountSourceHandle::Path(open_source(source)?)
        }
        MountOperation::Snapshot {
            from: Some(source), ..
        } => MountSourceHandle::Path(open_source(source)?),
        MountOperation::Device {
            path,
            source,
            optional,
        } => match open_device(source.as_ref().unwrap_or(path)) {
            Err((_, e)) if *optional && e.kind() == io::ErrorKind::NotFound => MountSourceHandle::Nothing,
            result => result?,
        },
        _ => MountSourceHandle::Nothing,
    })
}

/// Returns whether the host path `path` contains `STAGING_DIR`, where the new root is mounted temporarily. A
/// recursive bind mount of such a path would include the new root, so its mount tree must be cloned before
/// the new root is mounted.
fn contains_staging_dir(path: &Path) -> bool {
    Path::new(STAGING_DIR).starts_with(path)
}

fn open_device(path: &Path) -> Result<MountSourceHandle, PathAndError> {
    match mount::detached_device(path).map_err(with_path(path))? {
        Some(tree) => Ok(MountSourceHandle::DetachedMount(tree)),
        None => open_host(path).map(MountSourceHandle::Path),
    }
}

/// Mounts the file system that will become the container's `/` at the temporary location `STAGING_DIR`, and
/// opens it.
fn attach_base(base: &RootfsBaseFilesystem) -> Result<ConfinedRootDir, PathAndError> {
    let host = ConfinedRootDir::open("/").map_err(with_path("/"))?;
    match base {
        RootfsBaseFilesystem::Bind { source, write } => {
            let source = open_source(source)?;
            mount::bind(source.as_fd(), &host, STAGING_DIR, true, access_flags(*write))
                .map_err(with_path("/"))?;
        }
        RootfsBaseFilesystem::Overlay { lower, upper, work } => {
            let (lower, upper, work) = (open_source(lower)?, open_source(upper)?, open_source(work)?);
            mount::overlay(
                &host,
                STAGING_DIR,
                &[lower.as_fd()],
                upper.as_fd(),
                work.as_fd(),
                true,
            )
            .map_err(with_path("/"))?;
        }
        RootfsBaseFilesystem::Tmpfs => {
            mount::tmpfs(&host, STAGING_DIR, None, 0o755, None, None).map_err(with_path("/"))?;
        }
    }
    ConfinedRootDir::open(STAGING_DIR).map_err(with_path("/"))
}

fn access_flags(write: bool) -> MountFlags {
    if write {
        MountFlags::empty()
    } else {
        MountFlags::READ_ONLY
    }
}

/// Builds a root file system by executing mount operations one by one.
struct RootfsBuilder {
    root: ConfinedRootDir,
    /// The parent directory of the previous operation's target. It stays open because consecutive operations
    /// often have the same parent directory, such as `/dev`.
    cached_parent: Option<(PathBuf, ConfinedRootDir)>,
    /// True if the container image is untrusted. Mount points are then validated, and there is no fallback to
    /// the host's procfs. See `PreparedMountPlan`.
    strict: bool,
    /// The user and group that create missing mount points, if not those of this process.
    mount_point_owner: Option<(u32, u32)>,
    /// A mount of `/dev/null`, which is mounted over files to hide them. The flag is true once this mount has
    /// been attached to a mount point.
    null_mount: Option<(OwnedFd, bool)>,
    /// The first directory that was hidden by mounting an empty tmpfs over it. The same tmpfs is reused to
    /// hide other directories.
    first_masked_dir: Option<PathBuf>,
}

impl RootfsBuilder {
    fn run(&mut self, op: &MountOperation, input: &MountSourceHandle) -> Result<(), PathAndError> {
        match op {
            MountOperation::Bind { .. }
            | MountOperation::Volume { .. }
            | MountOperation::Sysfs { .. }
            | MountOperation::Tmpfs { .. }
            | MountOperation::Proc { .. }
            | MountOperation::Devpts { .. }
            | MountOperation::Empty { .. }
            | MountOperation::Snapshot { .. } => {
                self.cached_parent = None;
                let is_not_found = |e: &io::Error| e.kind() == io::ErrorKind::NotFound;
                let result = match self.mount(op, input) {
                    Err(e) if is_not_found(&e) => match self.create_mount_point(op, input) {
                        Ok(()) => self.mount(op, input),
                        // The mount point is missing and cannot be created on a read-only file system. Report
                        // the original "not found" error.
                        Err(other) if is_read_only(&other) => Err(e),
                        Err(other) => Err(other),
                    },
                    result => result,
                };
                result.map_err(with_path(op.target()))
            }
            MountOperation::Mask { target } => self.mask(target).map_err(with_path(target)),
            MountOperation::Dir { path, mode, owner } => {
                self.create_dir(path, *mode, *owner).map_err(with_path(path))
            }
            MountOperation::File { path, mode, content } => {
                self.create_file(path, *mode, content).map_err(with_path(path))
            }
            MountOperation::Symlink { path, to } => self
                .open_parent(path)
                .and_then(|(dir, name)| dir.symlink(to, name))
                .map_err(with_path(path)),
            MountOperation::Device { path, .. } => self.mount_device(path, input).map_err(with_path(path)),
        }
    }

    fn mount(&mut self, op: &MountOperation, input: &MountSourceHandle) -> io::Result<()> {
        let root = &self.root;
        if self.strict {
            self.validate_target(op)?;
        }
        match op {
            MountOperation::Volume {
                source,
                target,
                flags,
            } => match input {
                MountSourceHandle::Path(fd) => mount::bind(fd.as_fd(), root, target, true, *flags),
                _ => self.attach(input, target, matches!(source, BindMountSource::Detached(_))),
            },
            MountOperation::Sysfs { target, .. } => match input {
                MountSourceHandle::DetachedMount(_) => self.attach(input, target, false),
                _ => mount::filesystem("sysfs", root, target, SYSFS_FLAGS, "".as_ref()),
            },
            MountOperation::Bind {
                source,
                target,
                write,
            } => {
                let inside;
                let (fd, recursive) = match (source, input) {
                    (BindMountSource::Root(path), _) => {
                        inside = root.open_with(path, OFlag::O_PATH, 0)?;
                        (&inside, false)
                    }
                    (_, MountSourceHandle::Path(fd)) => (fd, true),
                    (_, MountSourceHandle::DetachedMount(tree)) => {
                        let mount_point = root.open_with(target, OFlag::O_PATH, 0)?;
                        return mount::attach(tree.as_fd(), mount_point.as_fd());
                    }
                    _ => return Err(io::ErrorKind::InvalidInput.into()),
                };
                mount::bind(fd.as_fd(), root, target, recursive, access_flags(*write))
            }
            MountOperation::Tmpfs {
                target,
                size,
                mode,
                owner,
            } => {
                let mount_point;
                let (at, target) = if self.strict {
                    mount_point =
                        ConfinedRootDir::from_fd(self.open_checked_mount_point(target)?, target.clone());
                    (&mount_point, Path::new("."))
                } else {
                    (root, target.as_path())
                };
                mount::tmpfs(at, target, *size, *mode, owner.uid, owner.gid)
            }
            MountOperation::Proc { target, guard } => self.mount_proc(target, *guard),
            MountOperation::Devpts { target, tty } => self.mount_devpts(target, *tty),
            MountOperation::Empty { target, mode } => {
                let flags =
                    MountFlags::READ_ONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
                let options = format!("mode={mode:03o},size=4096");
                mount::filesystem("tmpfs", root, target, flags, options.as_ref())
            }
            MountOperation::Snapshot {
                target, size, owner, ..
            } => snapshot::mount(&self.root, target, input, *size, *owner),
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Creates the missing mount point for `op`: an empty file if the source is a file, otherwise a
    /// directory. If the target of a file mount is a symlink (such as `/etc/resolv.conf` pointing into
    /// `/run`), the file is created at the symlink's destination.
    fn create_mount_point(&self, op: &MountOperation, input: &MountSourceHandle) -> io::Result<()> {
        let target = op.target();
        let kind = match (op, input) {
            (
                MountOperation::Bind {
                    source: BindMountSource::Root(path),
                    ..
                },
                _,
            ) => self.root.stat(path)?.kind(),
            (MountOperation::Bind { .. }, MountSourceHandle::Path(source))
            | (MountOperation::Volume { .. }, MountSourceHandle::DetachedMount(source)) => {
                sys::at::fstat(source.as_fd())?.kind()
            }
            _ => FileKind::Dir,
        };
        self.create_missing(target, kind)
    }

    /// Creates the empty directory or file `path` with its parents. Dangling symlinks are followed.
    fn create_missing(&self, path: &Path, kind: FileKind) -> io::Result<()> {
        if let Some((uid, gid)) = self.mount_point_owner {
            // The process still has the IDs of the host's root user. Those must not own files in a volume, and
            // cannot own files in the container's tmpfs mounts.
            setgroups(&[])?;
            setfsgid(gid.into());
            setfsuid(uid.into());
        }
        let path = self.root.resolve_symlinks(path)?;
        if kind == FileKind::Dir {
            return self.root.mkdir_all(path, 0o755);
        }
        self.root.mkdir_all(path.parent().unwrap_or(&path), 0o755)?;
        match self.root.create_new(path, 0o644) {
            // Another container that shares the volume has just created the file.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result.map(drop),
        }
    }

    fn mount_proc(&mut self, target: &Path, guard: bool) -> io::Result<()> {
        match mount::proc(&self.root, target) {
            // The kernel refuses to mount a new procfs if this process already runs in a container that hides
            // parts of `/proc`, because the new mount would expose them. Fall back to the existing procfs,
            // which works but also shows processes outside the new container.
            Err(e) if e.raw_os_error() == Some(libc::EPERM) && !self.strict => {
                log::info!("mounting a new procfs is not permitted; using the host's /proc");
                let outer = open_host(Path::new("/proc")).map_err(|(_, e)| e)?;
                mount::bind(outer.as_fd(), &self.root, target, true, MountFlags::empty())?;
            }
            result => result?,
        }
        if !guard {
            return Ok(());
        }
        let proc = self.root.subroot(target)?;
        procfs::guard(&proc)?;
        // The following operations mask paths in `/proc`, so keep the directory open for them.
        self.cached_parent = Some((target.to_path_buf(), proc));
        Ok(())
    }

    /// Mounts a new devpts instance. If `tty` is set, terminals belong to the `tty` group (GID 5 on all
    /// distributions), provided that the group exists in the container.
    fn mount_devpts(&self, target: &Path, tty: bool) -> io::Result<()> {
        match mount::devpts(&self.root, target, tty.then_some(5)) {
            Err(e) if tty && e.raw_os_error() == Some(libc::EINVAL) => {
                mount::devpts(&self.root, target, None)
            }
            result => result,
        }
    }

    fn create_dir(&mut self, path: &Path, mode: u32, owner: FileOwnerOverride) -> io::Result<()> {
        let (dir, name) = self.open_parent(path)?;
        match dir.mkdir(name, mode) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => dir.chmod(name, mode)?,
            result => result?,
        }
        if owner != FileOwnerOverride::default() {
            let stat = dir.lstat(name)?;
            dir.chown(name, owner.uid.unwrap_or(stat.uid), owner.gid.unwrap_or(stat.gid))?;
        }
        // mkdir(2) ignores the setuid and setgid bits.
        if mode & 0o6000 != 0 || owner != FileOwnerOverride::default() {
            dir.chmod(name, mode)?;
        }
        Ok(())
    }

    fn create_file(&mut self, path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
        let (dir, name) = self.open_parent(path)?;
        let mut file = match dir.create_new(name, mode) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                dir.unlink(name)?;
                dir.create_new(name, mode)?
            }
            result => result?,
        };
        file.write_all(content)
    }

    fn mount_device(&mut self, path: &Path, input: &MountSourceHandle) -> io::Result<()> {
        match input {
            MountSourceHandle::Nothing => Ok(()),
            MountSourceHandle::DetachedMount(tree) => {
                let (dir, name) = self.open_parent(path)?;
                dir.mknod(name, libc::S_IFREG | 0o666, 0)?;
                mount::attach_at(tree.as_fd(), dir, name)
            }
            MountSourceHandle::Path(source) => {
                let (dir, name) = self.open_parent(path)?;
                let target = dir.create_new(name, 0o666)?;
                mount::bind_device(source.as_fd(), dir, name, target.as_fd())
            }
        }
    }

    /// Opens the parent directory of `path`, and returns it together with the file name of `path`. The caller
    /// must ensure that the parent directory is not a symlink that a container image supplied.
    fn open_parent<'a>(&'a mut self, path: &'a Path) -> io::Result<(&'a ConfinedRootDir, &'a Path)> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let cached_parent = match self.cached_parent.take() {
            Some((dir, root)) if dir == parent => (dir, root),
            _ => (parent.to_path_buf(), self.root.subroot(parent)?),
        };
        let (_, dir) = self.cached_parent.insert(cached_parent);
        Ok((dir, Path::new(name)))
    }
}

fn is_read_only(e: &io::Error) -> bool {
    e.kind() == io::ErrorKind::ReadOnlyFilesystem
}

mod hint;
mod prepare;
mod procfs;
mod snapshot;
#[cfg(test)]
mod tests;
