//! Copies changed project files into a running service.

use std::io;
use std::path::Path;

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use sys::process::{self, ChildWaitStatus, ForkParentOrChild, NamespaceFlags};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::{ServiceSpec, VaggaProject, VaggaVolumeConfig};

use super::{WatchedChanges, join, source_metadata, unless_unavailable};
use crate::planning::volumes::{DefaultMountConvention, PROJECT_MOUNT_POINT};
use crate::session::ServiceSettingOverrides;
use crate::supervision::container_exec;

/// Applies `changes` to the service whose init process is `pid`, and runs the rule's program.
pub fn apply(
    project: &VaggaProject,
    service: &ServiceSpec,
    pid: i32,
    changes: &WatchedChanges,
) -> Result<(), VaggaError> {
    if let Some(target) = &changes.rule.target {
        in_child_process("copy the changed files", || {
            copy_changes(project, service, pid, changes, target).map(|()| 0)
        })?;
    }
    if changes.rule.exec.is_empty() {
        return Ok(());
    }
    let overrides = ServiceSettingOverrides {
        user: None,
        work_dir: None,
        environ: Vec::new(),
    };
    in_child_process("run the command of the watch rule", || {
        container_exec::run(pid, &changes.rule.exec, &overrides)
    })
}

/// Keeps the namespaces and the signal mask of this process unchanged.
fn in_child_process(action: &str, work: impl FnOnce() -> Result<u8, VaggaError>) -> Result<(), VaggaError> {
    let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty()).with_action(action)? else {
        process::exit_now(
            work()
                .inspect_err(|e| common::report!("vagga: {}", e.report()))
                .unwrap_or(1)
                .into(),
        );
    };
    match child.wait().with_action(action)? {
        ChildWaitStatus::Exited(0) => Ok(()),
        _ => Err(VaggaError::new(format!("cannot {action}; see the output above"))),
    }
}

fn copy_changes(
    project: &VaggaProject,
    service: &ServiceSpec,
    pid: i32,
    changes: &WatchedChanges,
    target: &Path,
) -> Result<(), VaggaError> {
    let source = ConfinedRootDir::open(&project.root).with_path("open", &project.root)?;
    let root = container_exec::enter_root(pid).with_action("enter the service")?;
    let mut volumes = project
        .config
        .containers
        .get(&service.container)
        .map(|container| container.volumes.clone())
        .unwrap_or_default();
    volumes.extend(service.volumes.clone());
    // A write to a bind mount would change the host's files.
    let is_on_host = |path: &Path| match volumes.iter().rfind(|(point, _)| path.starts_with(point)) {
        Some((_, volume)) => matches!(
            volume,
            VaggaVolumeConfig::BindRW(_) | VaggaVolumeConfig::BindRO(_)
        ),
        None => path.starts_with(PROJECT_MOUNT_POINT) && !DefaultMountConvention::of(service).hides_project(),
    };
    let resolve = |relative: &Path| {
        let path = join(target, relative);
        let real = path
            .parent()
            .zip(path.file_name())
            .and_then(|(dir, name)| Some(Path::new("/").join(root.resolve_symlinks(dir).ok()?).join(name)));
        (!is_on_host(&path))
            .then(|| real.unwrap_or(path))
            .filter(|path| !is_on_host(path))
    };
    let mut result = Ok(());
    for relative in changes.removed.iter().rev() {
        let Some(path) =
            resolve(relative).filter(|path| !volumes.keys().any(|point| point.starts_with(path)))
        else {
            continue;
        };
        // The target itself may have other files of the image.
        if !relative.as_os_str().is_empty() || root.open_dir(&path).is_err() {
            result = result.and(
                unless_unavailable(root.remove_all(&path))
                    .map(drop)
                    .with_path("remove", &path),
            );
        }
    }
    for relative in &changes.changed {
        if let Some(to) = resolve(relative) {
            result = result.and(
                copy_entry(&source, &join(&changes.rule.path, relative), relative, &root, &to)
                    .with_path("write", &to),
            );
        }
    }
    result
}

fn copy_entry(
    project: &ConfinedRootDir,
    from: &Path,
    relative: &Path,
    root: &ConfinedRootDir,
    to: &Path,
) -> io::Result<()> {
    let Some(stat) = unless_unavailable(source_metadata(project, from, relative))? else {
        return Ok(());
    };
    let is_dir = stat.kind() == FileKind::Dir;
    if root.open_dir(to).is_ok() {
        match from.file_name().filter(|_| relative.as_os_str().is_empty()) {
            _ if is_dir => return Ok(()),
            // As with `COPY`, the target of a single file can be its directory.
            Some(name) => return copy_entry(project, from, name.as_ref(), root, &to.join(name)),
            None => root.rmdir(to).or_else(|_| root.unlink(to))?,
        }
    }
    // The service must keep its access, so the entry gets the owner of its predecessor or its directory.
    let owner = to
        .ancestors()
        .find_map(|path| root.lstat(path).ok())
        .ok_or(io::ErrorKind::NotFound)?;
    root.mkdir_all(to.parent().unwrap_or(to), 0o755)?;
    if is_dir {
        root.remove_all(to)?;
        return root
            .mkdir(to, 0o755)
            .and_then(|()| root.chown(to, owner.uid, owner.gid));
    }
    // A server that reloads must never read half a file.
    let temporary = to.with_file_name(".vagga-sync~");
    root.remove_all(&temporary)?;
    if stat.kind() == FileKind::Symlink {
        root.symlink(project.read_link(from)?, &temporary)?;
    } else {
        io::copy(
            &mut project.open_read(from)?,
            &mut root.create_new(&temporary, 0o600)?,
        )?;
        root.chmod(&temporary, if stat.mode & 0o100 == 0 { 0o644 } else { 0o755 })?;
    }
    root.chown(&temporary, owner.uid, owner.gid)?;
    root.rename(&temporary, to)
}
