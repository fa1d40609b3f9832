//! Starts containers in existing namespaces, such as a shared network namespace and the user namespace that
//! owns it.
//!
//! Only file descriptors keep these namespaces alive. For each container, a short-lived *spawner* process
//! enters the namespaces, forks the container's init process as a child of the main vagga process, and exits.
//! Containers can therefore start and restart at any time without a long-running helper process.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;

use common::container::sysctl::SysctlNamespace;
use sys::process::{
    self, ChildProcess, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags,
};
use sys::{namespace, pidfd};
use vagga_base::failure::{VaggaError, exit};
use vagga_base::ids::{method_inside, translate_to_namespace};

use crate::network::namespaces::JoinableNetworkNamespaces;
use crate::planning::spec::{GeneratedDnsFileContents, VaggaProcessSpec};
use crate::planning::sysctls;
use crate::supervision::init_channel::{InitProcessChannel, LauncherToInitMessage};
use crate::supervision::launcher::{ContainerProcessHandle, RunningCommandEventLoop};
use crate::supervision::terminal::HANDLED_SIGNALS;

/// An existing network that a single command joins instead of the host's network.
#[derive(Debug)]
pub struct NetworkToJoin {
    pub namespaces: JoinableNetworkNamespaces,
    /// The name resolution files of the network. If `None`, the host's files are used.
    pub name_resolution: Option<GeneratedDnsFileContents>,
}

/// Starts `process` in the namespaces of `network`. Fails with exit code 121.
pub fn start(
    network: &JoinableNetworkNamespaces,
    launcher: &RunningCommandEventLoop,
    process: &VaggaProcessSpec,
) -> Result<ContainerProcessHandle, VaggaError> {
    let (ours, theirs) = InitProcessChannel::pair().map_err(spawn_error)?;
    let run_helper = |pid_writer| {
        spawn(network, launcher, process, (&ours, theirs), pid_writer).inspect_err(|e| {
            common::report!(
                "vagga: cannot start the container in its network namespace: {e}; run `vagga doctor` to check this host"
            )
        })
    };
    // If the helper process failed after forking the container's init process, the init process exits when its channel
    // is closed.
    let init = fork_through_helper(run_helper)
        .map_err(spawn_error)?
        .ok_or_else(|| {
            VaggaError::new("cannot start the container in its network namespace; see the error above")
        })?;
    Ok(ContainerProcessHandle::new(process, init, ours))
}

/// Calls `run_helper` in a short-lived process, which forks with `clone_parent` and writes the new PID to the file.
/// Returns that new child of this process, or `None` if the helper has failed.
pub(crate) fn fork_through_helper(
    run_helper: impl FnOnce(File) -> io::Result<()>,
) -> io::Result<Option<ChildProcess>> {
    let (pid_reader, pid_writer) = process::pipe()?;
    let ForkParentOrChild::Parent(helper) = process::fork(NamespaceFlags::empty())? else {
        drop(pid_reader);
        let result = run_helper(File::from(pid_writer));
        process::exit_now(if result.is_ok() { 0 } else { exit::LAUNCHER.into() })
    };
    // `run_helper` can own descriptors that only the child may keep.
    drop((run_helper, pid_writer));
    let mut pid_bytes = [0; 4];
    let read_result = File::from(pid_reader).read_exact(&mut pid_bytes);
    match process::wait(Some(helper.pid), ChildWaitOptions::default())? {
        Some((_, ChildWaitStatus::Exited(0))) => read_result?,
        _ => return Ok(None),
    }
    let pid = i32::from_ne_bytes(pid_bytes);
    let pidfd = pidfd::open(pid).ok();
    Ok(Some(ChildProcess { pid, pidfd }))
}

/// Forks the container's init process, reports its PID, writes its UID and GID maps and sends it the start
/// message. Runs in a short-lived helper process that enters the namespaces of `network`.
fn spawn(
    network: &JoinableNetworkNamespaces,
    launcher: &RunningCommandEventLoop,
    process: &VaggaProcessSpec,
    (ours, theirs): (&InitProcessChannel, InitProcessChannel),
    mut pid_writer: File,
) -> io::Result<()> {
    if let Some(user) = &network.user {
        namespace::setns(user.as_fd(), NamespaceFlags::USER)?;
    }
    namespace::setns(network.net.as_fd(), NamespaceFlags::NET)?;
    sysctls::apply(&process.ids.limits, SysctlNamespace::Network)?;
    if let Some(uts) = &network.uts {
        namespace::setns(uts.as_fd(), NamespaceFlags::UTS)?;
    }
    process::set_parent_death_signal(libc::SIGKILL)?;
    let mut namespaces = NamespaceFlags::MOUNT | NamespaceFlags::PID | NamespaceFlags::IPC;
    if network.outer_id_maps.is_some() {
        namespaces = namespaces | NamespaceFlags::USER;
    }
    let options = process::ForkOptions {
        blocked_signals: &HANDLED_SIGNALS,
        clone_parent: true,
        ..namespaces.into()
    };
    let ForkParentOrChild::Parent(ChildProcess { pid, .. }) = process::fork(options)? else {
        launcher.run_init_process(process, theirs);
    };
    pid_writer.write_all(&pid.to_ne_bytes())?;
    if let Some((uids, gids)) = &network.outer_id_maps {
        let uid = translate_to_namespace(&process.maps.uid, uids)?;
        let gid = translate_to_namespace(&process.maps.gid, gids)?;
        namespace::write_maps(pid, &uid, &gid, &method_inside(&process.maps.method))?;
    }
    ours.message(LauncherToInitMessage::Begin)
}

fn spawn_error(e: io::Error) -> VaggaError {
    VaggaError::new(format!(
        "cannot start the container in its network namespace: {e}; check the process and open file limits \
         (`ulimit -a`)"
    ))
}
