//! Deploys to this node: applies the confirmed schedule and supervises the image distribution process.

mod activation;
pub mod active_schedule;
pub mod distribution_supervisor;
mod query_module;

use cluster::ClockReading;
use verwalter_model::application::variables::NETWORK_ROLE;

use super::VerwalterDaemon;
use crate::proxy::caddy_reload;

impl VerwalterDaemon {
    /// Passes the results of the network role to the load balancer, and repairs a damaged network.
    pub fn sync_application_network(&mut self, now: ClockReading) {
        let roles = self.active_schedule.variables();
        if !roles.is_some_and(|[_, active]| active.contains_key(NETWORK_ROLE)) {
            // The request is repeated at the next check, by which time this node may have a schedule.
            return self.backends.clear_render_request();
        }
        self.backends.reload();
        if let Some(schedule) = self.network.exchange().last() {
            self.request_path.follow_schedule(schedule, now);
        }
        if self.backends.needs_render() {
            self.backends.clear_render_request();
            // A role that is not applied is rendered or retried anyway.
            if self.active_schedule.is_applied(NETWORK_ROLE) {
                let _ = self.active_schedule.render(NETWORK_ROLE, now.monotonic);
            }
        }
    }

    /// Advances the checks of the request path, and acts on their results. Returns whether the report has changed.
    pub fn check_request_path(&mut self, now: ClockReading) -> bool {
        let has_changed =
            self.request_path.turn(self.backends.topology(), now) | self.mesh.turn(now.monotonic);
        if let Some(counts) = self.request_path.take_response_counts() {
            self.own_metrics.count_responses(&counts);
        }
        self.own_metrics
            .set_volume_sizes(&self.instances.local_applications().data_directories);
        self.backends.avoid_nodes(self.request_path.unreachable_nodes());
        // Without the role, this node has nothing to repair the network from.
        if self.request_path.take_repair_request() && self.active_schedule.is_applied(NETWORK_ROLE) {
            self.backends
                .request_render("the firewall rules are missing or IP forwarding is off");
        }
        if let Some(domain) = self.request_path.take_reachable_domain() {
            match caddy_reload::request_forced_reload() {
                Ok(()) => self
                    .backends
                    .request_render(&format!("{domain} has no certificate, but has become reachable")),
                Err(reason) => log::warn!("{reason}"),
            }
        }
        if has_changed {
            let mut report = self.request_path.report().clone();
            if let Some(problem) = self.mesh.problem(&self.options.hostname) {
                report.problems.retain(|other| other.daemon != problem.daemon);
                report.problems.push(problem);
            }
            report
                .problems
                .extend(self.mesh.clone_problem(&self.options.hostname));
            self.instances.set_request_path(&report);
        }
        has_changed
    }

    /// Exchanges state with the image distribution process. `is_readable` means that its socket has data.
    pub fn update_distribution(&mut self, is_readable: bool, now: ClockReading) {
        let components = (
            &self.network,
            &mut self.active_schedule,
            &self.instances,
            &self.scheduling,
        );
        if self.distribution.turn(components, is_readable, now.monotonic) {
            self.scheduling.request_run(now);
        }
        self.active_schedule
            .set_images(self.distribution.images_if_reported(now.monotonic), now.monotonic);
    }
}
