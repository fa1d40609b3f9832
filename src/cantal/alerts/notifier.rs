//! Delivers notifications to the webhook and to the operator's command, without blocking the agent.
//!
//! A receiver gets the notifications of one alert sequentially. Otherwise a "resolved" notification could
//! overtake a "firing" notification that is still being retried.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_derive::{Deserialize, Serialize};
use sys::time::{MonotonicTime, UnixTime};

use super::{AlertId, MonitoringAlert, webhook};

/// Maximum number of delivery processes that run concurrently.
const MAX_RUNNING_COMMANDS: usize = 20;
const MAX_QUEUED_PER_RECEIVER: usize = 1000;
/// Time after which a notification command is killed, so that hung commands cannot occupy every slot.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// The delay before a webhook request is retried doubles from the first to the maximum.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);
/// The number of attempts that fit into about one day.
const MAX_WEBHOOK_ATTEMPTS: u32 = 296;
const WEBHOOK: &str = "webhook";

/// A destination of notifications.
#[derive(Debug, Clone)]
pub enum AlertReceiver {
    /// The file that holds the URL. Each attempt reads the file, so a corrected URL applies to retries.
    Webhook(PathBuf),
    /// The shell command from `run` in `alerts.yaml`.
    Command(String),
}

impl AlertReceiver {
    /// Returns the receiver's name in the API and in messages.
    pub fn name(&self) -> &'static str {
        match self {
            AlertReceiver::Webhook(_) => WEBHOOK,
            AlertReceiver::Command(_) => "command",
        }
    }
}

/// The message that an alert has fired or was resolved.
#[derive(Debug, Clone)]
pub struct AlertNotification {
    pub alert: MonitoringAlert,
    /// The value of `CANTAL_TEXT` for the notification command.
    pub text: String,
    /// The name of the sending node.
    pub node: String,
    pub time: UnixTime,
}

/// The progress of the latest test alert, as the API reports it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TestAlertStatus {
    /// The start time, by which a client recognizes its own test.
    pub id: UnixTime,
    /// The number of receivers that have no result yet.
    pub pending: usize,
    /// The error of each finished receiver, or `None` if the delivery succeeded.
    pub results: BTreeMap<String, Option<String>>,
}

/// The delivery status of a receiver, as the API reports it.
#[derive(Debug, Serialize, Deserialize)]
pub struct AlertReceiverStatus {
    pub name: String,
    /// The reason why the latest attempt failed.
    pub error: Option<String>,
    /// The number of notifications that await delivery.
    pub pending: usize,
}

/// One notification for one receiver.
#[derive(Debug)]
struct AlertDelivery {
    receiver: AlertReceiver,
    notification: AlertNotification,
    is_test: bool,
    failed_attempts: u32,
    retry_at: MonotonicTime,
}

impl AlertDelivery {
    fn ordering_key(&self) -> (&'static str, AlertId) {
        (self.receiver.name(), self.notification.alert.id())
    }

    fn spawn(&self) -> Result<Child, String> {
        let AlertNotification { alert, text, .. } = &self.notification;
        let state = if alert.is_firing {
            alert.severity.as_str()
        } else {
            "ok"
        };
        match &self.receiver {
            AlertReceiver::Webhook(url_file) => webhook::command(url_file, &self.notification)?
                .process_group(0)
                .spawn()
                .map_err(|e| format!("cannot run curl: {e}; install the package curl")),
            AlertReceiver::Command(line) => Command::new("/bin/sh")
                .args(["-c", line])
                .env("CANTAL_ALERT", &alert.rule)
                .env("CANTAL_STATE", state)
                .env("CANTAL_VALUE", alert.value.to_string())
                .env("CANTAL_TEXT", text)
                .stdin(Stdio::null())
                .process_group(0)
                .spawn()
                .map_err(|e| format!("cannot start it: {e}; check `run` in alerts.yaml")),
        }
    }

    /// Returns the result if `child` has exited. Kills `child` if it has run for too long.
    fn poll(&self, child: &mut Child, runtime: Duration) -> Option<Result<(), String>> {
        let has_timed_out = runtime >= COMMAND_TIMEOUT;
        let status = match child.try_wait() {
            Ok(Some(status)) => status,
            Ok(None) => {
                if has_timed_out {
                    let _ = killpg(Pid::from_raw(child.id() as i32), Signal::SIGKILL);
                }
                return None;
            }
            Err(e) => return Some(Err(format!("cannot get the exit status: {e}"))),
        };
        Some(match self.receiver {
            AlertReceiver::Webhook(_) => webhook::result(child, status),
            _ if status.success() => Ok(()),
            _ if has_timed_out => Err(format!(
                "it timed out after {} s and was killed; make the `run` command in alerts.yaml finish sooner",
                COMMAND_TIMEOUT.as_secs()
            )),
            _ => Err(format!("it failed ({status}); check `run` in alerts.yaml")),
        })
    }
}

