//! Takes over the containers that are already running when `lithos_tree` starts. They exist if `lithos_tree`
//! has re-executed itself for a reload, or if a previous `lithos_tree` died.

pub mod adoption;
pub mod handover;
pub mod knots;

use std::path::Path;

use common::daemon::journal::DaemonLogger;
use sys::time::MonotonicTime;

use self::adoption::AdoptedContainer;
use super::configuration::last_good;
use super::containers::ContainerManager;
use super::containers::container_handle::ContainerHandle;
use super::job_store::JobRunStore;
use super::lifecycle::ContainerSupervisionStateMachine;

/// Loads the last valid configuration, which is saved in the directory `runtime`, into the state machine
/// `lifecycle`.
pub fn restore(lifecycle: &mut ContainerSupervisionStateMachine, runtime: &Path, journal: &DaemonLogger) {
    match last_good::read(runtime) {
        Ok(entries) => lifecycle.restore(entries),
        Err(e) => journal.error(&format!(
            "cannot read the last good configuration: {e}; the supervisor has no fallback for invalid \
             configuration files, so run `lithos check` and fix any errors"
        )),
    }
}

/// Finds and adopts the running containers that were started with the master configuration file `master`.
/// Returns the name and init PID of each adopted container whose record file has yet to be written.
pub fn adopt(
    lifecycle: &mut ContainerSupervisionStateMachine,
    containers: &mut ContainerManager,
    jobs: &mut JobRunStore,
    master: &Path,
    knot: &Path,
    journal: &DaemonLogger,
) -> Vec<(String, i32)> {
    let timeout = Some(adoption::SETUP_TIMEOUT);
    let findings = adoption::scan_containers(containers.records(), master, knot, timeout);
    let warnings = findings.log_messages.iter();
    warnings.for_each(|warning| journal.warn(warning));
    for (pid, name) in &findings.strays {
        journal.error(&format!(
            "Stray container {name:?} (pid: {pid}): no lithos_tree supervises it; stop it with kill {pid}"
        ));
    }
    lifecycle.counters.unknown = findings.strays.len() as u64;
    // Read the exit records of finished jobs before they are removed with the stale records.
    jobs.recover(containers.records(), |name| {
        findings.adopted.iter().any(|found| found.container.name == name)
    });
    for name in &findings.stale {
        if let Err(e) = containers.records().remove(name) {
            journal.warn(&format!(
                "cannot remove the record of the exited container {name}: {e}; delete knots/{name}.json in \
                 runtime-dir (default /run/lithos)"
            ));
        }
    }
    let adopted = findings.adopted.into_iter();
    let unrecorded = adopted.filter_map(|container| adopt_one(lifecycle, containers, container, journal));
    let unrecorded = unrecorded.collect();
    containers.recover_sockets(lifecycle.socket_users());
    unrecorded
}

/// Adopts one running container. Returns its name and init PID if the caller still has to write the
/// container's record file.
fn adopt_one(
    lifecycle: &mut ContainerSupervisionStateMachine,
    containers: &mut ContainerManager,
    container: AdoptedContainer,
    journal: &DaemonLogger,
) -> Option<(String, i32)> {
    let (name, pid, ready) = (
        container.container.name.clone(),
        container.container.pid,
        container.container.ready,
    );
    if !lifecycle.adopt(container.container, MonotonicTime::now()) {
        journal.error(&format!(
            "Stray container {name:?} (pid: {pid}): another container with this name is already supervised; \
             stop this one with kill {pid}"
        ));
        lifecycle.counters.unknown += 1;
        return None;
    }
    journal.warn(&format!("Taking over container {name:?} (pid: {pid})"));
    containers.adopt(
        &name,
        ContainerHandle::adopted(pid, container.is_child, container.pidfd, ready != Some(true)),
    );
    (!container.has_record).then_some((name, pid))
}
