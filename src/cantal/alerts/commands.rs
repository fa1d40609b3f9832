//! Runs the operator's notification command for alerts, without blocking the agent.
//!
//! Commands for the same alert run sequentially. Otherwise a "resolved" notification could overtake a
//! "firing" notification that is still being retried.

use std::collections::VecDeque;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{killpg, Signal};
use nix::unistd::Pid;

use super::Alert;
use crate::cantal::history::Key;

/// Maximum number of notification commands that run concurrently.
const AT_ONCE: usize = 20;
const WAITING: usize = 1000;
/// Time after which a notification command is killed, so that hung commands cannot occupy every slot.
const PATIENCE: u64 = 300_000;

/// Queues and runs the shell commands that notify the operator about alerts.
#[derive(Debug, Default)]
pub struct Commands {
    /// Commands that have not started yet, each with the rule name and key of its alert.
    waiting: VecDeque<((String, Key), Command)>,
    /// Running commands, each with the rule name and key of its alert and its monotonic start time.
    running: Vec<((String, Key), Child, u64)>,
    /// Number of commands dropped since the last tick because the queue was full.
    lost: usize,
}

impl Commands {
    /// Queues the shell command `line` for `alert`. A later call to `tick` starts the command.
    pub fn push(&mut self, line: &str, alert: &Alert, text: String) {
        if self.waiting.len() >= WAITING {
            self.lost += 1;
            return;
        }
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", line])
            .env("CANTAL_ALERT", &alert.rule)
            .env(
                "CANTAL_STATE",
                if alert.is_on { alert.severity.word() } else { "ok" },
            )
            .env("CANTAL_VALUE", alert.value.to_string())
            .env("CANTAL_TEXT", text)
            .stdin(Stdio::null())
            .process_group(0);
        self.waiting
            .push_back(((alert.rule.clone(), alert.key.clone()), command));
    }

    /// Reaps finished commands, kills timed-out commands and starts queued commands. Returns warnings for the
    /// log.
    pub fn turn(&mut self, now: u64) -> Vec<String> {
        let mut lines = Vec::new();
        let mut say = |rule: &str, what: String| {
            lines.push(format!("the notification command for alert {rule} {what}"))
        };
        self.running
            .retain_mut(|((rule, _), child, started)| match child.try_wait() {
                Ok(None) => {
                    if now.saturating_sub(*started) >= PATIENCE {
                        say(
                            rule,
                            format!("timed out after {} s and was killed", PATIENCE / 1000),
                        );
                        let _ = killpg(Pid::from_raw(child.id() as i32), Signal::SIGKILL);
                        *started = now;
                    }
                    true
                }
                Ok(Some(status)) if !status.success() => {
                    say(rule, format!("failed ({status}); check `run` in alerts.yaml"));
                    false
                }
                _ => false,
            });
        while self.running.len() < AT_ONCE {
            let is_free = |(id, _): &(_, _)| self.running.iter().all(|(other, ..)| other != id);
            let next = self.waiting.iter().position(is_free);
            let Some((id, mut command)) = next.and_then(|at| self.waiting.remove(at)) else {
                break;
            };
            match command.spawn() {
                Ok(child) => self.running.push((id, child, now)),
                Err(e) => say(
                    &id.0,
                    format!("cannot be started: {e}; check `run` in alerts.yaml"),
                ),
            }
        }
        if let lost @ 1.. = std::mem::take(&mut self.lost) {
            lines.push(format!(
                "skipped {lost} alert notification commands because {WAITING} are already queued; \
                     check why the `run` command in alerts.yaml is slow"
            ));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::super::config::Severity;
    use super::*;
    use crate::sys::fs::tests::Temp;
    use crate::sys::monotonic;

    /// Ticks until all commands have exited, and returns the warnings.
    fn finish(commands: &mut Commands, now: u64) -> Vec<String> {
        let (limit, mut said) = (monotonic::millis() + 60_000, Vec::new());
        while !commands.running.is_empty() || !commands.waiting.is_empty() {
            assert!(monotonic::millis() < limit, "{said:?}");
            said.extend(commands.turn(now));
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        said
    }

    fn alert(disk: usize) -> Alert {
        let key = Key::new(&[("disk", &disk.to_string())]);
        Alert::new("full", key, Severity::Warning, 1.0, String::new())
    }

    #[test]
    fn the_end_of_an_alert_waits_for_its_beginning_and_other_alerts_do_not() {
        let (dir, mut commands) = (Temp::new(), Commands::default());
        let line = |before: &str| format!("cd {}; {before}; echo $CANTAL_TEXT >> told", dir.0.display());
        commands.push(
            &line("until test -s told; do sleep 0.05; done"),
            &alert(0),
            "begin".into(),
        );
        commands.push(&line("true"), &alert(0), "end".into());
        commands.push(&line("true"), &alert(1), "other".into());
        assert!(finish(&mut commands, 0).is_empty());
        assert_eq!(
            std::fs::read_to_string(dir.0.join("told")).unwrap(),
            "other\nbegin\nend\n"
        );
    }

    #[test]
    fn all_of_many_get_their_turn_also_behind_some_that_hang() {
        let (dir, mut commands) = (Temp::new(), Commands::default());
        (0..AT_ONCE).for_each(|number| commands.push("sleep 1000; true", &alert(number), String::new()));
        let line = format!("echo $CANTAL_TEXT >> {}/told", dir.0.display());
        (0..30).for_each(|number| commands.push(&line, &alert(number), number.to_string()));
        assert_eq!((commands.turn(0), commands.waiting.len()), (vec![], 30));
        let said = finish(&mut commands, PATIENCE);
        assert_eq!(
            said[0],
            "the notification command for alert full timed out after 300 s and was killed"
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
        assert_eq!(finish(&mut commands, 0), [failed]);
    }
}
