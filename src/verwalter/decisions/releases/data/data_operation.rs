//! Replaces the data directory in a restore, a move or a recovery.
//!
//! A process on a node prepares the new directory and drives the operation: it asks for the services to stop, and
//! then commits. If that process dies, its lease expires and the operation is aborted. The services start only
//! after a majority of the nodes has stored the commit or the abort, so no later leader can decide differently.
//!
//! 1. The new data is written to a directory beside the data directory, and flushed. The services keep running.
//! 2. The services stop. A move stops only those with a volume, and then copies the remaining changes.
//! 3. A majority of the nodes stores the new generation with the data node's machine ID.
//! 4. The data node renames the directory and starts the services. A former data node sets its directory aside.
//!
//! After a failure before step 3, the services return to the old data within 30 seconds. After step 3, the nodes
//! finish without the command. Releases wait from step 1 (in a move, from step 2) to step 3, and scheduled jobs from
//! step 2. A job or one-off command that is still running prevents the operation.
//!
//! Unless the owner declines, step 3 also makes the backup's release the running one, under its original name. A
//! release in progress is cancelled, and a deployment that arrived during the operation follows it. Later releases count
//! as rolled back, so a plain `rollback` does not choose them. `restore --undo` returns to the replaced release.
//!
//! A recovery is never automatic. After a boot, an application waits at most 15 seconds for a leader's schedule, so
//! an old data node that is cut off from the cluster can still accept writes.

use common::metrics::job::JobState;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::DataOperationKind::{Move, Recovery, Restore};
use verwalter_model::application::data::DataOperationPhase::{Aborted, Committed, Stopped, Stopping};
use verwalter_model::application::data::{
    ActiveData, DataOperation, DataOutcome, DataRequest, OPERATION_ACTION, OPERATION_LEASE, RetirementReason,
};

use super::DataStep;
use crate::releases::jobs::{JobChange, RunSelection};
use crate::releases::process::ScheduledProcess;
use crate::releases::rollout::{PendingRelease, Phase};
use crate::releases::{ApplicationView, Changes};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PendingDataOperation {
    pub operation: DataOperation,
    target_id: String,
    renewed_at: UnixTime,
    #[serde(default)]
    pub release: Option<PendingRelease>,
}

impl ApplicationView<'_, '_> {
    /// A restore also restarts the services without a volume, whose caches would not match the older data.
    pub fn is_paused(&self, process: &ScheduledProcess) -> bool {
        let pending = self.data.operation.as_ref();
        pending.is_some_and(|pending| process.spec.has_volume || pending.operation.kind != Move)
            || self.is_empty_copy()
    }
}

