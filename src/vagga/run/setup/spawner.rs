//! Starts containers in existing namespaces, such as a shared network namespace and the user namespace that
//! owns it.
//!
//! Only file descriptors keep these namespaces alive. For each container, a short-lived *spawner* process
//! enters the namespaces, forks the container's init process as a child of the main vagga process, and exits.
//! Containers can therefore start and restart at any time without a long-running helper process.

use std::io;
use std::os::fd::AsFd;

use common::container::sysctl::SysctlNamespace;
use sys::process::{self, ChildProcess, ForkParentOrChild, HelperProcess, NamespaceFlags};
use sys::{namespace, pidfd};
use vagga_base::failure::VaggaError;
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
    // If the helper process fails after forking the container's init process, the init process exits when its channel
    // is closed.
    let init =
        fork_through_helper(|| spawn(network, launcher, process, (&ours, theirs))).map_err(spawn_error)?;
    Ok(ContainerProcessHandle::new(process, init, ours))
}

/// Calls `spawn` in a short-lived process. It must fork with `clone_parent`, and return the new PID.
pub(crate) fn fork_through_helper(spawn: impl FnOnce() -> io::Result<i32>) -> io::Result<ChildProcess> {
    let mut helper = HelperProcess::start(NamespaceFlags::empty(), |parent| {
        parent.send_value(&spawn()?.to_ne_bytes(), &[])
    })?;
    let (bytes, _) = helper.receive_value()?;
    let pid = i32::from_ne_bytes(bytes.as_slice().try_into().map_err(io::Error::other)?);
    let pidfd = pidfd::open(pid).ok();
    Ok(ChildProcess { pid, pidfd })
}

/// Forks the container's init process, writes its UID and GID maps and sends it the start message.
/// Returns its PID. Runs in a short-lived helper process that enters the namespaces of `network`.
fn spawn(
    network: &JoinableNetworkNamespaces,
    launcher: &RunningCommandEventLoop,
    process: &VaggaProcessSpec,
    (ours, theirs): (&InitProcessChannel, InitProcessChannel),
) -> io::Result<i32> {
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
    if let Some((uids, gids)) = &network.outer_id_maps {
        let uid = translate_to_namespace(&process.maps.uid, uids)?;
        let gid = translate_to_namespace(&process.maps.gid, gids)?;
        namespace::write_maps(pid, &uid, &gid, &method_inside(&process.maps.method))?;
    }
    ours.message(LauncherToInitMessage::Begin)?;
    Ok(pid)
}

fn spawn_error(e: io::Error) -> VaggaError {
    VaggaError::new(format!(
        "cannot start the container in its network namespace: {e}; run `vagga doctor` to check this host"
    ))
}
