//! Checks that the host and the image provide the paths that a container needs. The checks use the same
//! container spec that `lithos_knot` would apply.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use common::container::{BindMountSource, MountOperation, RootfsBaseFilesystem};
use common::escape::shell_quote_if_needed;
use sys::fs::{FileKind, FileStatMetadata};
use sys::interpreter;
use sys::mount::MountFlags;
use sys::path::ConfinedRootDir;

use super::simulated_root::{
    ContainerSetupProblem, ResolvedContainerPath, SimulatedMountContents, SimulatedRootfs,
};
use crate::knot::planning::private_volume::PrivateVolume;
use crate::knot::planning::spec::{ContainerSpec, VolumeDirectorySpec};
use crate::knot::setup::{rlimits, seed};
use crate::policy;

/// Maximum depth of nested `#!` interpreters. Matches the kernel's limit.
const MAX_INTERPRETER_DEPTH: usize = 4;
/// Directory that must exist in every container, regardless of its volumes.
const TMP: &str = "/tmp";

/// Returns the problems that would affect a container started from `spec` and `image`. `name` is the image
/// name for messages.
pub fn check_container(
    spec: &ContainerSpec,
    image: ConfinedRootDir,
    name: &str,
    has_secrets: bool,
) -> Vec<ContainerSetupProblem> {
    let sources: Vec<_> = spec
        .root
        .ops
        .iter()
        .map(|op| inspect_source(op, spec, &image))
        .collect();
    let mut view = SimulatedRootfs::new(image, name, &spec.ids);
    if matches!(spec.root.base, RootfsBaseFilesystem::Bind { write: true, .. }) {
        view.make_root_writable();
    }
    let mut problems: Vec<ContainerSetupProblem> = Vec::new();
    for (op, source) in spec.root.ops.iter().zip(sources) {
        problems.extend(simulate_mount(&mut view, op, source).err());
        if let Some(PrivateVolume::Tmpfs(tmpfs)) = spec.private_volumes.get(op.target()) {
            for path in tmpfs.subdirs.keys().chain(tmpfs.files.keys()) {
                view.create_missing(&op.target().join(path));
            }
        }
    }
    if has_secrets {
        view.create_missing(Path::new(policy::SECRETS_DIR));
    }
    view.create_missing(&spec.process.workdir);
    let secrets = has_secrets.then_some(policy::SECRETS_DIR);
    for dir in [TMP].into_iter().chain(secrets) {
        problems.extend(view.resolve_as_root(Path::new(dir)).err());
    }
    let process = &spec.process;
    problems.extend(
        check_program(&view, Path::new(&process.program))
            .map_err(prefix_with("executable"))
            .err(),
    );
    if !view.mapped_root_may_enter(&process.workdir) {
        problems.extend(
            check_directory(&view, &process.workdir)
                .map_err(prefix_with("workdir"))
                .err(),
        );
    }
    if !process.interactive
        && let Some(file) = &process.output
    {
        problems.extend(
            check_output_file(&view, file)
                .map_err(prefix_with("stdout-stderr-file"))
                .err(),
        );
    }
    problems.extend(check_fileno_limit(process.open_files));
    problems.extend(
        spec.root
            .ops
            .iter()
            .filter_map(|op| check_volume_writable(&view, op, spec)),
    );
    // A missing directory causes the same problem for every path below it, so report that problem only once.
    problems.dedup();
    problems
}

fn prefix_with(key: &str) -> impl FnOnce(ContainerSetupProblem) -> ContainerSetupProblem + '_ {
    move |problem| match problem {
        ContainerSetupProblem::Error(reason) => ContainerSetupProblem::Error(format!("{key}: {reason}")),
        ContainerSetupProblem::Inaccessible(reason) => {
            ContainerSetupProblem::Inaccessible(format!("{key}: {reason}"))
        }
        ContainerSetupProblem::Warning(reason) => ContainerSetupProblem::Warning(format!("{key}: {reason}")),
    }
}

