//! Executes a `MountPlan`. The code runs in a child process with a new mount namespace, builds the planned
//! root file system and makes it `/`.

use std::fmt;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::sys::stat::{umask, Mode};

use super::plan::{Base, Op, Owner, Plan, Source};
use crate::sys::fs::Kind;
use crate::sys::mount::{self, Flags};
use crate::sys::path::Root;
use prepare::SYSFS_FLAGS;
pub use prepare::{Prepared, CGROUPS};
pub use snapshot::in_memory;

/// Temporary mount point of the new root until it becomes `/`. Every host has `/dev`, and nothing below it is
/// needed once all sources are open.
const STAGE: &str = "/dev";
/// Entries of `/proc` through which the host's root user could modify the host, even without capabilities.
const GUARDED: [&str; 5] = ["sys", "sysrq-trigger", "irq", "bus", "fs"];

/// The error returned when an operation of a mount plan fails.
#[derive(Debug)]
pub struct OpError {
    /// The failed operation, in the format in which the plan is printed.
    pub operation: String,
    /// The path that caused the error: a host path for a mount source, otherwise a path in the new root.
    pub path: PathBuf,
    pub error: io::Error,
    /// A suggestion that helps the user fix the error.
    pub hint: Option<String>,
    /// True if the base file system failed. Nothing has been mounted yet, so the caller can try another base.
    pub is_base: bool,
}

impl fmt::Display for OpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OpError {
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

impl std::error::Error for OpError {}

/// The host resource that a mount operation uses. All sources are opened before anything is mounted.
#[derive(Debug)]
enum Input {
    Nothing,
    /// A detached mount.
    Tree(OwnedFd),
    /// A path to bind-mount, or the root directory from which a snapshot is copied.
    Path(OwnedFd),
}

type Failed = (PathBuf, io::Error);

impl Plan {
    /// Builds the root file system and pivots this process into it. The working directory becomes `/`.
    ///
    /// The process must be alone in a new mount namespace and hold `CAP_SYS_ADMIN` in its user namespace.
    /// Host mounts stop propagating into the namespace.
    ///
    /// File descriptors for host paths stay open (close-on-exec). A process that continues without `exec`
    /// should close unknown descriptors with [`crate::sys::descriptors::close_all_but`].
    ///
    /// An error includes the operation, the path and the errno. After an error the process can only exit,
    /// unless `MountOpError::is_base_failure` is set.
    pub fn enter(&self) -> Result<(), OpError> {
        let mask = umask(Mode::empty());
        let result = self.build();
        umask(mask);
        result
    }

    fn build(&self) -> Result<(), OpError> {
        mount::make_private().map_err(|e| self.base_error((STAGE.into(), e)))?;
        let mut inputs = Vec::with_capacity(self.ops.len());
        for op in &self.ops {
            inputs.push(open_input(op).map_err(|e| op_error(op, e))?);
        }
        let root = attach_base(&self.base).map_err(|e| self.base_error(e))?;
        let mut builder = Builder {
            root,
            near: None,
            strict: false,
            null: None,
            hidden: None,
        };
        for (n, input) in inputs.iter().enumerate() {
            self.run(&mut builder, n, input)?;
        }
        // There are many descriptors, so leave them to be closed all at once by `exec` or by the caller.
        std::mem::forget(inputs);
        mount::pivot_root(builder.root.as_fd()).map_err(|e| OpError {
            is_base: false,
            ..self.base_error(("/".into(), e))
        })
    }

    /// Executes the operation at index `n` and adds a hint to any error.
    fn run(&self, builder: &mut Builder, n: usize, input: &Input) -> Result<(), OpError> {
        let (before, rest) = self.ops.split_at(n.min(self.ops.len()));
        let Some(op) = rest.first() else {
            return Ok(());
        };
        builder.run(op, input).map_err(|failed| OpError {
            hint: hint::of(before, op, &failed.1),
            ..op_error(op, failed)
        })
    }

