//! Runs a single command. Also contains the banner and cleanup code that is shared with service groups.

use std::time::{Duration, Instant};

use crate::vagga::config::command::CommonCommandOptions;
use crate::vagga::failure::VaggaError;
use crate::vagga::run::planning::environ::LOOPBACK_HOSTS;
use crate::vagga::run::planning::spec::VaggaProcessSpec;
use crate::vagga::run::setup::persistent::PendingVolumeInit;
use crate::vagga::run::setup::spawner;

use super::background::PrerequisiteServices;
use super::control_socket::ServiceGroupControlSocket;
use super::group::{LauncherSupervisionMode, ServiceGroupStateMachine, ServiceSupervisionRules};
use super::launcher::{RunningCommandEventLoop, ServiceProcessTable};

/// Runs `process` and returns its exit code. `register` is called after the start, and returns the control
/// socket through which other terminals reach the command.
pub fn run(
    mut process: VaggaProcessSpec,
    common: &CommonCommandOptions,
    prerequisites: &PrerequisiteServices<'_>,
    register: impl FnOnce() -> Option<ServiceGroupControlSocket>,
) -> Result<u8, VaggaError> {
    let mut launcher = RunningCommandEventLoop::new(None, None)?;
    launcher.set_prerequisites(prerequisites.services);
    // When joining the network of a prerequisite, do not create another one.
    process.isolate_network &= prerequisites.network.is_none();
    if !prerequisites.services.is_empty() {
        process.environ.bypass_proxy_for(&LOOPBACK_HOSTS);
    }
    let mut group = ServiceGroupStateMachine::new(LauncherSupervisionMode::Single);
    group.add("command", ServiceSupervisionRules::default());
    launcher.lend_terminal(&process, &mut group);
    let mut running = Some(match prerequisites.network {
        Some(network) => spawner::start(network, &launcher, &process)?,
        None => launcher.start(&process)?,
    });
    // Close our copy of the socket, now that the command has inherited it.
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

/// Schedules the command's banner, which is printed `banner-delay` seconds from now.
pub fn set_banner(launcher: &mut RunningCommandEventLoop, common: &CommonCommandOptions) {
    if let Some(text) = &common.banner {
        let delay = Duration::from_secs(common.banner_delay.unwrap_or(0).into());
        launcher.add_banner(Instant::now() + delay, text.clone());
    }
}

/// Cleans up after all processes have exited. Removes transient roots, and commits initialized volumes if the
/// command succeeded.
///
/// A fatal signal is returned as an exit code rather than raised, so that the caller can also stop the
/// prerequisite services.
pub fn finish(
    launcher: &RunningCommandEventLoop,
    processes: Vec<VaggaProcessSpec>,
    result: Result<u8, VaggaError>,
) -> Result<u8, VaggaError> {
    let mut pending_volumes = Vec::new();
    for process in processes {
        // Dropping the rest of `process` removes its transient root.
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
