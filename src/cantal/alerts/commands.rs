//! Runs the command of the operator about alerts, without waiting for it.

use std::collections::VecDeque;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{killpg, Signal};
use nix::unistd::Pid;

use super::Alert;

/// Commands that may run at once, and that may wait for their turn.
const AT_ONCE: usize = 20;
const WAITING: usize = 1000;
/// A command that takes longer is killed, or those that hang would leave no room for others, milliseconds.
const PATIENCE: u64 = 300_000;

/// See the module.
#[derive(Debug, Default)]
pub struct Commands {
    /// With the name of the rule.
    waiting: VecDeque<(String, Command)>,
    /// … and the moment of the start, by the steady clock.
    running: Vec<(String, Child, u64)>,
    /// How many found no room since the last turn.
    lost: usize,
}

impl Commands {
    /// It is started in one of the next turns.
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
        self.waiting.push_back((alert.rule.clone(), command));
    }

    /// Collects those that have ended, and starts others. Returns lines for the log.
    pub fn turn(&mut self, now: u64) -> Vec<String> {
        let mut lines = Vec::new();
        let mut say =
            |rule: &str, what: String| lines.push(format!("The command about the alert {rule} {what}"));
        self.running
            .retain_mut(|(rule, child, started)| match child.try_wait() {
                Ok(None) => {
                    if now.saturating_sub(*started) >= PATIENCE {
                        say(
                            rule,
                            format!("takes more than {} s, and is killed", PATIENCE / 1000),
                        );
                        let _ = killpg(Pid::from_raw(child.id() as i32), Signal::SIGKILL);
                        *started = now;
                    }
                    true
                }
                Ok(Some(status)) if !status.success() => {
                    say(rule, format!("has failed, {status}: see `run` in alerts.yaml"));
                    false
                }
                _ => false,
            });
        while self.running.len() < AT_ONCE {
            let Some((rule, mut command)) = self.waiting.pop_front() else {
                break;
            };
            match command.spawn() {
                Ok(child) => self.running.push((rule, child, now)),
                Err(e) => say(&rule, format!("cannot be started: {e}")),
            }
        }
        if let lost @ 1.. = std::mem::take(&mut self.lost) {
            lines.push(format!(
                "{WAITING} commands about alerts wait already: {lost} more are left out"
            ));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::super::config::Severity;
    use super::*;
    use crate::cantal::history::Key;
    use crate::sys::fs::tests::Temp;
    use crate::sys::monotonic;

    /// What is said until all have ended.
    fn finish(commands: &mut Commands, now: u64) -> Vec<String> {
        let (limit, mut said) = (monotonic::millis() + 60_000, Vec::new());
        while !commands.running.is_empty() || !commands.waiting.is_empty() {
            assert!(monotonic::millis() < limit, "{said:?}");
            said.extend(commands.turn(now));
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        said
    }

    #[test]
    fn all_of_many_get_their_turn_also_behind_some_that_hang() {
        let (dir, mut commands) = (Temp::new(), Commands::default());
        let alert = Alert::new("full", Key::new(&[]), Severity::Warning, 1.0, String::new());
        (0..AT_ONCE).for_each(|_| commands.push("sleep 1000; true", &alert, String::new()));
        let line = format!("echo $CANTAL_TEXT >> {}/told", dir.0.display());
        (0..30).for_each(|number| commands.push(&line, &alert, number.to_string()));
        assert_eq!((commands.turn(0), commands.waiting.len()), (vec![], 30));
        let said = finish(&mut commands, PATIENCE);
        assert_eq!(
            said[0],
            "The command about the alert full takes more than 300 s, and is killed"
        );
        assert_eq!(
            std::fs::read_to_string(dir.0.join("told"))
                .unwrap()
                .lines()
                .count(),
            30
        );
        commands.push("exit 3", &alert, String::new());
        let failed = "The command about the alert full has failed, exit status: 3: see `run` in alerts.yaml";
        assert_eq!(finish(&mut commands, 0), [failed]);
    }
}