fn simulate_mount(
    view: &mut SimulatedRootfs<'_>,
    op: &MountOperation,
    source: Result<SimulatedMountContents, ContainerSetupProblem>,
) -> Result<(), ContainerSetupProblem> {
    let target = op.target();
    let is_kernel_fs = matches!(op, MountOperation::Proc { .. } | MountOperation::Sysfs { .. })
        || target == Path::new("/dev");
    if !matches!(op, MountOperation::Mask { .. }) {
        view.create_missing(target);
        let resolved = view.resolve_as_root(target).map_err(prefix_with("mount point"))?;
        // The mount points of procfs, sysfs and `/dev` must not be symlinks, because these mounts confine the
        // container.
        if is_kernel_fs && (resolved.path != target || !resolved.is_directory()) {
            let text = format!(
                "{} must be a directory, not a symbolic link or a file, in {}",
                target.display(),
                resolved.mount_name()
            );
            return Err(ContainerSetupProblem::Error(text));
        }
    }
    let flags = match op {
        MountOperation::Mask { .. } => return Ok(()),
        MountOperation::Volume { flags, .. } => *flags,
        MountOperation::Empty { .. } => MountFlags::READ_ONLY,
        _ => MountFlags::empty(),
    };
    let (contents, problem) = match source {
        Ok(contents) => (contents, Ok(())),
        Err(ContainerSetupProblem::Error(reason)) => {
            let text = format!("volume {}: {reason}", target.display());
            (
                SimulatedMountContents::Unknown,
                Err(ContainerSetupProblem::Error(text)),
            )
        }
        Err(problem) => (SimulatedMountContents::Unknown, Err(problem)),
    };
    view.mount(target, contents, flags).and(problem)
}

/// Returns the contents that `op` would mount.
fn inspect_source(
    op: &MountOperation,
    spec: &ContainerSpec,
    image: &ConfinedRootDir,
) -> Result<SimulatedMountContents, ContainerSetupProblem> {
    match (op, spec.private_volumes.get(op.target())) {
        (MountOperation::Tmpfs { .. } | MountOperation::Empty { .. }, _)
        | (_, Some(PrivateVolume::Scratch { .. })) => Ok(SimulatedMountContents::EmptyDirectory),
        (_, Some(PrivateVolume::File { .. })) => Ok(SimulatedMountContents::NewFile),
        (_, Some(PrivateVolume::Image { path, .. })) => inspect_path(image, path)
            .map_err(|e| source_problem(path, "add it to the image, or correct the volume's `path`", &e)),
        (MountOperation::Volume { source, .. }, _) => inspect_volume_source(source, &spec.directories, image),
        _ => Ok(SimulatedMountContents::Unknown),
    }
}

fn inspect_path(root: &ConfinedRootDir, path: &Path) -> io::Result<SimulatedMountContents> {
    match root.stat(path)? {
        stat if stat.kind() == FileKind::Dir => root.subroot(path).map(SimulatedMountContents::Directory),
        stat => Ok(SimulatedMountContents::File(stat)),
    }
}

fn source_problem(path: &Path, hint: &str, e: &io::Error) -> ContainerSetupProblem {
    let path = path.display();
    match e.kind() {
        io::ErrorKind::PermissionDenied => ContainerSetupProblem::Inaccessible(format!("{path}: {e}")),
        io::ErrorKind::NotFound => ContainerSetupProblem::Error(format!("{path} does not exist: {hint}")),
        _ => ContainerSetupProblem::Error(format!("cannot open {path}: {e}")),
    }
}

