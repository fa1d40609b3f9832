//! Sends the errors of `/v1/status` to the local cantal agent, which raises alerts for them.
//!
//! Most errors appear in the status of every node. Only one node reports such an error, so that the operator
//! receives one notification.

use std::collections::BTreeMap;

use cluster::status_errors::{
    APPLICATION_SUBJECT_PREFIX, REPORT_PATH, ReportedStatusError, SLOW_PAGES_SUBJECT_PREFIX, StatusErrorKind,
    application_of_subject,
};
use cluster::{ClockReading, api_client};
use common::cli::units;
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::set_aside;
use serde_json::{Map, Value, json};
use verwalter_model::application::data::BACKUP_SUBJECT;
use verwalter_model::application::status::{self, ApplicationStatus};
use verwalter_model::instances::ClusterProblemKind;
use verwalter_model::schedule::roles;

use super::access::SENSITIVE_ERRORS;
use super::alert_states::AlertStates;
use super::status::status_errors;
use crate::daemon::VerwalterDaemon;
use crate::daemon::outgoing_requests::OutgoingRequestKind;

const MAX_TEXT_CHARS: usize = 1000;
/// Limit for the entries of a report, below the limit of cantal's HTTP server.
const MAX_REPORT_BYTES: usize = 60_000;

/// The result of the previous error reports.
#[derive(Debug, Default)]
pub struct ErrorReportState {
    /// Whether cantal has confirmed a report without errors. A healthy node then sends nothing more.
    is_cleared: bool,
    has_logged_failure: bool,
    pub states: AlertStates,
}

impl ErrorReportState {
    pub fn handle_response(&mut self, was_empty: bool, response: Result<Vec<u8>, String>) {
        self.is_cleared = was_empty && response.is_ok();
        match response {
            Ok(_) => self.has_logged_failure = false,
            Err(reason) if !was_empty && !self.has_logged_failure => {
                self.has_logged_failure = true;
                log::warn!(
                    "cannot send this node's errors to cantal, so they raise no alerts: {reason}; check that \
                     cantal has the same version and cluster key"
                );
            }
            Err(_) => {}
        }
    }
}

impl VerwalterDaemon {
    /// Sends the current errors to cantal. The report is repeated while there are errors, because cantal may
    /// have restarted.
    pub fn send_error_report(&mut self, now: ClockReading) {
        if self.cantal.is_err() || self.is_reporting_errors() {
            return;
        }
        let errors = self.errors_to_report(now);
        self.request_alert_states(&errors);
        if !self.is_reporting_errors() {
            self.post_errors(errors, now);
        }
    }

    /// Sends the errors once their states have arrived, because an alert keeps the states with which it fires.
    pub fn continue_error_report(&mut self, now: ClockReading) {
        if !self.is_reporting_errors() {
            self.post_errors(self.errors_to_report(now), now);
        }
    }

    fn is_reporting_errors(&self) -> bool {
        use OutgoingRequestKind::{AlertStates, ErrorReport};
        self.pending_requests
            .values()
            .any(|kind| matches!(kind, ErrorReport { .. } | AlertStates(_)))
    }

    fn post_errors(&mut self, mut errors: Vec<ReportedStatusError>, now: ClockReading) {
        errors.extend(self.error_report.states.entries(now.monotonic));
        let mut report_bytes = 0;
        errors.retain(|error| {
            report_bytes += json!(error).to_string().len();
            report_bytes <= MAX_REPORT_BYTES
        });
        let is_empty = errors.is_empty();
        if is_empty && self.error_report.is_cleared {
            return;
        }
        let key = self.options.keys.all().first();
        let body = json!(errors).to_string().into_bytes();
        let call = api_client::signed_post(self.options.cantal, REPORT_PATH, body, key);
        self.pending_requests.insert(
            self.client.send(call),
            OutgoingRequestKind::ErrorReport { is_empty },
        );
    }

    /// Returns whether this node reports the errors of the whole cluster. The leader does. Without a leader,
    /// the reachable node with the smallest machine ID does.
    fn reports_cluster_errors(&self, now: ClockReading) -> bool {
        match self.network.unreachable_while_leaderless(now.monotonic) {
            Some(unreachable) => {
                let mut peers = self.network.peers().iter();
                peers.all(|(id, peer)| self.options.id < *id || unreachable.contains(&&*peer.hostname))
            }
            None => self.network.status().is_leader,
        }
    }

    /// Returns whether this node reports errors in the operator's scheduler and its files. All nodes normally
    /// have the same files, so a follower reports such an error only while the leader has no errors.
    pub fn reports_scheduler_errors(&self, now: ClockReading) -> bool {
        let leader = self.network.status().leader;
        let leader = leader.and_then(|id| self.network.peers().get(&id));
        let has_healthy_leader = leader.is_some_and(|leader| {
            let mut problems = self.instances.problems().iter();
            !problems
                .any(|problem| problem.kind == ClusterProblemKind::Errors && problem.node == leader.hostname)
        });
        has_healthy_leader || self.reports_cluster_errors(now)
    }

