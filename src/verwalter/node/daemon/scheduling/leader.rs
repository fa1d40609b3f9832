//! The duties of the leader: follows the election, publishes new schedules and rolls schedules back.

use std::rc::Rc;

use cluster::ClockReading;
use cluster::http::{HttpConnectionId, HttpResponse};
use verwalter_model::application::status::has_application_state;
use verwalter_model::schedule::ClusterSchedule;

use crate::daemon::VerwalterDaemon;
use crate::schedule_store::rollback;

impl VerwalterDaemon {
    /// Informs the scheduler whether this node is the leader, and in which election epoch. If this node has
    /// lost the leadership, clients that wait for the scheduler receive an error.
    pub fn sync_leader_epoch(&mut self) {
        let status = self.network.status();
        let epoch = status.is_leader.then_some(status.epoch);
        if epoch != self.scheduling.epoch {
            for (id, response) in self.scheduling.commits.cancel() {
                self.server.respond(id, response);
            }
        }
        for id in self.scheduling.set_epoch(epoch) {
            let response = HttpResponse::error(
                503,
                "this node is no longer the leader; send the request to the new leader (`verwalter \
                 status` shows which node that is)",
            );
            self.server.respond(id, response);
        }
    }

    /// Advances the scheduler and publishes the schedule that it produces. `is_readable` means that the
    /// scheduler process has output.
    pub fn advance_scheduler(&mut self, is_readable: bool, now: ClockReading) {
        let is_committed = |stamp: &_| self.network.is_committed(stamp);
        for (id, response) in self.scheduling.commits.poll(is_committed, now.monotonic) {
            self.server.respond(id, response);
        }
        let has_applications = !self.distribution.deployments().applications.is_empty();
        let had_applications = self
            .network
            .exchange()
            .last()
            .is_some_and(|last| has_application_state(last.data()));
        self.instances.set_has_applications(has_applications, now);
        self.scheduling
            .allow_builtin(has_applications || had_applications, now);
        self.scheduling
            .observe_members(self.network.election().members(), now);
        if self.network.take_progress() | self.instances.take_role_changes() {
            self.scheduling.on_node_progress(now);
        }
        self.network
            .set_eligible(!self.scheduling.scheduler().has_load_failed());
        if self.scheduling.should_resign(now) {
            self.network.resign(now.monotonic);
        }
        if !is_readable && self.scheduling.deadline().is_none_or(|at| now.monotonic < at) {
            return;
        }
        let inputs = (&self.metrics, &self.instances, &self.distribution);
        let output = self
            .scheduling
            .poll(&mut self.network, &self.options, inputs, now);
        for (id, response) in output.responses {
            self.server.respond(id, response);
        }
        if let Some(schedule) = output.schedule {
            self.publish_schedule(schedule, output.acknowledgements, now);
        }
    }

    /// Applies a schedule from this leader locally and replicates it to all other nodes.
    /// The `responses` are sent once a quorum has saved it.
    fn publish_schedule(
        &mut self,
        schedule: Rc<ClusterSchedule>,
        responses: Vec<(HttpConnectionId, HttpResponse)>,
        now: ClockReading,
    ) {
        let schedule = schedule.with_exclusion_time(self.network.exclusion_time());
        self.network
            .on_schedule_computed(Rc::clone(&schedule), now.monotonic);
        // The published copy also has its position.
        let schedule = self.network.exchange().last().unwrap_or(&schedule);
        let scheduler_log = self.scheduling.log().to_string();
        self.active_schedule.adopt(schedule, Some(scheduler_log));
        for (client, response) in responses {
            self.scheduling
                .commits
                .add(client, response, schedule.stamp().clone(), now.monotonic);
        }
    }

    /// Replaces the current schedule with the schedule `earlier`. The scheduler continues from the restored
    /// schedule, and does not retry the versions that this rollback removes (see [`rollback`]).
    /// `client` receives its response once a quorum has saved the result.
    ///
    /// Fails if this node is not the leader, has no schedule yet, or is in the middle of a scheduler run.
    pub fn roll_back(
        &mut self,
        earlier: &ClusterSchedule,
        client: HttpConnectionId,
        now: ClockReading,
    ) -> Result<(), &'static str> {
        let current = self
            .network
            .exchange()
            .stable()
            .filter(|_| self.network.status().is_leader);
        let Some(current) = current else {
            return Err(
                "only the leader can roll back the schedule, and only after its scheduler has produced \
                 one; `verwalter status` shows the leader and any scheduler error",
            );
        };
        if self.scheduling.scheduler().is_running() {
            return Err("cannot roll back while a schedule is being computed; try again in a second");
        }
        let data = rollback::restored_data(earlier.data(), current.data());
        let schedule = ClusterSchedule::new(data, now.wall, self.options.id);
        self.publish_schedule(Rc::new(schedule), vec![(client, HttpResponse::json(&"ok"))], now);
        self.scheduling.request_run(now);
        Ok(())
    }
}
