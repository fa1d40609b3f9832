//! Arranges the last lines of a failed release: the cause with the failing instance's output, the effect on visitors,
//! the next step and the verdict. This module performs no I/O.

use std::collections::BTreeSet;

use verwalter_model::application::health::ServiceState;
use verwalter_model::application::verdict::FailureCause;
use verwalter_model::distribution::messages::ReleaseRolloutStatus;

use super::outcome::{RolloutMonitor, EXIT_ROLLED_BACK, LOG_LINE_PREFIX};

/// Some languages print the exception above its stack trace, and others below it.
const FIRST_LOG_LINES: usize = 4;
const LAST_LOG_LINES: usize = 9;

impl RolloutMonitor {
    /// `lines` ends with the verdict, which stays unchanged.
    pub fn failure_screen(
        &self,
        status: &ReleaseRolloutStatus,
        code: i32,
        mut lines: Vec<String>,
    ) -> Vec<String> {
        let verdict = lines.pop();
        let mut screen = if self.is_detailed { lines } else { shorten(&lines) };
        screen.extend(self.effect_on_visitors(status));
        if code == EXIT_ROLLED_BACK {
            screen.push(format!(
                "Next, fix the cause and deploy again. `vagga logs --on {}` has the complete output",
                self.application
            ));
        }
        screen.extend(verdict);
        screen
    }

    /// Returns a line for the cause, which follows `headline`, and one for each next step. `reason` is the same text in
    /// one line, and serves for a result without a verdict.
    pub fn verdict_lines(&self, status: &ReleaseRolloutStatus, headline: &str, reason: &str) -> Vec<String> {
        let result = status
            .application
            .as_ref()
            .and_then(|application| application.results.get(&self.version));
        let mut lines = match result.and_then(|result| result.verdict.as_ref()) {
            Some(verdict) => verdict.sentences(&self.application),
            None => vec![reason.into()],
        };
        lines[0].insert_str(0, headline);
        lines
    }

    fn effect_on_visitors(&self, status: &ReleaseRolloutStatus) -> Option<String> {
        let application = status
            .application
            .as_ref()
            .filter(|application| !status.domains.is_empty() && application.copy.is_none())?;
        let Some(rollout) = status.rollout.as_ref().filter(|rollout| !rollout.to.is_empty()) else {
            return Some("Visitors get no site, because no release has run yet".into());
        };
        // Without a leader, the states are outdated.
        if status.no_leader_reason.is_some() {
            return None;
        }
        let mut public = application
            .services
            .iter()
            .filter(|(name, _)| self.public_services.contains(*name));
        public.clone().next()?;
        let has_no_instance = public
            .clone()
            .find(|(_, health)| health.ready == 0 && health.state != ServiceState::Unknown);
        let result = application.results.get(&rollout.to);
        let verdict = result.and_then(|result| result.verdict.as_ref());
        let is_failing = public
            .clone()
            .any(|(_, health)| health.state == ServiceState::Failing)
            || verdict.is_some_and(|verdict| {
                verdict.page.is_some() || verdict.cause == FailureCause::FailingRequests
            });
        // lithos keeps an instance until its replacement is ready, also in a rollback.
        let stuck = verdict
            .and_then(|verdict| verdict.cause.instance())
            .filter(|instance| {
                let health = application.services.get(&instance.service);
                rollout.to != self.version && health.is_some_and(|health| health.ready > 0)
            });
        if let Some(instance) = stuck {
            return Some(format!(
                "Visitors may still get this release, because {} fails with the earlier release {}",
                instance.service, rollout.to
            ));
        }
        let running = match &rollout.to {
            to if rollout.from != *to && !rollout.from.is_empty() => {
                format!("{} or {to}, depending on the node", rollout.from)
            }
            to if *to == self.version => format!("this release, {to}"),
            to => format!("the earlier release {to}"),
        };
        Some(
            match (
                has_no_instance,
                public.find(|(_, health)| health.has_failing_requests),
            ) {
                (Some((name, _)), _) => {
                    format!("Visitors get errors, because no instance of {name} is ready")
                }
                (_, Some((name, _))) => {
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

/// Keeps each cause once and the output of one instance.
fn shorten(lines: &[String]) -> Vec<String> {
    let (mut screen, mut causes, mut has_log) = (Vec::new(), BTreeSet::new(), false);
    let is_log = |line: &String| line.starts_with(LOG_LINE_PREFIX);
    for entry in lines.chunk_by(|_, next| is_log(next)) {
        let Some((headline, log)) = entry.split_first() else {
            continue;
        };
        // The node's name precedes the cause, and the number of restarts follows it.
        let cause = headline.split_once(": ").map_or(&**headline, |(_, cause)| cause);
        let is_in_reason = headline.split_once(" is not ready; ").is_some_and(|(_, check)| {
            lines
                .iter()
                .any(|line| line.contains(check) && !line.contains(" is not ready; "))
        });
        let is_repeated = !log.is_empty() && !causes.insert(cause.split(',').next());
        if is_in_reason || is_repeated {
            continue;
        }
        screen.push(headline.clone());
        if log.is_empty() || std::mem::replace(&mut has_log, true) {
            continue;
        }
        if log.len() > FIRST_LOG_LINES + 1 + LAST_LOG_LINES {
            screen.extend_from_slice(&log[..FIRST_LOG_LINES]);
            screen.push(format!("{LOG_LINE_PREFIX}…"));
            screen.extend_from_slice(&log[log.len() - LAST_LOG_LINES..]);
        } else {
            screen.extend_from_slice(log);
        }
    }
    screen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_on_several_nodes_is_shown_once() {
        let failure = |node: &str, restarts: u32| {
            let log = (1..=20).map(|number| format!("{LOG_LINE_PREFIX}{number}"));
            [format!(
                "{node}: shop/web is in a crash loop: exit code 1, {restarts} restarts"
            )]
            .into_iter()
            .chain(log)
        };
        let reason = "v2 was rolled back: web crashes".to_owned();
        let screen = shorten(&Vec::from_iter(
            failure("alpha", 3).chain(failure("beta", 4)).chain([reason]),
        ));
        assert_eq!(
            screen.join("\n").replace(&format!("\n{LOG_LINE_PREFIX}"), " "),
            "alpha: shop/web is in a crash loop: exit code 1, 3 restarts 1 2 3 4 … 12 13 14 15 16 17 18 19 20\n\
             v2 was rolled back: web crashes"
        );
    }
}