    /// Selects the errors for which this node raises an alert. Failed roles, scheduler failures and unhealthy
    /// instances are omitted, because cantal detects them in the metrics of verwalter and lithos.
    fn errors_to_report(&self, now: ClockReading) -> Vec<ReportedStatusError> {
        let local_errors = self.errors(now);
        let reports_cluster_errors = self.reports_cluster_errors(now);
        let schedule = self.network.exchange().last().map(|schedule| schedule.data());
        let is_scheduling_problem = |subject: &str| {
            let mut problems = schedule.into_iter().flat_map(roles::problems);
            subject == "schedule" || problems.any(|(name, _)| name == subject)
        };
        let awaits_node = |subject: &str| {
            subject
                .split_once('/')
                .zip(schedule)
                .is_some_and(|((application, process), schedule)| {
                    let status = ApplicationStatus::all(schedule).remove(application);
                    status.is_some_and(|status| status.awaiting_node.contains(process))
                })
        };
        let rollback_kind = if reports_cluster_errors {
            StatusErrorKind::RolledBack
        } else {
            StatusErrorKind::StillRolledBack
        };
        let mut report = schedule
            .map(|schedule| rollback_alerts(schedule, rollback_kind))
            .unwrap_or_default();
        if let Some(schedule) = schedule.filter(|_| reports_cluster_errors) {
            report.extend(self.slow_page_alerts(schedule));
        }
        report.extend(set_aside_alert());
        for (subject, text) in status_errors(self, now) {
            let component = local_errors.keys().find(|component| component.name() == subject);
            let problem = self
                .instances
                .problems()
                .iter()
                .find(|problem| problem.subject() == subject);
            let is_sensitive = component.is_some_and(|component| SENSITIVE_ERRORS.contains(component));
            let kind = match (component, problem.map(|problem| problem.kind)) {
                (Some(component), _) if component.is_scheduler_failure() => continue,
                (Some(_), _) if is_sensitive && !self.reports_scheduler_errors(now) => continue,
                (Some(_), _) => StatusErrorKind::Other,
                // The affected node raises the alert itself, so that it needs no leader.
                (_, Some(kind)) if kind.is_on_request_path() => match kind {
                    _ if problem.is_some_and(|problem| problem.node != self.options.hostname) => continue,
                    ClusterProblemKind::Renewal => StatusErrorKind::Other,
                    ClusterProblemKind::Responses
                        if application_of_subject(&subject)
                            .is_some_and(|name| self.request_path.fails_only_unknown_pages(name)) =>
                    {
                        StatusErrorKind::UnknownPages
                    }
                    _ => StatusErrorKind::RequestPath,
                },
                _ if !reports_cluster_errors => continue,
                (_, Some(ClusterProblemKind::Instances)) => continue,
                (_, Some(ClusterProblemKind::Unreachable)) => StatusErrorKind::NodeUnreachable,
                (_, Some(ClusterProblemKind::Errors)) => StatusErrorKind::NodeHasErrors,
                _ if subject == "leader" => StatusErrorKind::NoLeader,
                _ if subject.starts_with(APPLICATION_SUBJECT_PREFIX) => StatusErrorKind::ApplicationFailing,
                _ if subject.ends_with(BACKUP_SUBJECT) => StatusErrorKind::Backup,
                _ if awaits_node(&subject) => StatusErrorKind::AwaitsNode,
                _ if is_scheduling_problem(&subject) => StatusErrorKind::Scheduling,
                _ => StatusErrorKind::Other,
            };
            // Alerts can be read without the cluster key, and are sent to other services.
            let text = if is_sensitive {
                "run verwalter status as root for the details"
            } else {
                &text
            };
            report.push(ReportedStatusError {
                text: text.chars().take(MAX_TEXT_CHARS).collect(),
                node: problem.map(|problem| problem.node.clone()),
                subject,
                kind,
            });
        }
        report
    }

    /// Returns one alert for each slow application, however many nodes serve it. Copies raise no alerts.
    fn slow_page_alerts(&self, schedule: &Map<String, Value>) -> Vec<ReportedStatusError> {
        let mut pages = BTreeMap::from_iter(self.instances.slow_pages());
        pages.retain(|application, _| !status::copies(schedule).any(|copy| copy == *application));
        let alerts = pages.into_iter().map(|(application, slow)| ReportedStatusError {
            subject: format!("{SLOW_PAGES_SUBJECT_PREFIX}{application}"),
            text: format!(
                "{application} has become slow: {} takes {} instead of {}",
                slow.page,
                units::duration(slow.mean),
                units::duration(slow.usual_mean)
            ),
            kind: StatusErrorKind::SlowPage,
            node: None,
        });
        alerts.collect()
    }
}

/// Returns one alert for all files that this node has set aside. They are no error in the status.
fn set_aside_alert() -> Option<ReportedStatusError> {
    let applications = set_aside::sandboxes(&LithosDirectories::of_this_host().scratch, false).ok()?;
    let text = format!(
        "replaced instances of {} have left files that no backup has; `vagga ps --on {}` shows how to download or delete them",
        applications.join(", "),
        applications.first()?
    );
    Some(ReportedStatusError {
        subject: "set-aside files".into(),
        text,
        kind: StatusErrorKind::Other,
        node: None,
    })
}

fn rollback_alerts(schedule: &Map<String, Value>, kind: StatusErrorKind) -> Vec<ReportedStatusError> {
    let mut alerts = Vec::new();
    for (application, status) in ApplicationStatus::all(schedule) {
        for version in &status.recent_rollbacks {
            let reason = status
                .results
                .get(version)
                .and_then(|result| result.reason.as_deref());
            alerts.push(ReportedStatusError {
                subject: format!("{application}/{version}"),
                text: format!(
                    "{application} {version} was rolled back: {}",
                    reason.unwrap_or("it has been retried since")
                ),
                kind,
                node: None,
            });
        }
    }
    alerts
}
