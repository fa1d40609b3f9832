//! Checks that the host and the image provide the paths that a container needs. The checks use the same
//! container spec that `lithos_knot` would apply.

use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

use super::view::{Fault, Found, Ground, View};
use crate::container::{Op, Source};
use crate::lithos::knot::decide::design::{Design, Directory};
use crate::lithos::policy;
use crate::sys::at;
use crate::sys::fs::{Kind, Stat};
use crate::sys::interpreter;
use crate::sys::mount::Flags;
use crate::sys::path::Root;

/// Maximum depth of nested `#!` interpreters. Matches the kernel's limit.
const MOST_INTERPRETERS: usize = 4;
/// Directory that must exist in every container, regardless of its volumes.
const TMP: &str = "/tmp";

/// Returns the problems that would affect a container started from `spec` and `image`. `name` is the image
/// name for messages.
pub fn look(design: &Design, image: Root, name: &str, has_secrets: bool) -> Vec<Fault> {
    let mut view = View::new(image, name, &design.ids);
    let mut faults: Vec<Fault> = Vec::new();
    for op in &design.root.ops {
        faults.extend(mount(&mut view, op, &design.directories).err());
    }
    let secrets = has_secrets.then_some(policy::SECRETS_DIR);
    for dir in [TMP].into_iter().chain(secrets) {
        faults.extend(view.find(Path::new(dir)).err());
    }
    let process = &design.process;
    faults.extend(
        program(&view, Path::new(&process.program))
            .map_err(about("executable"))
            .err(),
    );
    faults.extend(directory(&view, &process.workdir).map_err(about("workdir")).err());
    if !process.interactive {
        if let Some(file) = &process.output {
            faults.extend(output(&view, file).map_err(about("stdout-stderr-file")).err());
        }
    }
    faults.extend(open_files(process.open_files));
    faults.extend(
        design
            .root
            .ops
            .iter()
            .filter_map(|op| unwritable_volume(&view, op, design)),
    );
    // A missing directory yields the same problem for every path below it.
    faults.dedup();
    faults
}

fn about(key: &str) -> impl FnOnce(Fault) -> Fault + '_ {
    move |fault| match fault {
        Fault::Wrong(why) => Fault::Wrong(format!("{key}: {why}")),
        Fault::Hidden(why) => Fault::Hidden(format!("{key}: {why}")),
        Fault::Odd(why) => Fault::Odd(format!("{key}: {why}")),
    }
}

fn mount(view: &mut View<'_>, op: &Op, made: &[Directory]) -> Result<(), Fault> {
    let target = op.target();
    let is_kernels = matches!(op, Op::Proc { .. } | Op::Sysfs { .. }) || target == Path::new("/dev");
    if !matches!(op, Op::Mask { .. }) {
        let found = view.find(target).map_err(about("mount point"))?;
        // The mount points of procfs, sysfs and `/dev` must not be symlinks, because these mounts confine the
        // container.
        if is_kernels && (found.path != target || !found.is_directory()) {
            let text = format!(
                "{} must be a directory, not a symbolic link or a file, in {}",
                target.display(),
                found.place()
            );
            return Err(Fault::Wrong(text));
        }
    }
    match op {
        Op::Mask { .. } => Ok(()),
        Op::Volume { source, flags, .. } => {
            let ground = ground(source, made).map_err(|fault| match fault {
                Fault::Wrong(why) => Fault::Wrong(format!("volume {}: {why}", target.display())),
                other => other,
            });
            let (ground, fault) = match ground {
                Ok(ground) => (ground, Ok(())),
                Err(fault) => (Ground::Unknown, Err(fault)),
            };
            view.mount(target, ground, *flags).and(fault)
        }
        Op::Tmpfs { .. } => view.mount(target, Ground::New, Flags::empty()),
        _ => view.mount(target, Ground::Unknown, Flags::empty()),
    }
}

/// Inspects the source of a volume on the host. `planned_dirs` lists the directories that `lithos_knot` would
/// create.
fn ground(source: &Source, made: &[Directory]) -> Result<Ground, Fault> {
    let (dir, path) = match source {
        Source::Beneath { dir, path } => (dir, path),
        Source::Host(dir) => match Root::open(dir) {
            Ok(root) => return Ok(Ground::Directory(root)),
            // This source is the device directory. The host check already reports if it is missing.
            Err(_) => return Ok(Ground::Unknown),
        },
        _ => return Ok(Ground::Unknown),
    };
    let made = made.iter().find(|one| one.beneath == *dir && one.path == *path);
    if made.is_some_and(|one| one.always) {
        return Ok(Ground::New);
    }
    let fail = |path: &Path, advice: &str, e: &io::Error| match e.kind() {
        io::ErrorKind::PermissionDenied => Fault::Hidden(format!("{}: {e}", path.display())),
        io::ErrorKind::NotFound => Fault::Wrong(format!("{} does not exist: {advice}", path.display())),
        _ => Fault::Wrong(format!("{}: {e}", path.display())),
    };
    let root = Root::open(dir).map_err(|e| {
        fail(
            dir,
            "create this directory, or correct the path in the sandbox file",
            &e,
        )
    })?;
    let shown: PathBuf = dir.join(path.strip_prefix("/").unwrap_or(path));
    match root.open_with(path, OFlag::O_PATH, 0) {
        Err(e) if e.kind() == io::ErrorKind::NotFound && made.is_some() => Ok(Ground::New),
        Err(e) => Err(fail(
            &shown,
            "create it, or set `mkdir: true` for a !Persistent volume",
            &e,
        )),
        Ok(fd) => match at::fstat(fd.as_fd()) {
            Ok(stat) if stat.kind() != Kind::Dir => Ok(Ground::File(stat)),
            _ => Ok(Ground::Directory(Root::from_fd(fd, shown))),
        },
    }
}

