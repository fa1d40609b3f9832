//! Arranges the last lines of a failed release: the failing instance's output, the cause, the effect on visitors, the
//! next step and the verdict. This module performs no I/O.

use verwalter_model::application::health::{ServiceHealth, ServiceState};
use verwalter_model::application::verdict::{FailureCause, ReleaseVerdict};
use verwalter_model::distribution::messages::ReleaseRolloutStatus;

use super::outcome::{EXIT_ROLLED_BACK, LOG_LINE_PREFIX, RolloutMonitor};

/// Some languages print the exception above its stack trace, and others below it.
const FIRST_LOG_LINES: usize = 4;
const LAST_LOG_LINES: usize = 9;

pub fn verdict_of<'a>(status: &'a ReleaseRolloutStatus, version: &str) -> Option<&'a ReleaseVerdict> {
    status
        .application
        .as_ref()?
        .results
        .get(version)?
        .verdict
        .as_ref()
}

pub fn recreate_hint(application: &str, service: &str) -> String {
    format!(
        "`vagga restart --on {application} {service}` keeps the files outside volumes, such as a stale PID file. \
         To start without them, run `vagga deploy --on {application} --force-recreate {service}`"
    )
}

impl RolloutMonitor {
    /// `lines` ends with the verdict, which stays last.
    pub fn failure_screen(
        &self,
        status: &ReleaseRolloutStatus,
        code: i32,
        mut lines: Vec<String>,
    ) -> Vec<String> {
        let verdict = lines.pop();
        lines.extend(self.effect_on_visitors(status));
        if code == EXIT_ROLLED_BACK {
            lines.push(format!(
                "Next, fix the cause and deploy again. `vagga logs --on {}` has the complete output",
                self.application
            ));
        }
        if self.is_restart {
            let blamed = verdict_of(status, &self.version).and_then(|verdict| verdict.cause.instance());
            let service = blamed.map_or("SERVICE", |instance| &instance.service);
            lines.push(recreate_hint(&self.application, service));
        }
        lines.extend(verdict);
        lines
    }

    /// Returns a line for the cause, which follows `headline`, and one for each next step. `reason` is the same text in
    /// one line, and serves for a result without a verdict.
    pub fn verdict_lines(&self, status: &ReleaseRolloutStatus, headline: &str, reason: &str) -> Vec<String> {
        let result = status
            .application
            .as_ref()
            .and_then(|application| application.results.get(&self.version));
        let mut lines = match result.zip(verdict_of(status, &self.version)) {
            Some((result, verdict)) => verdict.sentences(&self.application, result.result),
            None => vec![reason.into()],
        };
        lines[0].insert_str(0, headline);
        lines
    }

