//! Runs the operator's notification command for alerts, without blocking the agent.
//!
//! Commands for the same alert run sequentially. Otherwise a "resolved" notification could overtake a
//! "firing" notification that is still being retried.

use std::collections::VecDeque;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{killpg, Signal};
use nix::unistd::Pid;

use super::MonitoringAlert;
use crate::cantal::history::TimeSeriesKey;
use crate::sys::time::MonotonicTime;

/// Maximum number of notification commands that run concurrently.
const MAX_RUNNING_COMMANDS: usize = 20;
const MAX_QUEUED_COMMANDS: usize = 1000;
/// Time after which a notification command is killed, so that hung commands cannot occupy every slot.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// Queues and runs the shell commands that notify the operator about alerts.
#[derive(Debug, Default)]
pub struct AlertNotifier {
    /// Notification commands that have not started yet. Each is paired with the rule name and series key that
    /// identify its alert.
    queued: VecDeque<((String, TimeSeriesKey), Command)>,
    /// Running commands, each with the rule name and key of its alert and its monotonic start time.
    running: Vec<((String, TimeSeriesKey), Child, MonotonicTime)>,
    /// Number of commands dropped since the last tick because the queue was full.
    dropped: usize,
}

impl AlertNotifier {
    /// Queues the shell command `line` for `alert`. A later call to `tick` starts the command.
    pub fn push(&mut self, line: &str, alert: &MonitoringAlert, text: String) {
        if self.queued.len() >= MAX_QUEUED_COMMANDS {
            self.dropped += 1;
            return;
        }
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", line])
            .env("CANTAL_ALERT", &alert.rule)
            .env(
                "CANTAL_STATE",
                if alert.is_firing {
                    alert.severity.as_str()
                } else {
                    "ok"
                },
            )
            .env("CANTAL_VALUE", alert.value.to_string())
            .env("CANTAL_TEXT", text)
            .stdin(Stdio::null())
            .process_group(0);
        self.queued
            .push_back(((alert.rule.clone(), alert.key.clone()), command));
    }

    /// Reaps finished commands, kills timed-out commands and starts queued commands. Returns warnings for the
    /// log.
    pub fn tick(&mut self, now: MonotonicTime) -> Vec<String> {
        let mut lines = Vec::new();
        let mut warn = |rule: &str, problem: String| {
            lines.push(format!("the notification command for alert {rule} {problem}"))
        };
        self.running
            .retain_mut(|((rule, _), child, started)| match child.try_wait() {
                Ok(None) => {
                    if now.duration_since(*started) >= COMMAND_TIMEOUT {
                        warn(
                            rule,
                            format!(
                                "timed out after {} s and was killed; make the `run` command in \
                             alerts.yaml finish sooner",
                                COMMAND_TIMEOUT.as_secs()
                            ),
                        );
                        let _ = killpg(Pid::from_raw(child.id() as i32), Signal::SIGKILL);
                        *started = now;
                    }
                    true
                }
                Ok(Some(status)) if !status.success() => {
                    warn(rule, format!("failed ({status}); check `run` in alerts.yaml"));
                    false
                }
                _ => false,
            });
        while self.running.len() < MAX_RUNNING_COMMANDS {
            let can_start = |(id, _): &(_, _)| self.running.iter().all(|(other, ..)| other != id);
            let next = self.queued.iter().position(can_start);
            let Some((id, mut command)) = next.and_then(|at| self.queued.remove(at)) else {
                break;
            };
            match command.spawn() {
                Ok(child) => self.running.push((id, child, now)),
                Err(e) => warn(
                    &id.0,
                    format!("cannot be started: {e}; check `run` in alerts.yaml"),
                ),
            }
        }
        if let dropped @ 1.. = std::mem::take(&mut self.dropped) {
            lines.push(format!(
                "skipped {dropped} alert notification commands because {MAX_QUEUED_COMMANDS} are already queued; \
                     check why the `run` command in alerts.yaml is slow"
            ));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::super::config::AlertSeverity;
    use super::*;
    use crate::sys::fs::tests::TestTempDir;

    /// Calls `tick` until all notification commands have exited, and returns the warnings.
    fn run_to_completion(commands: &mut AlertNotifier, now: MonotonicTime) -> Vec<String> {
        let (deadline, mut warnings) = (MonotonicTime::now() + Duration::from_secs(60), Vec::new());
        while !commands.running.is_empty() || !commands.queued.is_empty() {
            assert!(MonotonicTime::now() < deadline, "{warnings:?}");
            warnings.extend(commands.tick(now));
            std::thread::sleep(Duration::from_millis(10));
        }
        warnings
    }

    fn alert(disk: usize) -> MonitoringAlert {
        let key = TimeSeriesKey::new(&[("disk", &disk.to_string())]);
        MonitoringAlert::new("full", key, AlertSeverity::Warning, 1.0, String::new())
    }

    #[test]
    fn commands_are_serialized_per_alert() {
        let (dir, mut commands) = (TestTempDir::new(), AlertNotifier::default());
        let line = |before: &str| format!("cd {}; {before}; echo $CANTAL_TEXT >> told", dir.0.display());
        commands.push(
            &line("until test -s told; do sleep 0.05; done"),
            &alert(0),
            "begin".into(),
        );
        commands.push(&line("true"), &alert(0), "end".into());
        commands.push(&line("true"), &alert(1), "other".into());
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
            .for_each(|number| commands.push("sleep 1000; true", &alert(number), String::new()));
        let line = format!("echo $CANTAL_TEXT >> {}/told", dir.0.display());
        (0..30).for_each(|number| commands.push(&line, &alert(number), number.to_string()));
        assert_eq!(
            (commands.tick(MonotonicTime::ZERO), commands.queued.len()),
            (vec![], 30)
        );
        let warnings = run_to_completion(&mut commands, MonotonicTime::ZERO + COMMAND_TIMEOUT);
        assert_eq!(
            warnings[0],
            "the notification command for alert full timed out after 300 s and was killed; make the `run` \
             command in alerts.yaml finish sooner"
        );
        assert_eq!(
            std::fs::read_to_string(dir.0.join("told"))
                .unwrap()
                .lines()
                .count(),
            30
        );
        commands.push("exit 3", &alert(0), String::new());
        let failed =
            "the notification command for alert full failed (exit status: 3); check `run` in alerts.yaml";
        assert_eq!(run_to_completion(&mut commands, MonotonicTime::ZERO), [failed]);
    }
}
