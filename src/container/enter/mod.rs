//! The interpreter of a [`Plan`]: runs in a child's fresh mount namespace and ends with the plan's root as
//! `/`.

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

/// Where the new root is mounted until it becomes `/`: a directory that every host has, and below which nothing is needed once all sources are open.
const STAGE: &str = "/dev";
/// Parts of procfs through which the real root, even without capabilities, would change the host.
const GUARDED: [&str; 5] = ["sys", "sysrq-trigger", "irq", "bus", "fs"];

/// An operation that failed.
#[derive(Debug)]
pub struct OpError {
    /// The operation as the plan prints it.
    pub operation: String,
    /// The path it failed on: of the host for sources, else of the new root.
    pub path: PathBuf,
    /// Why.
    pub error: io::Error,
    /// What to do about it.
    pub hint: Option<String>,
    /// Nothing has been mounted yet, so that another base can be tried.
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

/// What an operation takes from the host, opened before anything is mounted.
#[derive(Debug)]
enum Input {
    Nothing,
    /// A mount that is attached nowhere.
    Tree(OwnedFd),
    /// A path to bind or a root to copy from.
    Path(OwnedFd),
}

type Failed = (PathBuf, io::Error);

impl Plan {
    /// Builds the root and moves this process into it; the working directory becomes `/`.
    ///
    /// Descriptors of the host stay open (close-on-exec): a process that goes on without exec closes what it
    /// does not know, see [`crate::sys::descriptors::close_all_but`].
    ///
    /// The process must be alone in a new mount namespace (and hold CAP_SYS_ADMIN in its user namespace).
    /// Mounts of the host no longer propagate into it. Errors name the operation, the path and the errno; the
    /// process is then only good for ending, unless [`OpError::is_base`].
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
        // Left to exec, or to the caller's closing of everything at once: there are many.
        std::mem::forget(inputs);
        mount::pivot_root(builder.root.as_fd()).map_err(|e| OpError {
            is_base: false,
            ..self.base_error(("/".into(), e))
        })
    }

    /// Carries out the operation `n`; the error has a hint.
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

/// A failure at a path.
fn at(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Failed {
    |error| (path.into(), error)
}

/// Opens a path of the host without reading it; links are followed.
fn open_host(path: &Path) -> Result<OwnedFd, Failed> {
    nix::fcntl::open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
        .map_err(|e| (path.into(), e.into()))
}

/// Opens what a source of the host names; its messages show the path as the plan prints it.
fn open_source(source: &Source) -> Result<OwnedFd, Failed> {
    match source {
        Source::Host(path) => open_host(path),
        // The directory itself, as trusted as its name.
        Source::Beneath { dir, path } if path.as_os_str().is_empty() => {
            let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
            nix::fcntl::open(dir, flags, Mode::empty()).map_err(|e| (dir.clone(), e.into()))
        }
        Source::Beneath { dir, path } => Root::open(dir)
            .and_then(|root| root.open_with(path, OFlag::O_PATH, 0))
            .map_err(at(dir.join(path.strip_prefix("/").unwrap_or(path)))),
        // A base cannot come from the root it is the base of.
        Source::Root(path) => Err((path.clone(), io::ErrorKind::InvalidInput.into())),
        // Nothing that could be opened anew.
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
                // Before Linux 5.12 the host's root is still usable, except for its `/dev`.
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

/// Whether a recursive bind of this host path would include the new root, once that is mounted at [`STAGE`]. Such a
/// source has to be copied first.
fn contains_stage(path: &Path) -> bool {
    Path::new(STAGE).starts_with(path)
}

fn open_device(path: &Path) -> Result<Input, Failed> {
    match mount::device(path).map_err(at(path))? {
        Some(tree) => Ok(Input::Tree(tree)),
        None => open_host(path).map(Input::Path),
    }
}

/// Mounts the base at [`STAGE`] and opens it.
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

/// Executes operations one by one.
struct Builder {
    root: Root,
    /// The directory in which the last entry was made: `/dev` has many.
    near: Option<(PathBuf, Root)>,
    /// The image is hostile and the host must not be seen, see [`Prepared`].
    strict: bool,
    /// A mount of the null device, and whether it is attached already.
    null: Option<(OwnedFd, bool)>,
    /// The first directory that was hidden.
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
                        // There it cannot be made.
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

    /// Makes what an operation mounts on, where nothing is: an empty file for a file, else a directory; behind a link
    /// (as to a resolver's file in `/run`) where it leads.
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
            // The procfs we see has parts hidden (we are in a container ourselves), and the kernel does not
            // let us uncover them. The outer one shows more processes, but serves.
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
        // What is masked comes next, and is here too.
        self.near = Some((target.to_path_buf(), proc));
        Ok(())
    }

    /// Terminals belong to the group `tty` (5 everywhere) where that group exists.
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
        // mkdir(2) does not take the setuid and setgid bits.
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

    /// The directory of `path`, which must not be a link in an image, and the name in it.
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
