//! Runs a single command. Also contains code that is shared with service groups: printing the command's
//! `banner` message, and cleaning up after exit.

use std::time::{Duration, Instant};

use common::service::CommonCommandOptions;
use vagga_base::failure::VaggaError;

use super::background::PrerequisiteServices;
use super::control_socket::ServiceGroupControlSocket;
use super::group::{LauncherSupervisionMode, ServiceGroupStateMachine, ServiceSupervisionRules};
use super::launcher::{RunningCommandEventLoop, ServiceProcessTable};
use super::output::{ServiceOutputForwarder, ServiceStdinSource};
use crate::network::namespaces::JoinableNetworkNamespaces;
use crate::planning::environ::LOOPBACK_HOSTS;
use crate::planning::spec::VaggaProcessSpec;
use crate::setup::persistent::PendingVolumeInit;
use crate::setup::service_record::ServiceRecord;
use crate::setup::spawner;

/// Runs `process` and returns its exit code. `register` is called after the process has started. It returns
/// the control socket through which vagga commands in other terminals, such as `stop`, reach the command.
pub fn run(
    process: VaggaProcessSpec,
    common: &CommonCommandOptions,
    prerequisites: &PrerequisiteServices<'_>,
    register: impl FnOnce() -> Option<ServiceGroupControlSocket>,
) -> Result<u8, VaggaError> {
    run_named("command", process, common, prerequisites, register)
}

/// Like [`run`]. Control requests refer to the process as `name`.
pub fn run_named(
    name: &str,
    mut process: VaggaProcessSpec,
    common: &CommonCommandOptions,
    prerequisites: &PrerequisiteServices<'_>,
    register: impl FnOnce() -> Option<ServiceGroupControlSocket>,
) -> Result<u8, VaggaError> {
    let mut launcher = RunningCommandEventLoop::new(None, None)?;
    launcher.set_prerequisites(prerequisites.services);
    // If the command joins the network of a prerequisite service group, do not create another isolated
    // network.
    process.isolate_network &= prerequisites.network.is_none();
    if !prerequisites.services.is_empty() {
        process.environ.bypass_proxy_for(&LOOPBACK_HOSTS);
    }
    let mut group = ServiceGroupStateMachine::new(LauncherSupervisionMode::Single);
    group.add(name, ServiceSupervisionRules::default());
    launcher.lend_terminal(&process, &mut group);
    let mut running = Some(match prerequisites.network {
        Some(network) => spawner::start(network, &launcher, &process)?,
        None => launcher.start(&process)?,
    });
    // Close vagga's copy of the `pass-tcp-socket` listening socket, now that the command has inherited it.
    process.socket = None;
    set_banner(&mut launcher, common);
    launcher.set_control_socket(register());
    let mut starter = |_: &RunningCommandEventLoop, _: usize| {
        let already_started = || {
            VaggaError::new("internal error: the command has already been started; please report this bug")
        };
        running.take().ok_or_else(already_started)
    };
    let result = launcher.supervise(&mut group, &mut ServiceProcessTable::new(1, &mut starter));
    finish(&launcher, vec![process], result)
}

/// Runs `process` in a process of `detach::spawn`, which returns once the program runs. The output goes to the log in
/// `record`.
pub fn run_detached(
    record: &ServiceRecord,
    mut process: VaggaProcessSpec,
    network: Option<&JoinableNetworkNamespaces>,
    control_socket: Option<ServiceGroupControlSocket>,
) -> Result<u8, VaggaError> {
    let mut output = ServiceOutputForwarder::new(&[&record.service], vec![ServiceStdinSource::OpenPipe]);
    output.log.attach(0, Some(record));
    let mut launcher = RunningCommandEventLoop::new(None, Some(output))?;
    launcher.set_control_socket(control_socket);
    launcher.detaches_after_exec = true;
    process.service.reports_exec = true;
    process.isolate_network &= network.is_none();
    let mut group = ServiceGroupStateMachine::new(LauncherSupervisionMode::Single);
    group.add(&record.service, ServiceSupervisionRules::default());
    let mut starter = |launcher: &RunningCommandEventLoop, _: usize| match network {
        Some(network) => spawner::start(network, launcher, &process),
        None => launcher.start(&process),
    };
    let result = launcher.supervise(&mut group, &mut ServiceProcessTable::new(1, &mut starter));
    finish(&launcher, vec![process], result)
}

/// Schedules the message in the command's `banner` key to be printed `banner-delay` seconds from now.
pub fn set_banner(launcher: &mut RunningCommandEventLoop, common: &CommonCommandOptions) {
    if let Some(text) = &common.banner {
        let delay = Duration::from_secs(common.banner_delay.unwrap_or(0).into());
        launcher.add_banner(Instant::now() + delay, text.clone());
    }
}

/// Cleans up after all processes have exited. Removes temporary writable root file systems. If the command
/// succeeded, marks the volumes that it has set up as initialized.
///
/// If vagga received a fatal signal, the signal is returned as an exit code and not raised again. The caller
/// can then still stop the prerequisite services.
pub fn finish(
    launcher: &RunningCommandEventLoop,
    processes: Vec<VaggaProcessSpec>,
    result: Result<u8, VaggaError>,
) -> Result<u8, VaggaError> {
    let mut pending_volumes = Vec::new();
    for process in processes {
        // Dropping the rest of `process` removes its temporary writable root file system.
        pending_volumes.extend(process.pending_volumes);
    }
    if let Some(signal) = launcher.fatal_signal() {
        return Ok(128 + signal as u8);
    }
    let code = result?;
    if code == 0 {
        pending_volumes
            .into_iter()
            .try_for_each(PendingVolumeInit::commit)?;
    }
    Ok(code)
}