/// Inspects the source of a volume on the host. `planned_dirs` lists the directories that `lithos_knot` would
/// create.
fn inspect_volume_source(
    source: &BindMountSource,
    planned_dirs: &[VolumeDirectorySpec],
    image: &ConfinedRootDir,
) -> Result<SimulatedMountContents, ContainerSetupProblem> {
    let (dir, path) = match source {
        BindMountSource::Beneath { dir, path } => (dir, path),
        BindMountSource::Host(dir) => match ConfinedRootDir::open(dir) {
            Ok(root) => return Ok(SimulatedMountContents::Directory(root)),
            // The missing source is the host directory that is mounted as the container's `/dev`.
            // `check_host` already reports that, so do not report it again.
            Err(_) => return Ok(SimulatedMountContents::Unknown),
        },
        _ => return Ok(SimulatedMountContents::Unknown),
    };
    let planned = planned_dirs
        .iter()
        .find(|directory| directory.beneath == *dir && directory.path == *path);
    if planned.is_some_and(|directory| directory.reset_if_exists) {
        return Ok(SimulatedMountContents::EmptyDirectory);
    }
    // The container updates a checkout before it mounts it.
    let mut checkouts = planned_dirs
        .iter()
        .filter(|directory| directory.checkout.is_some());
    if checkouts.any(|checkout| checkout.beneath == *dir && path.starts_with(&checkout.path)) {
        return Ok(SimulatedMountContents::Unknown);
    }
    let root = ConfinedRootDir::open(dir).map_err(|e| {
        source_problem(
            dir,
            "create this directory, or correct the path in the sandbox file (for a volume, under \
             writable-paths or readonly-paths)",
            &e,
        )
    })?;
    let display_path: PathBuf = dir.join(path.strip_prefix("/").unwrap_or(path));
    let seed = planned.and_then(|directory| directory.seed.as_ref());
    // The contents of a new volume depend on the container that starts first, which may have another image.
    let new_contents = match seed.map(|seed| inspect_path(image, seed)) {
        Some(Ok(SimulatedMountContents::File(_))) => SimulatedMountContents::NewFile,
        Some(_) => SimulatedMountContents::Unknown,
        None => SimulatedMountContents::EmptyDirectory,
    };
    match inspect_path(&root, path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound && planned.is_some() => Ok(new_contents),
        Ok(SimulatedMountContents::Directory(volume)) if seed.is_some() && seed::is_pending(&volume) => {
            Ok(SimulatedMountContents::Unknown)
        }
        Err(e) => Err(source_problem(
            &display_path,
            "create it on the host; if it is a !Persistent volume, you can set `mkdir: true` on the volume \
             instead",
            &e,
        )),
        Ok(contents) => Ok(contents),
    }
}

/// Checks that the container's user can execute `path` and every interpreter that it needs.
fn check_program(view: &SimulatedRootfs<'_>, path: &Path) -> Result<(), ContainerSetupProblem> {
    let mut resolved = view.resolve_as_user(path)?;
    for _ in 0..=MAX_INTERPRETER_DEPTH {
        check_executable(view, &resolved)?;
        let mut head = Vec::new();
        // A file can be executable without being readable, so a read failure is not an error.
        let read = resolved
            .open()
            .map(|file| file.take(interpreter::HEAD_BYTES).read_to_end(&mut head));
        if !matches!(read, Some(Ok(_))) {
            return Ok(());
        }
        if let Some(reason) = interpreter::script_problem(&head) {
            return Err(ContainerSetupProblem::Error(format!(
                "{} {reason}",
                resolved.path.display()
            )));
        }
        let Some(next) = interpreter::interpreter_path(&head) else {
            return Ok(());
        };
        resolved = view.resolve_as_user(&next).map_err(prefix_with(&format!(
            "{} needs {}",
            path.display(),
            next.display()
        )))?;
    }
    Err(ContainerSetupProblem::Error(format!(
        "{}: the chain of #! interpreters is too long or forms a loop; change the #! line of this script \
         to a binary such as /bin/sh",
        path.display()
    )))
}

fn check_executable(
    view: &SimulatedRootfs<'_>,
    resolved: &ResolvedContainerPath<'_>,
) -> Result<(), ContainerSetupProblem> {
    let path = resolved.path.display();
    let reason = match &resolved.stat {
        None => return Ok(()),
        Some(stat) if stat.kind() != FileKind::File => {
            format!("{path} in {} is not a regular file", resolved.mount_name())
        }
        Some(_) if resolved.has_mount_flag(MountFlags::NOEXEC) => format!(
            "cannot execute {path}: {} is mounted noexec; move the program into the image, or set \
             `allow-exec-volumes: true` in the sandbox",
            resolved.mount_name()
        ),
        Some(_) if view.may_execute(resolved) => return Ok(()),
        Some(_) => view.permission_denied_message(resolved),
    };
    Err(ContainerSetupProblem::Error(reason))
}

