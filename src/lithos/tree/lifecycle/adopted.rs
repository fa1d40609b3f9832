//! Initializes the supervisor's state machine after a restart, with the containers that are already running
//! and with the last valid configuration that was saved to disk.

use std::collections::BTreeMap;

use lifecycle::{Phase, Readiness, RestartCounts, ServiceLifecycle};
use sys::fs::InodeAndBirthTime;
use sys::time::MonotonicTime;

use super::ContainerSupervisionStateMachine;
use super::claims::ClaimedDirsAndAddress;
use super::desired::{DesiredDaemonConfig, split_name};
use super::group::{DaemonInstanceGroup, DesiredDaemonConfigStatus};
use super::slot::SupervisedContainerInstance;
use crate::instance::ContainerInstanceConfig;

/// A container that was already running when the supervisor started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoveredContainer {
    /// The instance name, `SANDBOX/PROCESS.N`.
    pub name: String,
    /// The PID of the container's init process.
    pub pid: i32,
    /// The JSON configuration of the instance that the container runs.
    pub json: String,
    /// The identity of the container's image, if known.
    pub image: Option<InodeAndBirthTime>,
    /// The start time. An unknown start time is treated as the time of adoption.
    pub started: Option<MonotonicTime>,
    pub counts: RestartCounts,
    /// The result of the readiness check, or `None` if it is still pending.
    pub ready: Option<bool>,
    /// The persistent volume directories and the IP address that the container uses, according to its on-disk
    /// record. `None` if the record is missing or lacks them.
    pub claims: Option<ClaimedDirsAndAddress>,
}

impl ContainerSupervisionStateMachine {
    /// Applies the saved configuration `last_good` to each processes file entry whose current configuration
    /// has not been read successfully yet.
    pub fn restore(&mut self, last_good: BTreeMap<String, DesiredDaemonConfig>) {
        for (key, entry) in last_good {
            let group = self
                .groups
                .entry(key)
                .or_insert_with(DaemonInstanceGroup::unknown);
            if group.desired == DesiredDaemonConfigStatus::Unknown {
                group.desired = DesiredDaemonConfigStatus::Is(entry);
            }
        }
    }

    /// Starts supervising a container that was already running when the supervisor started. Must be called
    /// before `configure`.
    ///
    /// Returns `false` if the name is invalid or a container with that name is already alive.
    pub fn adopt(&mut self, found: DiscoveredContainer, now: MonotonicTime) -> bool {
        let Some((key, index)) = split_name(&found.name) else {
            return false;
        };
        let group = self
            .groups
            .entry(key.to_string())
            .or_insert_with(DaemonInstanceGroup::unknown);
        if group.slots.get(&index).is_some_and(|slot| slot.json().is_some()) {
            return false;
        }
        let is_job = ContainerInstanceConfig::is_job(&found.json);
        if is_job {
            self.started_jobs.insert(key.to_string(), found.json.clone());
        }
        let readiness = if is_job || found.ready == Some(true) {
            Readiness::Ready
        } else {
            Readiness::Pending(None)
        };
        let slot_start = found.started.unwrap_or(now).min(now);
        let slot = SupervisedContainerInstance {
            life: ServiceLifecycle::resume(Phase::Running(readiness), Some(slot_start), found.counts),
            json: Some(found.json),
            pid: Some(found.pid),
            image: group.entry().and_then(|entry| entry.instance(index)?.image),
            claims: found.claims,
            is_job,
            ..SupervisedContainerInstance::default()
        };
        group.slots.insert(index, slot);
        group.record_image(index, found.image);
        group.infer_missing_claims();
        let probation_end = group.probation_end(index, slot_start).filter(|at| *at > now);
        if let Some(slot) = group.slots.get_mut(&index) {
            slot.probation_end = probation_end.filter(|_| slot.life.is_serving());
        }
        if is_job {
            return true;
        }
        self.counters.update(key, |counts| {
            counts.running += 1;
            counts.last_start = counts.last_start.max(slot_start);
        });
        true
    }
}
