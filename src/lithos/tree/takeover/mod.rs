//! Takes over the containers that are already running when `lithos_tree` starts. They are either handed over
//! by the previous program during a reload or left behind by a supervisor that died.

pub mod adoption;
pub mod former;
pub mod handover;
pub mod knots;

use std::path::Path;

use self::adoption::Adopted;
use super::configuration::last_good;
use super::containers::live::Live;
use super::containers::Containers;
use super::lifecycle::Lifecycle;
use crate::daemon::journal::Journal;
use crate::sys::monotonic;

/// Restores the saved last good configuration into `lifecycle`.
pub fn restore(lifecycle: &mut Lifecycle, runtime: &Path, journal: &Journal) {
    match last_good::read(runtime) {
        Ok(known) => lifecycle.restore(known),
        Err(e) => journal.error(&format!(
            "cannot read the last good configuration: {e}; a sandbox with invalid files has no saved \
             configuration to fall back to, so check the files with lithos check"
        )),
    }
}

/// Finds and adopts the running containers that use the master file `master`. Returns the name and init PID
/// of each adopted container without a record.
pub fn adopt(
    lifecycle: &mut Lifecycle,
    containers: &mut Containers,
    master: &Path,
    knot: &Path,
    journal: &Journal,
) -> Vec<(String, i32)> {
    let patience = Some(adoption::PATIENCE);
    let findings = adoption::find(containers.records(), master, knot, patience);
    let remarks = findings.remarks.iter();
    remarks.for_each(|remark| journal.warn(remark));
    for (pid, name) in &findings.strays {
        journal.error(&format!(
            "Stray container {name:?} (pid: {pid}): no lithos_tree supervises it; stop it with kill"
        ));
    }
    lifecycle.figures.unknown = findings.strays.len() as u64;
    for name in &findings.stale {
        if let Err(e) = containers.records().remove(name) {
            journal.warn(&format!(
                "cannot remove the container record of {name}: {e}; the container has exited; check that \
                 runtime-dir is writable, then delete knots/{name}.json in it"
            ));
        }
    }
    let adopted = findings.adopted.into_iter();
    let unrecorded = adopted.filter_map(|one| adopt_one(lifecycle, containers, one, journal));
    let unrecorded = unrecorded.collect();
    containers.recover_sockets(lifecycle.in_use());
    unrecorded
}

/// Adopts one container. Returns its name and init PID if it still needs a record.
fn adopt_one(
    lifecycle: &mut Lifecycle,
    containers: &mut Containers,
    one: Adopted,
    journal: &Journal,
) -> Option<(String, i32)> {
    let (name, pid, ready) = (one.found.name.clone(), one.found.pid, one.found.ready);
    if !lifecycle.adopt(one.found, monotonic::millis()) {
        journal.error(&format!(
            "Stray container {name:?} (pid: {pid}): another container with this name is already supervised; \
             stop this one with kill"
        ));
        lifecycle.figures.unknown += 1;
        return None;
    }
    journal.warn(&format!("Taking over container {name:?} (pid: {pid})"));
    containers.adopt(&name, Live::found(pid, one.ours, one.pidfd, ready.is_none()));
    if one.recorded {
        return None;
    }
    if let Err(e) = former::rename_files(containers.states(), containers.records().dir(), &name) {
        journal.warn(&format!(
            "container {name} was taken over from the previous supervisor and stays supervised, \
                 but its files {name}~* in state-dir and runtime-dir cannot be renamed: {e}; restart \
                 the container to recreate them"
        ));
    }
    Some((name, pid))
}