    /// Each failure is a node with its report: a headline and the last output. Without `--verbose`, one is shown.
    pub fn describe_failures<'a>(
        &self,
        status: &ReleaseRolloutStatus,
        failures: impl IntoIterator<Item = (&'a String, &'a Vec<String>)>,
    ) -> Vec<String> {
        let failures = failures
            .into_iter()
            .filter_map(|(node, report)| Some((node, report.split_first()?)));
        let mut failures = Vec::from_iter(failures);
        let is_short = !self.is_detailed && status.application.is_some();
        if is_short {
            let blamed = verdict_of(status, &self.version).and_then(|verdict| verdict.cause.instance());
            failures.sort_by_key(|(node, (_, log))| {
                (
                    log.is_empty(),
                    blamed.is_none_or(|instance| instance.node != **node),
                )
            });
            failures.truncate(1);
        }
        let mut lines = Vec::new();
        for (node, (headline, log)) in failures {
            let mut log = Vec::from_iter(log.iter().map(String::as_str));
            if is_short && log.len() > FIRST_LOG_LINES + 1 + LAST_LOG_LINES {
                log.splice(FIRST_LOG_LINES..log.len() - LAST_LOG_LINES, ["…"]);
            }
            lines.push(format!("{node}: {headline}"));
            lines.extend(log.iter().map(|line| format!("{LOG_LINE_PREFIX}{line}")));
        }
        lines
    }

    /// Omits the check that the verdict names.
    pub fn describe_failed_checks(&self, status: &ReleaseRolloutStatus) -> Vec<String> {
        let blamed = verdict_of(status, &self.version).and_then(|verdict| verdict.cause.instance());
        let named = blamed
            .filter(|_| !self.is_detailed)
            .and_then(|instance| instance.check.as_ref());
        let checks = self
            .waits
            .failed_checks()
            .filter(|(_, _, check)| Some(*check) != named);
        checks
            .map(|(node, service, check)| format!("{node}: {service} is not ready; {check}"))
            .collect()
    }

    fn effect_on_visitors(&self, status: &ReleaseRolloutStatus) -> Option<String> {
        let application = status
            .application
            .as_ref()
            .filter(|application| !status.domains.is_empty() && application.copy.is_none())?;
        let Some(rollout) = status.rollout.as_ref().filter(|rollout| !rollout.to.is_empty()) else {
            return Some("Visitors get no site, because no release has run yet".into());
        };
        let public = |is_selected: fn(&ServiceHealth) -> bool| {
            let mut services = self.public_services.iter();
            services.find(|name| application.services.get(*name).is_some_and(is_selected))
        };
        // Without a leader, the states are outdated.
        public(|_| true).filter(|_| status.no_leader_reason.is_none())?;
        let verdict = verdict_of(status, &rollout.to);
        // lithos keeps an instance until its replacement is ready, also in a rollback.
        let stuck = verdict
            .and_then(|verdict| verdict.cause.instance())
            .filter(|instance| {
                let health = application.services.get(&instance.service);
                rollout.to != self.version && health.is_some_and(|health| health.ready > 0)
            });
        let down = public(|health| health.ready == 0 && health.state != ServiceState::Unknown);
        let is_failing = public(|health| health.state == ServiceState::Failing).is_some()
            || verdict.is_some_and(|verdict| {
                verdict.page.is_some() || verdict.cause == FailureCause::FailingRequests
            });
        let running = match &rollout.to {
            to if rollout.from != *to && !rollout.from.is_empty() => {
                format!("{} or {to}, because the rollout has not finished", rollout.from)
            }
            to if *to == self.version => format!("this release, {to}"),
            to => format!("the earlier release {to}"),
        };
        Some(
            match (stuck, down, public(|health| health.has_failing_requests)) {
                (Some(instance), ..) => format!(
                    "Visitors may still get this release, because {} fails with the earlier release {}",
                    instance.service, rollout.to
                ),
                (_, Some(name), _) => format!("Visitors get errors, because no instance of {name} is ready"),
                (.., Some(name)) => {
                    format!("Visitors get {running}, but their requests to {name} have been failing")
                }
                _ if is_failing => format!("Visitors get {running}, with the errors above"),
                _ if application.errors().next().is_some() => {
                    format!("Visitors get {running}, unless the errors above prevent it")
                }
                _ => format!("Visitors get {running}"),
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_on_several_nodes_is_shown_once() {
        let log = (1..=20).map(|number| number.to_string());
        let report = Vec::from_iter(["shop/web is in a crash loop".to_owned()].into_iter().chain(log));
        let status = ReleaseRolloutStatus {
            application: Some(Default::default()),
            ..Default::default()
        };
        let nodes = ["alpha", "beta"].map(String::from);
        let screen = RolloutMonitor::default().describe_failures(&status, nodes.iter().zip([&report; 2]));
        assert_eq!(
            screen.join("\n").replace(&format!("\n{LOG_LINE_PREFIX}"), " "),
            "alpha: shop/web is in a crash loop 1 2 3 4 … 12 13 14 15 16 17 18 19 20"
        );
    }
}