impl DataStep<'_> {
    pub(super) fn advance_data_operation(&mut self, changes: &mut Changes) {
        let is_serving = self
            .data
            .outcome
            .as_ref()
            .is_some_and(|outcome| outcome.is_serving || self.is_serving());
        if let Some(outcome) = &mut self.data.outcome {
            outcome.is_serving = is_serving;
        }
        self.expire_reservation();

        if let Some(pending) = self.data.operation.take() {
            self.data.operation = self.advance_operation(pending, changes);
        }
    }

    pub(super) fn handle_data_requests(&mut self, changes: &mut Changes) {
        let actions = self
            .input
            .actions
            .iter()
            .filter(|action| action.action == OPERATION_ACTION);
        for request in actions.filter_map(|action| serde_json::from_str(action.request.as_ref()?).ok()) {
            self.handle_data_request(request, changes);
        }
    }

    pub(super) fn explain_wait_for_data(&mut self) {
        let pending = self.data.operation.as_ref().map(|pending| &pending.operation);
        if let (Some(operation), Phase::Preparing { .. }) =
            (pending.or(self.data.reservation()), self.state.phase())
        {
            self.effects.waiting_for = Some(format!("the {} to finish", operation.kind));
        }
    }

    fn handle_data_request(&mut self, request: DataRequest, changes: &mut Changes) {
        let (operation, result) = match &request {
            DataRequest::Reserve(operation) => (operation, self.reserve(operation)),
            DataRequest::Begin(operation) => (operation, self.begin_operation(operation)),
            DataRequest::Renew(id) | DataRequest::Commit(id) | DataRequest::Abort(id) => {
                return self.continue_operation(&request, id, changes);
            }
        };
        if let Err(reason) = result {
            self.continue_operation(&DataRequest::Abort(operation.id.clone()), &operation.id, changes);
            self.record_outcome(operation, Some(reason));
        }
    }

    fn continue_operation(&mut self, request: &DataRequest, id: &str, changes: &mut Changes) {
        let reservation = &mut self.data.reservation;
        if let Some(held) = reservation.as_mut().filter(|held| held.operation.id == id) {
            held.renewed_at = self.now;
            reservation.take_if(|_| matches!(request, DataRequest::Abort(_)));
        }
        let Some(pending) = self
            .data
            .operation
            .as_mut()
            .filter(|pending| pending.operation.id == id)
        else {
            return;
        };
        match (request, pending.operation.phase) {
            (DataRequest::Renew(_), _) => pending.renewed_at = self.now,
            (DataRequest::Commit(_), Stopped) => {
                pending.operation.phase = Committed;
                if pending.operation.kind != Move {
                    // An unreachable node may have a job, which it would run on the new data when it returns.
                    changes.jobs.push(JobChange::Cancel(RunSelection::All));
                }
            }
            (DataRequest::Abort(_), Stopping | Stopped) => pending.operation.phase = Aborted,
            _ => {}
        }
    }

    fn begin_operation(&mut self, operation: &DataOperation) -> Result<(), String> {
        let target_id = self.check_operation(operation)?;
        let release = self.redeem_reservation(operation)?;
        self.clock.wake_at(self.now + OPERATION_LEASE);
        self.effects.changes.push(format!(
            "services stop for a {} to {}",
            operation.kind, operation.target
        ));
        self.data.operation = Some(PendingDataOperation {
            operation: DataOperation {
                phase: Stopping,
                ..operation.clone()
            },
            target_id,
            renewed_at: self.now,
            release,
        });
        Ok(())
    }

    pub(super) fn check_data_is_unchanged(&self, operation: &DataOperation) -> Result<(), String> {
        let (name, records) = (&self.input.name, &self.data);
        let generation = records.node.as_ref().map_or(0, |data| data.active.generation);
        if !self.settings.replica_nodes.is_empty() {
            return Err(format!(
                "{name} has replicated services, whose data only their own tools can replace"
            ));
        }
        // A node drives one operation at a time, so its earlier reservation belongs to a process that has died.
        let reservation = records.reservation.as_ref();
        if records.operation.is_some()
            || reservation.is_some_and(|held| held.operation.target != operation.target)
            || operation.replaced_generation != generation
        {
            return Err(format!(
                "another restore or move of {name} has begun; wait for its end"
            ));
        }
        Ok(())
    }

    /// Returns the machine ID of the target.
    fn check_operation(&self, operation: &DataOperation) -> Result<String, String> {
        let (name, target, data) = (&self.input.name, &operation.target, self.data.node.as_ref());
        self.check_data_is_unchanged(operation)?;
        let mut runs = self.jobs.runs().iter();
        if let Some((job, _)) =
            runs.find(|(_, run)| run.is_active() && self.input.node_if_up(&run.node).is_some())
        {
            return Err(format!(
                "the job {job} is running; wait for it, or run `vagga cancel --on {name} {job}`"
            ));
        }
        match (operation.kind, data, self.data.holder(self.input)) {
            (Restore, ..) if self.view().data_node()? != target => {
                return Err(format!("{target} is not the data node of {name}"));
            }
            (Move, Some(data), None) => {
                return Err(format!(
                    "the leader cannot reach {}; see `verwalter status`",
                    data.host
                ));
            }
            (Recovery, Some(data), Some(_)) => {
                return Err(format!(
                    "{} is reachable again, and still has the data",
                    data.host
                ));
            }
            _ => {}
        }
        // An older image may not be able to open the files. A recovery cannot wait for a rollout.
        if let Some(service) = self
            .view()
            .data_store_with_other_image(target)
            .filter(|_| operation.kind == Move)
        {
            return Err(format!(
                "{target} has another release of {service} than the data node; wait until the rollout has reached \
                 both nodes"
            ));
        }
        match self
            .input
            .node_if_up(target)
            .filter(|_| self.network.is_connected(target))
        {
            Some(node) if node.is_drained && operation.kind != Restore => Err(format!(
                "{target} is drained; choose another node, or run `verwalter drain --undo {target}`"
            )),
            Some(node) => Ok(node.id.clone()),
            None => Err(format!("{target} cannot run {name} now; see `verwalter status`")),
        }
    }

    fn advance_operation(
        &mut self,
        mut pending: PendingDataOperation,
        changes: &mut Changes,
    ) -> Option<PendingDataOperation> {
        pending.renewed_at = pending.renewed_at.min(self.now);
        let operation = &mut pending.operation;
        let has_target = self
            .input
            .node_if_up(&operation.target)
            .is_some_and(|node| node.id == pending.target_id);
        match operation.phase {
            Stopping | Stopped
                if self.clock.has_elapsed(pending.renewed_at, OPERATION_LEASE) || !has_target =>
            {
                operation.phase = Aborted
            }
            _ if !self.input.is_replicated => {}
            Stopping if self.have_services_stopped(operation) => operation.phase = Stopped,
            Stopping | Stopped => {}
            Committed => {
                self.switch_data(operation, &pending.target_id, pending.release, changes);
                return None;
            }
            Aborted => {
                let reason = format!(
                    "the {} was interrupted, and the data is unchanged",
                    operation.kind
                );
                self.effects.changes.push(reason.clone());
                self.record_outcome(operation, Some(reason));
                return None;
            }
        }
        Some(pending)
    }

    /// Only the data node is indispensable. Another node that is down or cannot apply its role has no volumes.
    fn have_services_stopped(&self, operation: &DataOperation) -> bool {
        let holder = self
            .data
            .node
            .as_ref()
            .filter(|_| operation.kind != Recovery)
            .map(|data| &data.host);
        self.input
            .previous
            .roles
            .iter()
            .all(|(host, role)| match self.input.node_if_up(host) {
                Some(node) if node.is_applied && node.has_reported => {
                    // A timer may have started a run just before the operation began.
                    node.jobs.values().all(|run| run.state != JobState::Running)
                        && node.services.iter().all(|(name, counts)| {
                            *counts == Default::default()
                                || role.entries.get(name).is_some_and(|entry| entry.instances > 0)
                        })
                }
                node => holder != Some(host) && node.is_none_or(|node| node.errors > 0),
            })
    }

    fn switch_data(
        &mut self,
        operation: &DataOperation,
        target_id: &str,
        release: Option<PendingRelease>,
        changes: &mut Changes,
    ) {
        let DataOperation {
            kind,
            target,
            generation,
            ..
        } = operation;
        let mut active = ActiveData {
            generation: *generation,
            source: Some(operation.directory.clone()),
            is_restored: *kind == Restore,
            ..ActiveData::default()
        };
        match (kind, &self.data.node) {
            (Move, Some(data)) => active.volumes.clone_from(&data.active.volumes),
            (Move, None) => {}
            (Restore | Recovery, _) => self.switch_code(operation, release, changes),
        }
        let retirement = match kind {
            Restore => None,
            Move => Some(RetirementReason::Moved),
            Recovery => Some(RetirementReason::Superseded),
        };
        self.set_data_node(target, target_id, active, retirement);
        self.effects.changes.push(format!(
            "the {kind} is complete: generation {generation} of the data is on {target}"
        ));
        self.record_outcome(operation, None);
    }

    fn record_outcome(&mut self, operation: &DataOperation, error: Option<String>) {
        self.data.outcome = Some(DataOutcome {
            id: operation.id.clone(),
            error,
            ..DataOutcome::default()
        });
    }

    /// Returns whether every service is ready and receives connections from all reachable nodes, and a restored
    /// release has responded.
    fn is_serving(&self) -> bool {
        let previous = &self.input.previous;
        let has_backend = |name: &String| {
            let service = previous
                .network
                .as_ref()
                .and_then(|network| network.services.get(name));
            service.is_some_and(|service| service.nodes.values().any(|node| node.weight > 0))
        };
        let is_ready = |host: &String| {
            self.input.node_if_up(host).is_none_or(|node| {
                node.is_applied
                    && node.is_network_applied
                    && !self.input.readiness(host, |_| true).is_degraded
            })
        };
        self.data.report(self.input).is_some()
            && !self.view().awaits_root_response()
            && previous.roles.keys().all(is_ready)
            && self
                .rollout
                .services(self.state.running())
                .all(|(name, _)| has_backend(name))
    }
}
