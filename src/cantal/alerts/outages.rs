//! Combines the built-in alerts about one outage of an application into one notification.
//!
//! Alerts belong to the same outage if they are about the same application and began at about the same time. A worker
//! that has been crashing for a day therefore cannot hide a new outage of the site.

use std::time::Duration;

use cluster::status_errors::application_of_subject;
use sys::time::MonotonicTime;

use super::built_in::{APPLICATION_FAILING, CRASH_LOOP, NOT_READY, REQUEST_PATH_BROKEN};
use super::{AlertManager, MonitoringAlert};

const MAX_START_DIFFERENCE: Duration = Duration::from_secs(120);
/// verwalter reports failing requests after 20 seconds. Its alert names the page, so an instance's alert waits for it.
const REQUEST_ALERT_WAIT: Duration = Duration::from_secs(40);

impl MonitoringAlert {
    /// Returns the application whose outage this alert can be part of.
    pub(super) fn failing_application(&self) -> Option<&str> {
        match &*self.rule {
            _ if !self.is_built_in => None,
            CRASH_LOOP | NOT_READY => Some(self.key.get("service")?.split_once('/')?.0),
            REQUEST_PATH_BROKEN | APPLICATION_FAILING => application_of_subject(self.key.get("subject")?),
            _ => None,
        }
    }

    /// Returns whether `other` is another alert of the same outage.
    pub(super) fn shares_outage_with(&self, other: &MonitoringAlert) -> bool {
        self.failing_application().is_some()
            && self.failing_application() == other.failing_application()
            && self
                .since
                .max(other.since)
                .duration_since(self.since.min(other.since))
                <= MAX_START_DIFFERENCE
            && self.id() != other.id()
    }
}

impl AlertManager {
    /// Returns the alerts of `unsent` that need a notification now. Each also has the texts of the others in its outage.
    pub(super) fn one_for_each_outage(
        &self,
        mut unsent: Vec<MonitoringAlert>,
        now: MonotonicTime,
    ) -> Vec<MonitoringAlert> {
        let is_sent = |alert: &&MonitoringAlert| self.notified.get(&alert.id()) >= Some(&alert.severity);
        let sent = Vec::from_iter(
            self.local_alerts()
                .filter(is_sent)
                .chain(&self.delayed_resolutions),
        );
        unsent.retain(|alert| {
            let covers =
                |sent: &&MonitoringAlert| sent.shares_outage_with(alert) && sent.severity >= alert.severity;
            self.notified.contains_key(&alert.id()) || !sent.iter().any(covers)
        });
        unsent.sort_by_key(|alert| {
            (
                std::cmp::Reverse(alert.severity),
                alert.rule != REQUEST_PATH_BROKEN,
            )
        });
        let mut combined: Vec<MonitoringAlert> = Vec::new();
        for alert in unsent {
            match combined.iter_mut().find(|first| first.shares_outage_with(&alert)) {
                Some(first) => first.text = format!("{}. Also, {}", first.text, alert.text),
                None => combined.push(alert),
            }
        }
        combined.retain(|alert| {
            let is_about_instance = alert.is_built_in && [CRASH_LOOP, NOT_READY].contains(&&*alert.rule);
            !(is_about_instance && self.built_in.has_verwalter && now < alert.since + REQUEST_ALERT_WAIT)
        });
        combined
    }

    /// Returns whether an alert that was only sent as a part of the outage of `resolved` is still firing, or
    /// whether the application is failing in a way whose alert has yet to fire.
    pub(super) fn outage_continues(&self, resolved: &MonitoringAlert) -> bool {
        self.local_alerts().any(|alert| {
            (alert.is_firing || alert.rule == APPLICATION_FAILING)
                && alert.shares_outage_with(resolved)
                && !self.notified.contains_key(&alert.id())
        })
    }
}

#[cfg(test)]
mod tests {
    use cluster::ClockReading;
    use sys::time::UnixTime;

    use super::super::AlertEvaluationResult;
    use super::super::config::AlertSeverity::{self, Critical, Warning};
    use super::*;
    use crate::history::TimeSeriesKey;

    /// Each problem has a rule, a label's value, a severity, and its first and last second. Returns the notifications.
    fn notifications(problems: &[(&str, &str, AlertSeverity, u64, u64)]) -> Vec<String> {
        let mut alerts = AlertManager::default();
        (alerts.config.run, alerts.built_in.has_verwalter) = (Some("true".into()), true);
        let mut sent = Vec::new();
        for second in 0..1000 {
            let now = ClockReading {
                monotonic: MonotonicTime::from_millis(second * 1000),
                wall: UnixTime::from_secs(second),
            };
            let current = problems
                .iter()
                .filter(|(.., first, last)| (*first..=*last).contains(&second));
            let triggered = current.map(|(rule, value, severity, ..)| {
                let key =
                    TimeSeriesKey::new(&[(if value.contains('/') { "service" } else { "subject" }, value)]);
                MonitoringAlert {
                    is_built_in: true,
                    fire_after: Duration::from_secs(if *value == "application restored" { 60 } else { 0 }),
                    ..MonitoringAlert::new(rule, key, *severity, 1.0, value.to_string())
                }
            });
            let evaluation = AlertEvaluationResult {
                triggered: triggered.collect(),
                ..AlertEvaluationResult::default()
            };
            for alert in alerts
                .built_in_alerts
                .update(evaluation, |_| true, &alerts.states, now.monotonic)
            {
                if !alert.is_firing {
                    alerts.notify_resolved(alert, now);
                }
            }
            alerts.notify_firing(now);
            sent.extend(alerts.notifier.take_queued().map(|alert| {
                format!(
                    "{second} {}",
                    if alert.is_firing { &alert.text } else { "resolved" }
                )
            }));
        }
        sent
    }

    #[test]
    fn one_outage_has_one_notification_and_ends_with_its_last_alert() {
        let sent = notifications(&[
            (NOT_READY, "shop/web", Warning, 0, 100),
            (
                REQUEST_PATH_BROKEN,
                "requests to shop on alpha",
                Critical,
                20,
                200,
            ),
            (CRASH_LOOP, "shop/db", Critical, 50, 300),
        ]);
        assert_eq!(
            sent,
            ["20 requests to shop on alpha. Also, shop/web", "301 resolved"]
        );
    }

    #[test]
    fn an_outage_continues_while_the_restored_release_is_failing() {
        for (last, expected) in [(70, "71 resolved"), (400, "401 resolved")] {
            let sent = notifications(&[
                (CRASH_LOOP, "restored/web", Critical, 0, 50),
                (APPLICATION_FAILING, "application restored", Critical, 45, last),
            ]);
            assert_eq!(sent, ["40 restored/web", expected]);
        }
    }

    #[test]
    fn an_old_problem_or_another_application_hides_no_outage() {
        let sent = notifications(&[
            (CRASH_LOOP, "shop/worker", Critical, 0, 900),
            (APPLICATION_FAILING, "application blog", Critical, 45, 50),
            (
                REQUEST_PATH_BROKEN,
                "requests to shop on alpha",
                Critical,
                500,
                600,
            ),
        ]);
        assert_eq!(
            sent.join(", "),
            "40 shop/worker, 45 application blog, 51 resolved, 500 requests to shop on alpha, 601 resolved, 901 resolved"
        );
    }
}
