//! Computes the status that all programs display: the state of the application, its services, releases and jobs.

use std::collections::BTreeMap;

use verwalter_model::application::health::{ApplicationState, ServiceHealth, ServiceState};
use verwalter_model::application::status::{ApplicationProblemSeverity, ApplicationStatus};

use super::ApplicationView;
use super::health::NodeFailures;
use super::output::StepEffects;
use super::process::ScheduledProcess;
use super::rollout::Phase;

impl ApplicationView<'_, '_> {
    fn service_health(&self, name: &str, service: &ScheduledProcess) -> ServiceHealth {
        let (counts, is_stopped) = (
            self.input.cluster_counts(name),
            service.is_stopped || self.is_paused(service),
        );
        let mut nodes = self.input.nodes.values().filter(|node| node.is_up);
        let has_failing_requests = !is_stopped
            && (self.rollout.is_unresponsive(name)
                || nodes.any(|node| node.requests.failing_services.contains(name)));
        let expected = if is_stopped {
            0
        } else {
            service.spec.total_instances(self.replica_count())
        };
        let state = if is_stopped {
            ServiceState::Stopped
        } else if counts.failing > 0 || has_failing_requests {
            ServiceState::Failing
        } else if counts.ready >= expected {
            ServiceState::Healthy
        } else if self.has_unknown_instances(name) {
            ServiceState::Unknown
        } else if counts.ready + counts.starting + counts.stopping >= expected || self.is_being_assigned(name)
        {
            ServiceState::Starting
        } else if counts.ready + counts.starting > 0 {
            ServiceState::Degraded
        } else {
            ServiceState::Failing
        };
        ServiceHealth {
            state,
            expected,
            ready: counts.ready,
            failing: counts.failing,
            has_failing_requests,
            finished: if service
                .spec
                .traits
                .as_ref()
                .is_some_and(|traits| traits.stays_exited)
            {
                counts.finished
            } else {
                0
            },
            starting_secs: counts.starting_secs,
        }
    }

    /// Returns whether a reachable node with the service has not reported, or cannot observe its instances.
    fn has_unknown_instances(&self, service: &str) -> bool {
        self.input.nodes.iter().any(|(host, node)| {
            let is_unknown = !node.has_reported || NodeFailures::of(node).has_other_errors;
            node.is_up && is_unknown && self.input.previous_entry(host, service).is_some()
        })
    }

    /// Returns whether a reachable node has yet to receive or apply its instances of the service.
    fn is_being_assigned(&self, service: &str) -> bool {
        self.input.nodes.iter().any(|(host, node)| {
            let entry = self.input.previous_entry(host, service);
            let is_pending = !node.is_applied || entry.is_none_or(|entry| entry.instances == 0);
            node.is_up && is_pending && self.network.is_placed(service, host)
        })
    }

    fn application_state(
        &self,
        services: &BTreeMap<String, ServiceHealth>,
        effects: &StepEffects,
    ) -> ApplicationState {
        let has = |state| services.values().any(|service| service.state == state);
        let release = self.rollout.release(self.state.target());
        let has_public = services.keys().any(|name| self.is_public(name, &release[name]));
        let mut entrances = services
            .keys()
            .filter(|name| !has_public || self.is_public(name, &release[*name]));
        let is_stopped =
            !services.is_empty() && entrances.all(|name| services[name].state == ServiceState::Stopped);
        let mut problems = effects.problems.iter();
        let mut nodes = self.input.nodes.values();
        let has_errors = problems.any(|problem| problem.severity == ApplicationProblemSeverity::Error)
            || nodes.any(|node| node.is_up && node.requests.is_path_broken);
        match self.state.phase() {
            _ if is_stopped => ApplicationState::Stopped,
            _ if has_errors || has(ServiceState::Failing) => ApplicationState::Failing,
            _ if self.settings.maintenance.is_some() => ApplicationState::Maintenance,
            Phase::Preparing { .. } | Phase::RollingOut | Phase::Stabilizing => ApplicationState::Deploying,
            _ if self.rollout.is_rolling_back() => ApplicationState::Deploying,
            _ if has(ServiceState::Unknown) => ApplicationState::Unknown,
            _ if services
                .values()
                .any(|service| service.state != ServiceState::Healthy) =>
            {
                ApplicationState::Degraded
            }
            Phase::Failed { .. } => ApplicationState::ReleaseFailed,
            Phase::Empty => ApplicationState::NotDeployed,
            Phase::Deployed => ApplicationState::Healthy,
        }
    }

    /// Returns the status without its problems, to which the scheduler adds those of the placement.
    pub(super) fn status(&self, effects: &StepEffects) -> ApplicationStatus {
        let services = self.rollout.release(self.state.target()).iter();
        let services = services.filter(|(_, process)| process.is_active_service() || process.is_stopped);
        let services = services.map(|(name, service)| (name.clone(), self.service_health(name, service)));
        let services = BTreeMap::from_iter(services);
        let scheme = if self.serves_tls(self.state.target()) {
            "https"
        } else {
            "http"
        };
        let mut processes = self.rollout.releases().values().flat_map(BTreeMap::values);
        ApplicationStatus {
            state: Some(self.application_state(&services, effects)),
            has_new_errors: self.has_new_errors()
                && services.values().any(|health| health.has_failing_requests),
            services,
            own_proxy_scheme: self.own_proxy_ports().map(|_| scheme.into()),
            copy: self.copy_status(),
            home: self.network.home().current().cloned(),
            awaiting_node: effects.awaiting_node.clone(),
            needs_jobs: self.jobs.are_needed(),
            jobs: self.jobs.statuses(self.state.running()),
            data: self.data_status(),
            is_stateless: self.data.node().is_none()
                && !self.state.running().is_empty()
                && !processes.any(|process| process.spec.has_volume),
            data_outcome: self.data.outcome().cloned(),
            data_reservation: self.data.reservation().cloned(),
            ..self.release_status(effects.waiting_for.clone())
        }
    }
}