/// Checks that the container's user can execute `path` and every interpreter that it needs.
fn program(view: &View<'_>, path: &Path) -> Result<(), Fault> {
    let mut found = view.reach(path)?;
    for _ in 0..=MOST_INTERPRETERS {
        executable(view, &found)?;
        let mut head = Vec::new();
        // A file can be executable without being readable, so a read failure is not an error.
        let read = found
            .open()
            .map(|file| file.take(interpreter::HEAD).read_to_end(&mut head));
        if !matches!(read, Some(Ok(_))) {
            return Ok(());
        }
        if let Some(why) = interpreter::fault(&head) {
            return Err(Fault::Wrong(format!("{} {why}", found.path.display())));
        }
        let Some(next) = interpreter::of(&head) else {
            return Ok(());
        };
        found = view
            .reach(&next)
            .map_err(about(&format!("{} needs {}", path.display(), next.display())))?;
    }
    Err(Fault::Wrong(format!(
        "{}: too many nested interpreters; check its #! line",
        path.display()
    )))
}

fn executable(view: &View<'_>, found: &Found<'_>) -> Result<(), Fault> {
    let path = found.path.display();
    let why = match &found.stat {
        None => return Ok(()),
        Some(stat) if stat.kind() != Kind::File => {
            format!("{path} in {} is not a regular file", found.place())
        }
        Some(_) if found.is_mounted(Flags::NOEXEC) => format!(
            "cannot execute {path}: {} is mounted noexec; move the program into the image, or set \
             `allow-exec-volumes: true` in the sandbox",
            found.place()
        ),
        Some(_) if view.may_execute(found) => return Ok(()),
        Some(_) => view.closed(found),
    };
    Err(Fault::Wrong(why))
}

/// Returns a warning if the container's user cannot write to a writable volume.
///
/// A non-empty directory may have a subdirectory that belongs to that user. It is therefore reported only if
/// the user cannot enter it or its owner is unexpected.
fn unwritable_volume(view: &View<'_>, op: &Op, design: &Design) -> Option<Fault> {
    let ids = &design.ids;
    let Op::Volume {
        source: Source::Beneath { dir, path },
        target,
        flags,
    } = op
    else {
        return None;
    };
    let found = view.find(target).ok()?;
    let is_meant = flags.bits() & Flags::READ_ONLY.bits() == 0 && found.is_directory();
    let (uid, owner) = (ids.outside_uid(ids.uid)?, found.stat.as_ref()?.uid);
    let is_declared_owner = |made: &Directory| made.beneath == *dir && made.path == *path && made.uid == uid;
    let is_owner_unmapped = owner != 0 && ids.is_mapped() && ids.uid_map.to_inside(owner).is_none();
    let is_owner_unexpected = is_owner_unmapped || design.directories.iter().any(is_declared_owner);
    let is_unusable = || is_owner_unexpected || !view.may_execute(&found) || found.is_empty();
    if !is_meant || view.may_write(&found) || !is_unusable() {
        return None;
    }
    let host = dir.join(path.strip_prefix("/").unwrap_or(path));
    Some(Fault::Odd(format!(
        "volume {}: container user {} (host user {uid}) cannot write to {}, which is owned by {owner}; \
        run chown -R {uid} on it",
        target.display(),
        ids.uid,
        host.display()
    )))
}

/// Checks that `path` is a directory that the container's user can enter.
fn directory(view: &View<'_>, path: &Path) -> Result<(), Fault> {
    let found = view.reach(path)?;
    match (found.is_directory(), view.may_execute(&found)) {
        (true, true) => Ok(()),
        (true, false) => Err(Fault::Wrong(view.closed(&found))),
        (false, _) => Err(Fault::Wrong(format!("{} is not a directory", path.display()))),
    }
}

/// Checks that the container's user can create or write the output file `path`.
fn output(view: &View<'_>, path: &Path) -> Result<(), Fault> {
    let parent = path.parent().unwrap_or(path);
    directory(view, parent)?;
    let found = view.reach(path).or_else(|_| view.reach(parent))?;
    let is_disk = |stat: &Stat| matches!(stat.kind(), Kind::File | Kind::Dir);
    let shown = path.display();
    match found.stat.as_ref().is_some_and(is_disk) {
        true if found.is_mounted(Flags::READ_ONLY) => Err(Fault::Wrong(format!(
            "cannot write to {shown}: {} is read-only; use a path on a !Persistent or !Statedir volume",
            found.place()
        ))),
        true if !view.may_write(&found) => Err(Fault::Wrong(format!(
            "the container's user has no permission to write to {shown}; change the owner or mode of the \
             file or its directory, or use another path"
        ))),
        _ => Ok(()),
    }
}

/// Checks `fileno-limit` against the sysctl `fs.nr_open`, which not even root can exceed.
fn open_files(wanted: u64) -> Option<Fault> {
    let text = std::fs::read_to_string("/proc/sys/fs/nr_open").ok()?;
    let most: u64 = text.trim().parse().ok()?;
    if wanted <= most {
        return None;
    }
    let text = format!(
        "fileno-limit: {wanted} exceeds the host's limit of {most}; lower it, or raise the sysctl fs.nr_open"
    );
    Some(Fault::Wrong(text))
}