/// Queues notifications, runs the processes that deliver them, and retries failed webhook requests.
#[derive(Debug, Default)]
pub struct AlertNotifier {
    queued: VecDeque<AlertDelivery>,
    /// The deliveries in progress, each with its process and start time.
    running: Vec<(AlertDelivery, Child, MonotonicTime)>,
    /// The error of each receiver whose latest attempt failed.
    errors: BTreeMap<&'static str, String>,
    /// Number of notifications dropped since the last tick because the queue was full.
    dropped: usize,
    pub test: TestAlertStatus,
}

impl AlertNotifier {
    /// Queues `notification` for each of `receivers`. A later call to `tick` starts the deliveries.
    pub fn push(&mut self, receivers: &[AlertReceiver], notification: &AlertNotification, is_test: bool) {
        if is_test {
            self.test = TestAlertStatus {
                id: notification.time,
                pending: receivers.len(),
                results: BTreeMap::new(),
            };
        }
        for receiver in receivers {
            if !is_test && self.pending(receiver.name()).count() >= MAX_QUEUED_PER_RECEIVER {
                self.dropped += 1;
                continue;
            }
            self.queued.push_back(AlertDelivery {
                receiver: receiver.clone(),
                notification: notification.clone(),
                is_test,
                failed_attempts: 0,
                retry_at: MonotonicTime::ZERO,
            });
        }
    }

    fn pending(&self, receiver: &'static str) -> impl Iterator<Item = &AlertDelivery> {
        let running = self.running.iter().map(|(delivery, ..)| delivery);
        running
            .chain(&self.queued)
            .filter(move |delivery| delivery.receiver.name() == receiver)
    }

    /// Returns the alerts with a notification that the webhook has not accepted yet.
    pub fn awaiting_webhook(&self) -> BTreeSet<AlertId> {
        self.pending(WEBHOOK)
            .map(|delivery| delivery.notification.alert.id())
            .collect()
    }