/// Returns a warning if a volume is mounted writable but the container's user cannot write to its directory.
///
/// If the volume's directory is not empty, the user may only need to write to one of its subdirectories. In
/// that case, there is a warning only if the user cannot enter the directory or the directory has an
/// unexpected owner.
fn check_volume_writable(
    view: &SimulatedRootfs<'_>,
    op: &MountOperation,
    spec: &ContainerSpec,
) -> Option<ContainerSetupProblem> {
    let ids = &spec.ids;
    let MountOperation::Volume {
        source: BindMountSource::Beneath { dir, path },
        target,
        flags,
    } = op
    else {
        return None;
    };
    let resolved = view.resolve_as_root(target).ok()?;
    let should_be_writable = flags.bits() & MountFlags::READ_ONLY.bits() == 0 && resolved.is_directory();
    let (uid, owner) = (ids.outside_uid(ids.uid)?, resolved.stat.as_ref()?.uid);
    let is_declared_owner = |planned: &VolumeDirectorySpec| {
        planned.beneath == *dir && planned.path == *path && planned.uid == uid
    };
    let is_owner_unmapped = owner != 0 && ids.is_mapped() && ids.uid_map.to_inside(owner).is_none();
    let is_owner_unexpected = is_owner_unmapped || spec.directories.iter().any(is_declared_owner);
    let is_unusable = || is_owner_unexpected || !view.may_execute(&resolved) || resolved.is_empty();
    if !should_be_writable || view.may_write(&resolved) || !is_unusable() {
        return None;
    }
    let host = dir.join(path.strip_prefix("/").unwrap_or(path));
    // Such a map moves only root, as that of an export does. The volume was written without a map.
    if owner == 0 && ids.uid == 0 && uid != 0 && ids.outside_uid(1) == Some(1) {
        return Some(ContainerSetupProblem::Error(format!(
            "volume {}: it belongs to the host's root, but the container's root is host user {uid}; run \
             `chown -hR --from=0 {uid} {}`",
            target.display(),
            shell_quote_if_needed(&host.to_string_lossy())
        )));
    }
    Some(ContainerSetupProblem::Warning(format!(
        "volume {}: container user {} (host user {uid}) cannot write to {}, which is owned by {owner}; \
        run chown -R {uid} on that host directory",
        target.display(),
        ids.uid,
        host.display()
    )))
}

/// Checks that `path` is a directory that the container's user can enter.
fn check_directory(view: &SimulatedRootfs<'_>, path: &Path) -> Result<(), ContainerSetupProblem> {
    let resolved = view.resolve_as_user(path)?;
    match (resolved.is_directory(), view.may_execute(&resolved)) {
        (true, true) => Ok(()),
        (true, false) => Err(ContainerSetupProblem::Error(
            view.permission_denied_message(&resolved),
        )),
        (false, _) => Err(ContainerSetupProblem::Error(format!(
            "{} is not a directory",
            path.display()
        ))),
    }
}

/// Checks that the container's user can create or write the output file `path`.
fn check_output_file(view: &SimulatedRootfs<'_>, path: &Path) -> Result<(), ContainerSetupProblem> {
    let parent = path.parent().unwrap_or(path);
    check_directory(view, parent)?;
    let resolved = view
        .resolve_as_user(path)
        .or_else(|_| view.resolve_as_user(parent))?;
    let is_file_or_dir = |stat: &FileStatMetadata| matches!(stat.kind(), FileKind::File | FileKind::Dir);
    let display_path = path.display();
    match resolved.stat.as_ref().is_some_and(is_file_or_dir) {
        true if resolved.has_mount_flag(MountFlags::READ_ONLY) => Err(ContainerSetupProblem::Error(format!(
            "cannot write to {display_path}: {} is read-only; use a path on a writable volume (!Persistent \
             or !Statedir)",
            resolved.mount_name()
        ))),
        true if !view.may_write(&resolved) => Err(ContainerSetupProblem::Error(format!(
            "the container's user has no permission to write to {display_path}; change the owner or mode of the \
             file or its directory, or use another path"
        ))),
        _ => Ok(()),
    }
}

/// Checks `fileno-limit` against the sysctl `fs.nr_open`, which not even root can exceed.
fn check_fileno_limit(requested: u64) -> Option<ContainerSetupProblem> {
    let host_limit = rlimits::max_open_files()?;
    if requested <= host_limit {
        return None;
    }
    let text = format!(
        "fileno-limit: {requested} exceeds the host's limit of {host_limit}; lower it, or raise the sysctl fs.nr_open"
    );
    Some(ContainerSetupProblem::Error(text))
}
