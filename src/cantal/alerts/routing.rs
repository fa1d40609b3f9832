//! Decides which notifications this node sends.
//!
//! A firing alert is sent once for each severity, as soon as a receiver is configured and no silence matches.
//! With `repeat`, it is also sent at that interval. Its resolution is sent only if the alert itself was sent.
//! [`super::outages`] combines the alerts about one application.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::ClockReading;
use cluster::monitoring::{HeartbeatResult, MonitoringGaps};
use sys::time::UnixTime;

use super::built_in::NOTIFICATION_FAILED;
use super::config::AlertSeverity;
use super::notifier::{AlertNotification, AlertReceiver, AlertReceiverStatus, TestAlertStatus};
use super::{AlertManager, MonitoringAlert};
use crate::history::TimeSeriesKey;

impl AlertManager {
    /// Returns the configured receivers. The webhook's file is checked each time, so it needs no reload.
    fn receivers(&self) -> Vec<AlertReceiver> {
        let exists = self.webhook_file.symlink_metadata().is_ok();
        let webhook = exists.then(|| AlertReceiver::Webhook(self.webhook_file.clone()));
        webhook
            .into_iter()
            .chain(self.config.run.clone().map(AlertReceiver::Command))
            .collect()
    }

    pub fn gaps(&self) -> MonitoringGaps {
        MonitoringGaps {
            lacks_receiver: self.receivers().is_empty(),
            lacks_heartbeat: !self.heartbeat.is_configured(),
        }
    }

    pub fn last_heartbeat(&self) -> Option<HeartbeatResult> {
        self.heartbeat.last_result.clone()
    }

    pub fn receiver_statuses(&self) -> Vec<AlertReceiverStatus> {
        self.receivers()
            .iter()
            .map(|receiver| self.notifier.status(receiver))
            .collect()
    }

    pub fn silenced_until(&self, alert: &MonitoringAlert, now: UnixTime) -> Option<UnixTime> {
        self.silences.silenced_until(alert, &self.node_names, now)
    }

    fn notification(&self, alert: MonitoringAlert, now: UnixTime) -> AlertNotification {
        AlertNotification {
            text: if alert.is_about_unreachable_node() {
                alert.text.clone()
            } else {
                alert.status_message()
            },
            alert,
            node: self.node_names[1].clone(),
            time: now,
        }
    }

    pub(super) fn notify_resolved(&mut self, alert: MonitoringAlert, now: ClockReading) {
        if self.notified.remove(&alert.id()).is_some() {
            self.delayed_resolutions.push(alert);
            self.send_resolutions(now);
        }
    }

    fn send_resolutions(&mut self, now: ClockReading) {
        for alert in std::mem::take(&mut self.delayed_resolutions) {
            if self
                .local_alerts()
                .any(|other| other.is_firing && other.id() == alert.id())
            {
                // The receivers have not seen the end of its earlier period.
                self.notified_at.insert(alert.id(), now.monotonic);
                self.notified.insert(alert.id(), alert.severity);
            } else if self.outage_continues(&alert) {
                self.delayed_resolutions.push(alert);
            } else {
                let (receivers, notification) = (self.receivers(), self.notification(alert, now.wall));
                self.notifier.push(&receivers, &notification, false);
            }
        }
    }

    /// Reminders do not pile up behind a notification that the webhook has yet to accept.
    fn is_reminder_due(&self, alert: &MonitoringAlert, now: ClockReading) -> bool {
        let interval = Duration::from_millis(self.config.repeat);
        !interval.is_zero()
            && self
                .notified_at
                .get(&alert.id())
                .is_some_and(|at| now.monotonic >= *at + interval)
            && !self.notifier.awaiting_webhook().contains(&alert.id())
    }

    /// Queues the notifications of the firing alerts that have not been sent yet.
    pub(super) fn notify_firing(&mut self, now: ClockReading) {
        self.send_resolutions(now);
        let node_alerts = self.unreachable_nodes.iter_with_notified();
        let node_alerts = node_alerts.filter_map(|(alert, is_responsible)| is_responsible.then_some(alert));
        let (mut firing, mut unsent) = (BTreeSet::new(), Vec::new());
        for alert in self.local_alerts().chain(node_alerts) {
            // The alert about a failing receiver would only join the queue of that receiver.
            let is_delivery_failure = alert.is_built_in && alert.rule == NOTIFICATION_FAILED;
            if !alert.is_firing || is_delivery_failure {
                continue;
            }
            firing.insert(alert.id());
            let is_new = self.notified.get(&alert.id()) < Some(&alert.severity);
            if (is_new || self.is_reminder_due(alert, now))
                && self.config.is_enabled(alert)
                && self.silenced_until(alert, now.wall).is_none()
            {
                unsent.push(alert.clone());
            }
        }
        // An alert about an unreachable node can expire without being resolved.
        self.notified.retain(|id, _| firing.contains(id));
        self.notified_at.retain(|id, _| firing.contains(id));
        let unsent = self.one_for_each_outage(unsent, now.monotonic);
        let receivers = if unsent.is_empty() {
            Vec::new()
        } else {
            self.receivers()
        };
        if receivers.is_empty() {
            return;
        }
        for alert in unsent {
            self.change_count += 1;
            self.notified.insert(alert.id(), alert.severity);
            self.notified_at.insert(alert.id(), now.monotonic);
            let notification = self.notification(alert, now.wall);
            self.notifier.push(&receivers, &notification, false);
        }
    }

    /// Sends a test alert to each receiver, regardless of silences and without retries.
    pub fn start_test(&mut self, now: ClockReading) -> Result<(), String> {
        let receivers = self.receivers();
        if receivers.is_empty() {
            return Err(format!(
                "no receiver for alerts is configured; run `verwalter setup --webhook`, or write a webhook URL \
                 to {}",
                self.webhook_file.display()
            ));
        }
        if self.notifier.test.pending > 0 {
            return Err("another test alert is being delivered; try again when it has finished".into());
        }
        let text = "this is a test alert from cantal; no action is needed".into();
        let alert = MonitoringAlert {
            is_built_in: true,
            is_firing: true,
            ..MonitoringAlert::new("test", TimeSeriesKey::new(&[]), AlertSeverity::Warning, 1.0, text)
        };
        let notification = self.notification(alert, now.wall);
        self.notifier.push(&receivers, &notification, true);
        Ok(())
    }

    pub fn test_status(&self) -> &TestAlertStatus {
        &self.notifier.test
    }
}