    fn base_error(&self, (path, error): Failed) -> OpError {
        OpError {
            operation: self.base.to_string(),
            path,
            error,
            hint: None,
            is_base: true,
        }
    }
}

fn op_error(op: &Op, (path, error): Failed) -> OpError {
    OpError {
        operation: op.to_string(),
        path,
        error,
        hint: None,
        is_base: false,
    }
}

/// Returns a closure for `map_err` that pairs an I/O error with `path`.
fn at(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Failed {
    |error| (path.into(), error)
}

/// Opens a host path with `O_PATH`, following symlinks.
fn open_host(path: &Path) -> Result<OwnedFd, Failed> {
    nix::fcntl::open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
        .map_err(|e| (path.into(), e.into()))
}

/// Opens a mount source on the host with `O_PATH`. An error includes the path of the source.
fn open_source(source: &Source) -> Result<OwnedFd, Failed> {
    match source {
        Source::Host(path) => open_host(path),
        // The source is `dir` itself, which is a trusted path.
        Source::Beneath { dir, path } if path.as_os_str().is_empty() => {
            let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
            nix::fcntl::open(dir, flags, Mode::empty()).map_err(|e| (dir.clone(), e.into()))
        }
        Source::Beneath { dir, path } => Root::open(dir)
            .and_then(|root| root.open_with(path, OFlag::O_PATH, 0))
            .map_err(at(dir.join(path.strip_prefix("/").unwrap_or(path)))),
        // A path inside the new root cannot be the base of that root.
        Source::Root(path) => Err((path.clone(), io::ErrorKind::InvalidInput.into())),
        // A detached mount has no path that could be opened.
        Source::Detached(_) => Err(("/".into(), io::ErrorKind::InvalidInput.into())),
    }
}

fn open_input(op: &Op) -> Result<Input, Failed> {
    Ok(match op {
        Op::Bind {
            source: Source::Root(_),
            ..
        } => Input::Nothing,
        Op::Bind {
            source: source @ Source::Host(path),
            write,
            ..
        } if contains_stage(path) => {
            let fd = open_source(source)?;
            match mount::detach(fd.as_fd(), access(*write)) {
                Ok(tree) => Input::Tree(tree),
                // Before Linux 5.12 the mount cannot be detached. The host's root is still usable, except for
                // its `/dev`.
                Err(_) if path == Path::new("/") => Input::Path(fd),
                Err(e) => return Err((path.clone(), e)),
            }
        }
        Op::Bind { source, .. } | Op::Volume { source, .. } => Input::Path(open_source(source)?),
        Op::Snapshot {
            from: Some(source), ..
        } => Input::Path(open_source(source)?),
        Op::Device {
            path,
            source,
            optional,
        } => match open_device(source.as_ref().unwrap_or(path)) {
            Err((_, e)) if *optional && e.kind() == io::ErrorKind::NotFound => Input::Nothing,
            result => result?,
        },
        _ => Input::Nothing,
    })
}

/// Returns whether a recursive bind mount of the host path `path` would include the new root once that is
/// mounted at `STAGING_DIR`. The mount tree of such a source must be cloned first.
fn contains_stage(path: &Path) -> bool {
    Path::new(STAGE).starts_with(path)
}

fn open_device(path: &Path) -> Result<Input, Failed> {
    match mount::device(path).map_err(at(path))? {
        Some(tree) => Ok(Input::Tree(tree)),
        None => open_host(path).map(Input::Path),
    }
}

/// Mounts the base file system at `STAGING_DIR` and opens it.
fn attach_base(base: &Base) -> Result<Root, Failed> {
    let host = Root::open("/").map_err(at("/"))?;
    match base {
        Base::Bind { source, write } => {
            let source = open_source(source)?;
            mount::bind(source.as_fd(), &host, STAGE, true, access(*write)).map_err(at("/"))?;
        }
        Base::Overlay { lower, upper, work } => {
            let (lower, upper, work) = (open_source(lower)?, open_source(upper)?, open_source(work)?);
            mount::overlay(&host, STAGE, &[lower.as_fd()], upper.as_fd(), work.as_fd(), true)
                .map_err(at("/"))?;
        }
        Base::Tmpfs => {
            mount::tmpfs(&host, STAGE, None, 0o755, None, None).map_err(at("/"))?;
        }
    }
    Root::open(STAGE).map_err(at("/"))
}

fn access(write: bool) -> Flags {
    if write {
        Flags::empty()
    } else {
        Flags::READ_ONLY
    }
}

/// Builds a root file system by executing mount operations one by one.
struct Builder {
    root: Root,
    /// The most recently used parent directory. It stays open because consecutive entries often share a
    /// parent, as in `/dev`.
    near: Option<(PathBuf, Root)>,
    /// True if the image is untrusted and the host must not be exposed. See `PreparedMountPlan`.
    strict: bool,
    /// A mount of `/dev/null` for masking files, and whether that mount is already attached.
    null: Option<(OwnedFd, bool)>,
    /// The first directory that was masked. Its empty tmpfs is reused to mask other directories.
    hidden: Option<PathBuf>,
}

impl Builder {
    fn run(&mut self, op: &Op, input: &Input) -> Result<(), Failed> {
        match op {
            Op::Bind { .. }
            | Op::Volume { .. }
            | Op::Sysfs { .. }
            | Op::Tmpfs { .. }
            | Op::Proc { .. }
            | Op::Devpts { .. }
            | Op::Empty { .. }
            | Op::Snapshot { .. } => {
                self.near = None;
                let missing = |e: &io::Error| e.kind() == io::ErrorKind::NotFound;
                let done = match self.mount(op, input) {
                    Err(e) if missing(&e) && !self.strict => match self.make_target(op, input) {
                        Ok(()) => self.mount(op, input),
                        // The mount point cannot be created on a read-only file system, so report the
                        // original error.
                        Err(other) if is_read_only(&other) => Err(e),
                        Err(other) => Err(other),
                    },
                    done => done,
                };
                done.map_err(at(op.target()))
            }
            Op::Mask { target } => self.mask(target).map_err(at(target)),
            Op::Dir { path, mode, owner } => self.dir(path, *mode, *owner).map_err(at(path)),
            Op::File { path, mode, content } => self.file(path, *mode, content).map_err(at(path)),
            Op::Symlink { path, to } => self
                .beside(path)
                .and_then(|(dir, name)| dir.symlink(to, name))
                .map_err(at(path)),
            Op::Device { path, .. } => self.device(path, input).map_err(at(path)),
        }
    }

    fn mount(&mut self, op: &Op, input: &Input) -> io::Result<()> {
        let root = &self.root;
        if self.strict {
            self.examine(op)?;
        }
        match op {
            Op::Volume {
                source,
                target,
                flags,
            } => match input {
                Input::Path(fd) => mount::bind(fd.as_fd(), root, target, true, *flags),
                _ => self.attach(input, target, matches!(source, Source::Detached(_))),
            },
            Op::Sysfs { target, .. } => match input {
                Input::Tree(_) => self.attach(input, target, false),
                _ => mount::filesystem("sysfs", root, target, SYSFS_FLAGS, "".as_ref()),
            },
            Op::Bind {
                source,
                target,
                write,
            } => {
                let inside;
                let (fd, recursive) = match (source, input) {
                    (Source::Root(path), _) => {
                        inside = root.open_with(path, OFlag::O_PATH, 0)?;
                        (&inside, false)
                    }
                    (_, Input::Path(fd)) => (fd, true),
                    (_, Input::Tree(tree)) => {
                        let place = root.open_with(target, OFlag::O_PATH, 0)?;
                        return mount::attach(tree.as_fd(), place.as_fd());
                    }
                    _ => return Err(io::ErrorKind::InvalidInput.into()),
                };
                mount::bind(fd.as_fd(), root, target, recursive, access(*write))
            }
            Op::Tmpfs {
                target,
                size,
                mode,
                owner,
            } => {
                let place;
                let (at, target) = match self.strict {
                    true => {
                        place = Root::from_fd(self.outside_of_the_kernel(target)?, target.clone());
                        (&place, Path::new("."))
                    }
                    false => (root, target.as_path()),
                };
                mount::tmpfs(at, target, *size, *mode, owner.uid, owner.gid)
            }
            Op::Proc { target, guard } => self.proc(target, *guard),
            Op::Devpts { target, tty } => self.devpts(target, *tty),
            Op::Empty { target, mode } => {
                let flags = Flags::READ_ONLY | Flags::NOSUID | Flags::NODEV | Flags::NOEXEC;
                let options = format!("mode={mode:03o},size=4096");
                mount::filesystem("tmpfs", root, target, flags, options.as_ref())
            }
            Op::Snapshot {
                target, size, owner, ..
            } => snapshot::mount(&self.root, target, input, *size, *owner),
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Creates the missing mount point for `op`: an empty file if the source is a file, otherwise a
    /// directory. If the target of a file mount is a symlink (such as `/etc/resolv.conf` pointing into
    /// `/run`), the file is created at the symlink's destination.
    fn make_target(&self, op: &Op, input: &Input) -> io::Result<()> {
        let target = op.target();
        let kind = match (op, input) {
            (
                Op::Bind {
                    source: Source::Root(path),
                    ..
                },
                _,
            ) => self.root.stat(path)?.kind(),
            (Op::Bind { .. }, Input::Path(source)) => crate::sys::at::fstat(source.as_fd())?.kind(),
            _ => Kind::Dir,
        };
        if kind == Kind::Dir {
            return self.root.mkdir_all(target, 0o755);
        }
        let parent = target.parent().unwrap_or(target);
        let behind = self.root.read_link(target).map(|link| parent.join(link));
        let behind = behind.as_deref().ok().and_then(Path::parent);
        self.root.mkdir_all(behind.unwrap_or(parent), 0o755)?;
        self.root.create(target, 0o644).map(drop)
    }

    fn proc(&mut self, target: &Path, guard: bool) -> io::Result<()> {
        match mount::proc(&self.root, target) {
            // The current procfs has masked paths because this process is itself in a container, and the
            // kernel refuses a new procfs that would expose them. The outer procfs shows more processes, but
            // it works.
            Err(e) if e.raw_os_error() == Some(libc::EPERM) && !self.strict => {
                log::info!("mounting a new procfs is not permitted; using the host's /proc");
                let outer = open_host(Path::new("/proc")).map_err(|(_, e)| e)?;
                mount::bind(outer.as_fd(), &self.root, target, true, Flags::empty())?;
            }
            result => result?,
        }
        if !guard {
            return Ok(());
        }
        let proc = self.root.sub(target)?;
        for name in GUARDED {
            match mount::restrict_part(&proc, name, Flags::READ_ONLY) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
        // The mask operations that follow are also in `/proc`, so keep the directory open.
        self.near = Some((target.to_path_buf(), proc));
        Ok(())
    }

    /// Mounts a new devpts instance. If `tty` is set, terminals belong to the `tty` group (GID 5 on all
    /// distributions), provided that the group exists in the container.
    fn devpts(&self, target: &Path, tty: bool) -> io::Result<()> {
        match mount::devpts(&self.root, target, tty.then_some(5)) {
            Err(e) if tty && e.raw_os_error() == Some(libc::EINVAL) => {
                mount::devpts(&self.root, target, None)
            }
            result => result,
        }
    }

    fn dir(&mut self, path: &Path, mode: u32, owner: Owner) -> io::Result<()> {
        let (dir, name) = self.beside(path)?;
        match dir.mkdir(name, mode) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => dir.chmod(name, mode)?,
            result => result?,
        }
        if owner != Owner::default() {
            let stat = dir.lstat(name)?;
            dir.chown(name, owner.uid.unwrap_or(stat.uid), owner.gid.unwrap_or(stat.gid))?;
        }
        // mkdir(2) ignores the setuid and setgid bits.
        if mode & 0o6000 != 0 || owner != Owner::default() {
            dir.chmod(name, mode)?;
        }
        Ok(())
    }

    fn file(&mut self, path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
        let (dir, name) = self.beside(path)?;
        let mut file = match dir.create_new(name, mode) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                dir.unlink(name)?;
                dir.create_new(name, mode)?
            }
            result => result?,
        };
        file.write_all(content)
    }

    fn device(&mut self, path: &Path, input: &Input) -> io::Result<()> {
        match input {
            Input::Nothing => Ok(()),
            Input::Tree(tree) => {
                let (dir, name) = self.beside(path)?;
                dir.mknod(name, libc::S_IFREG | 0o666, 0)?;
                mount::attach_beside(tree.as_fd(), dir, name)
            }
            Input::Path(source) => {
                let (dir, name) = self.beside(path)?;
                let target = dir.create_new(name, 0o666)?;
                mount::bind_device(source.as_fd(), dir, name, target.as_fd())
            }
        }
    }

    /// Returns the opened parent directory of `path` and the file name within it. The parent must not be a
    /// symlink in an image.
    fn beside<'a>(&'a mut self, path: &'a Path) -> io::Result<(&'a Root, &'a Path)> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let near = match self.near.take() {
            Some((dir, root)) if dir == parent => (dir, root),
            _ => (parent.to_path_buf(), self.root.sub(parent)?),
        };
        let (_, dir) = self.near.insert(near);
        Ok((dir, Path::new(name)))
    }
}

fn is_read_only(e: &io::Error) -> bool {
    e.kind() == io::ErrorKind::ReadOnlyFilesystem
}

mod hint;
mod prepare;
mod snapshot;
#[cfg(test)]
mod tests;