    #[cfg(test)]
    pub fn take_queued(&mut self) -> impl Iterator<Item = MonitoringAlert> + '_ {
        self.queued.drain(..).map(|delivery| delivery.notification.alert)
    }

    pub fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    pub fn status(&self, receiver: &AlertReceiver) -> AlertReceiverStatus {
        AlertReceiverStatus {
            name: receiver.name().into(),
            error: self.errors.get(receiver.name()).cloned(),
            pending: self.pending(receiver.name()).count(),
        }
    }

    /// Collects the results of finished deliveries and starts queued ones. Returns warnings for the log, and
    /// whether a webhook request has finished.
    pub fn tick(&mut self, now: MonotonicTime) -> (Vec<String>, bool) {
        let (mut warnings, mut has_webhook_result) = (Vec::new(), false);
        for (delivery, mut child, started) in std::mem::take(&mut self.running) {
            match delivery.poll(&mut child, now.duration_since(started)) {
                Some(result) => {
                    has_webhook_result |= delivery.receiver.name() == WEBHOOK;
                    warnings.extend(self.finish(delivery, result, now));
                }
                None => self.running.push((delivery, child, started)),
            }
        }
        let mut busy: BTreeSet<_> = self
            .running
            .iter()
            .map(|(delivery, ..)| delivery.ordering_key())
            .collect();
        for delivery in std::mem::take(&mut self.queued) {
            let is_next = busy.insert(delivery.ordering_key());
            if !is_next || now < delivery.retry_at || self.running.len() >= MAX_RUNNING_COMMANDS {
                self.queued.push_back(delivery);
                continue;
            }
            match delivery.spawn() {
                Ok(child) => self.running.push((delivery, child, now)),
                Err(reason) => warnings.extend(self.finish(delivery, Err(reason), now)),
            }
        }
        if let dropped @ 1.. = std::mem::take(&mut self.dropped) {
            warnings.push(format!(
                "skipped {dropped} alert notifications because {MAX_QUEUED_PER_RECEIVER} are already queued; \
                 check the webhook and the `run` command in alerts.yaml"
            ));
        }
        (warnings, has_webhook_result)
    }

    /// Records the result of an attempt, and queues a retry if necessary. Returns a warning for the first and
    /// the last failure of a delivery.
    ///
    /// The operator's command is not retried, because it may have sent its message before it failed.
    fn finish(
        &mut self,
        mut delivery: AlertDelivery,
        result: Result<(), String>,
        now: MonotonicTime,
    ) -> Option<String> {
        let receiver = delivery.receiver.name();
        if delivery.is_test {
            self.test.pending = self.test.pending.saturating_sub(1);
            self.test.results.insert(receiver.into(), result.clone().err());
        }
        let Err(reason) = result else {
            self.errors.remove(receiver);
            return None;
        };
        let warning = format!(
            "cannot deliver alert {} to the {receiver}: {reason}",
            delivery.notification.alert.rule
        );
        self.errors.insert(receiver, reason);
        let delay = FIRST_RETRY_DELAY.saturating_mul(2u32.saturating_pow(delivery.failed_attempts));
        delivery.failed_attempts += 1;
        delivery.retry_at = now + delay.min(MAX_RETRY_DELAY);
        // The operator removes the file to turn the webhook off.
        let is_retried =
            matches!(&delivery.receiver, AlertReceiver::Webhook(file) if file.symlink_metadata().is_ok());
        if !is_retried || delivery.is_test || delivery.failed_attempts >= MAX_WEBHOOK_ATTEMPTS {
            return Some(warning);
        }
        let is_first_failure = delivery.failed_attempts == 1;
        self.queued.push_front(delivery);
        is_first_failure.then(|| format!("{warning} (retrying for one day)"))
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::super::config::AlertSeverity;
    use super::*;
    use crate::history::TimeSeriesKey;

    /// Calls `tick` until all notification commands have exited, and returns the warnings.
    fn run_to_completion(commands: &mut AlertNotifier, now: MonotonicTime) -> Vec<String> {
        let (deadline, mut warnings) = (MonotonicTime::now() + Duration::from_secs(60), Vec::new());
        while !commands.running.is_empty() || !commands.queued.is_empty() {
            assert!(MonotonicTime::now() < deadline, "{warnings:?}");
            warnings.extend(commands.tick(now).0);
            std::thread::sleep(Duration::from_millis(10));
        }
        warnings
    }

    fn alert(disk: usize) -> MonitoringAlert {
        let key = TimeSeriesKey::new(&[("disk", &disk.to_string())]);
        MonitoringAlert::new("full", key, AlertSeverity::Warning, 1.0, String::new())
    }

    fn notification(alert: &MonitoringAlert, text: String) -> AlertNotification {
        AlertNotification {
            alert: alert.clone(),
            text,
            node: "alpha".into(),
            time: UnixTime::ZERO,
        }
    }

    impl AlertNotifier {
        fn push_command(&mut self, line: &str, alert: &MonitoringAlert, text: String) {
            self.push(
                &[AlertReceiver::Command(line.into())],
                &notification(alert, text),
                false,
            );
        }
    }

    #[test]
    fn webhook_is_retried_in_order_for_one_day() {
        let (dir, mut notifier) = (TestTempDir::new(), AlertNotifier::default());
        // The file holds no URL, so each attempt fails without starting curl.
        let file = dir.0.join("webhook");
        sys::fs::replace(&file, b"secret", 0o600).unwrap();
        let receivers = [AlertReceiver::Webhook(file)];
        for text in ["firing", "resolved"] {
            notifier.push(&receivers, &notification(&alert(0), text.into()), false);
        }
        let (mut now, mut warnings) = (MonotonicTime::ZERO, Vec::new());
        while notifier.queued.len() == 2 {
            assert_eq!(notifier.queued[0].notification.text, "firing");
            assert_eq!(notifier.queued[1].failed_attempts, 0);
            now = notifier.queued[0].retry_at;
            warnings.extend(notifier.tick(now).0);
        }
        assert_eq!(now.duration_since(MonotonicTime::ZERO).as_secs() / 3600, 24);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        let error = notifier.status(&receivers[0]).error.unwrap();
        assert!(
            error.contains("must be a single URL") && !error.contains("secret"),
            "{error}"
        );
    }

    #[test]
    fn commands_are_serialized_per_alert() {
        let (dir, mut commands) = (TestTempDir::new(), AlertNotifier::default());
        let line = |before: &str| format!("cd {}; {before}; echo $CANTAL_TEXT >> told", dir.0.display());
        commands.push_command(
            &line("until test -s told; do sleep 0.05; done"),
            &alert(0),
            "begin".into(),
        );
        commands.push_command(&line("true"), &alert(0), "end".into());
        commands.push_command(&line("true"), &alert(1), "other".into());
        assert!(run_to_completion(&mut commands, MonotonicTime::ZERO).is_empty());
        assert_eq!(
            std::fs::read_to_string(dir.0.join("told")).unwrap(),
            "other\nbegin\nend\n"
        );
    }

    #[test]
    fn queued_commands_run_after_hung_commands_time_out() {
        let (dir, mut commands) = (TestTempDir::new(), AlertNotifier::default());
        (0..MAX_RUNNING_COMMANDS)
            .for_each(|number| commands.push_command("sleep 1000; true", &alert(number), String::new()));
        let line = format!("echo $CANTAL_TEXT >> {}/told", dir.0.display());
        (0..30).for_each(|number| commands.push_command(&line, &alert(number), number.to_string()));
        assert_eq!(
            (commands.tick(MonotonicTime::ZERO).0, commands.queued.len()),
            (vec![], 30)
        );
        let warnings = run_to_completion(&mut commands, MonotonicTime::ZERO + COMMAND_TIMEOUT);
        assert_eq!(
            warnings[0],
            "cannot deliver alert full to the command: it timed out after 300 s and was killed; make the `run` \
             command in alerts.yaml finish sooner"
        );
        assert_eq!(
            std::fs::read_to_string(dir.0.join("told"))
                .unwrap()
                .lines()
                .count(),
            30
        );
        commands.push_command("exit 3", &alert(0), String::new());
        let failed = "cannot deliver alert full to the command: it failed (exit status: 3); check `run` in alerts.yaml";
        assert_eq!(run_to_completion(&mut commands, MonotonicTime::ZERO), [failed]);
    }
}
