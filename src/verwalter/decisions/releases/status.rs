//! Computes the status that all programs display: the state of the application, its services, releases and jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use verwalter_model::application::health::{ApplicationState, ServiceHealth, ServiceState};
use verwalter_model::application::status::{
    ApplicationJobStatus, ApplicationProblemSeverity, ApplicationStatus, NewestRelease, ReleasePhase,
};

use super::health::NodeFailures;
use super::process::ScheduledProcess;
use super::state::Phase;
use super::ReleaseMachine;

/// An automatic rollback raises an alert for at least this long, even if a fix follows at once.
const MIN_ROLLBACK_ALERT_PERIOD: Duration = Duration::from_secs(300);
/// Keeps the rollbacks of one application from displacing other errors in the report to cantal.
const MAX_ROLLBACK_ALERTS: usize = 20;

impl ReleaseMachine<'_> {
    fn service_health(&self, name: &str, service: &ScheduledProcess) -> ServiceHealth {
        let (counts, is_stopped) = (
            self.cluster_counts(name),
            service.is_stopped || self.is_paused(service),
        );
        let mut nodes = self.input.nodes.values().filter(|node| node.is_up);
        let has_failing_requests =
            !is_stopped && nodes.any(|node| node.requests.failing_services.contains(name));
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
            node.is_up && is_pending && self.is_placed(service, host)
        })
    }

    fn application_state(&self, services: &BTreeMap<String, ServiceHealth>) -> ApplicationState {
        let has = |state| services.values().any(|service| service.state == state);
        let release = self.records.release(self.state.target());
        let has_public = services.keys().any(|name| self.is_public(name, &release[name]));
        let mut entrances = services
            .keys()
            .filter(|name| !has_public || self.is_public(name, &release[*name]));
        let is_stopped =
            !services.is_empty() && entrances.all(|name| services[name].state == ServiceState::Stopped);
        let mut problems = self.effects.problems.iter();
        let mut nodes = self.input.nodes.values();
        let has_errors = problems.any(|problem| problem.severity == ApplicationProblemSeverity::Error)
            || nodes.any(|node| node.is_up && node.requests.is_path_broken);
        match self.state.phase {
            _ if is_stopped => ApplicationState::Stopped,
            _ if has_errors || has(ServiceState::Failing) => ApplicationState::Failing,
            _ if self.settings.maintenance.is_some() => ApplicationState::Maintenance,
            Phase::Preparing { .. } | Phase::RollingOut | Phase::Stabilizing => ApplicationState::Deploying,
            _ if self.records.rolling_back.is_some() => ApplicationState::Deploying,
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

    /// A worker that has exited looks like a finished seed script, so both are reported.
    pub(super) fn report_finished_services(&mut self) {
        let services = self.records.services(self.state.target());
        let finished = services.filter(|(name, service)| self.service_health(name, service).finished > 0);
        for name in Vec::from_iter(finished.map(|(name, _)| name.clone())) {
            let text =
                "it has exited with code 0, and is not restarted; add `restart: unless-stopped` to keep it \
                        running, or list it under `jobs` or `setup` in the deploy file";
            self.effects.warn(Some(&name), text.into());
        }
    }

    /// The alerts last until the newest release has succeeded.
    fn expire_rollback_alerts(&mut self) {
        let has_succeeded = matches!(self.state.phase, Phase::Deployed);
        let mut rollbacks = Vec::from_iter(std::mem::take(&mut self.records.rolled_back_at));
        rollbacks.sort_by_key(|(_, time)| *time);
        for (version, time) in rollbacks.into_iter().rev().take(MAX_ROLLBACK_ALERTS) {
            let since = time.min(self.now);
            if !has_succeeded || !self.has_elapsed(since, MIN_ROLLBACK_ALERT_PERIOD) {
                self.records.rolled_back_at.insert(version, since);
            }
        }
    }

    /// Returns the status without its problems, to which the toolbox adds those of the placement.
    pub(super) fn status(&mut self) -> ApplicationStatus {
        self.expire_rollback_alerts();
        let (state, records) = (&self.state, &self.records);
        let phase = match state.phase {
            Phase::Empty => None,
            Phase::Preparing { .. } => Some(ReleasePhase::Preparing),
            Phase::RollingOut => Some(ReleasePhase::RollingOut),
            Phase::Stabilizing => Some(ReleasePhase::Stabilizing),
            Phase::Deployed => Some(ReleasePhase::Deployed),
            Phase::Failed { .. } => Some(ReleasePhase::Failed),
        };
        let kept = records
            .services(state.target())
            .filter_map(|(name, service)| Some((name.clone(), service.kept_from.clone()?)));
        let rolling_back = records.rolling_back.clone();
        let is_in_progress = !matches!(state.phase, Phase::Deployed | Phase::Failed { .. });
        let services = records.release(state.target()).iter();
        let services = services.filter(|(_, process)| process.is_active_service() || process.is_stopped);
        let services = services.map(|(name, service)| (name.clone(), self.service_health(name, service)));
        let services = BTreeMap::from_iter(services);
        let mut status = ApplicationStatus {
            state: Some(self.application_state(&services)),
            has_new_errors: self.has_new_errors()
                && services.values().any(|health| health.has_failing_requests),
            services,
            request_watch: records
                .request_observation
                .as_ref()
                .map(|observation| observation.watch),
            root_check: records.roots.request(),
            root_warnings: records.roots.warnings.clone(),
            own_proxy_scheme: self.own_proxy_ports().map(|_| {
                if self.serves_tls(state.target()) {
                    "https"
                } else {
                    "http"
                }
                .into()
            }),
            existing_volumes: match &records.existing_volumes {
                existing if existing.are_set_up && state.watch.is_none() && is_in_progress => {
                    existing.names.clone()
                }
                _ => BTreeSet::new(),
            },
            preparing: (phase == Some(ReleasePhase::Preparing)).then(|| state.candidate.clone()),
            newest: phase.map(|phase| NewestRelease {
                version: state.candidate.clone(),
                phase,
                waiting_for: self.waiting_for.clone().filter(|_| is_in_progress),
            }),
            kept_services: kept.collect(),
            results: records
                .archived_results
                .iter()
                .cloned()
                .chain(records.results.clone())
                .filter(|(version, _)| Some(version) != rolling_back.as_ref())
                .collect(),
            copy: self.copy_status(),
            may_roll_back: state.watch.is_some() && !self.is_copy() && !records.trial.is_irreversible(),
            recent_rollbacks: (records.rolled_back_at.keys())
                .filter(|version| Some(*version) != rolling_back.as_ref())
                .cloned()
                .collect(),
            rolling_back,
            needs_jobs: records.needs_jobs,
            data: self.data_status(),
            is_stateless: records.data.is_none()
                && !state.running.is_empty()
                && !(records.releases.values().flat_map(BTreeMap::values))
                    .any(|process| process.spec.has_volume),
            data_outcome: records.data_outcome.clone(),
            data_reservation: records
                .data_reservation
                .as_ref()
                .map(|reservation| reservation.operation.clone()),
            ..ApplicationStatus::default()
        };
        for (name, run) in records
            .runs
            .iter()
            .filter(|(_, run)| run.is_active() || !run.is_outdated)
        {
            let job = ApplicationJobStatus {
                version: run.version.clone(),
                node: run.node.clone(),
                state: run.state,
                has_started: run.has_started,
                exit_code: run.exit_code,
                since: Some(run.since),
                next_run_at: None,
            };
            status.jobs.insert(name.clone(), job);
        }
        for (name, timer) in &records.timers {
            let first = ApplicationJobStatus {
                version: state.running.clone(),
                ..ApplicationJobStatus::default()
            };
            status.jobs.entry(name.clone()).or_insert(first).next_run_at = Some(timer.next_run_at);
        }
        status
    }
}
