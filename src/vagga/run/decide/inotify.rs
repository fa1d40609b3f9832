//! Implements `expect-inotify-limit`. Before running a command that watches many files, vagga raises the
//! sysctl or prints a warning.

use std::fs;
use std::process::Command;

const PATH: &str = "/proc/sys/fs/inotify/max_user_watches";
/// Name of the inotify watch limit in sysctl(8).
const NAME: &str = "fs.inotify.max_user_watches";
/// The highest limit that is set automatically. Each watch uses about a kilobyte of kernel memory.
const MAX_AUTO: u64 = 524_288;

/// The action to take after comparing the current inotify limit with the expected limit.
#[derive(Debug, PartialEq, Eq)]
enum Advice {
    Nothing,
    /// Raise the limit automatically.
    Raise,
    /// Print this warning, which explains how to raise the limit.
    Warn(String),
}

/// Checks the inotify limit against `expected`. `auto_apply` is the `auto-apply-sysctl` setting. Never fails,
/// because the command runs regardless.
pub fn check(expected: u64, auto: bool) {
    let Some(now) = fs::read_to_string(PATH).ok().and_then(|s| s.trim().parse().ok()) else {
        log::warn!("cannot read {PATH}, so `expect-inotify-limit` is not checked; the command runs anyway");
        return;
    };
    match advise(now, expected, auto) {
        Advice::Nothing => {}
        Advice::Warn(text) => log::warn!("{text}"),
        Advice::Raise => raise(expected),
    }
}

fn advise(now: u64, expected: u64, auto: bool) -> Advice {
    if now >= expected {
        return Advice::Nothing;
    }
    if auto && expected <= MAX_AUTO {
        return Advice::Raise;
    }
    let mut text = format!(
        "{NAME} is {now}, but the command expects {expected}; run: sysctl {NAME}={expected} (as root, or with sudo)"
    );
    if expected > MAX_AUTO {
        text.push_str("; the value is too large to be set automatically");
    }
    Advice::Warn(text)
}

/// Raises the limit by writing to procfs, which requires root, or else by running `sudo sysctl`.
fn raise(expected: u64) {
    if fs::write(PATH, expected.to_string()).is_ok() {
        return;
    }
    let setting = format!("{NAME}={expected}");
    log::warn!("running: sudo -k sysctl {setting}");
    match Command::new("sudo").args(["-k", "sysctl", &setting]).status() {
        Ok(status) if status.success() => {}
        Ok(status) => {
            log::warn!("sudo sysctl {setting}: {status}; the inotify limit is unchanged, so raise it as root")
        }
        Err(e) => log::warn!(
            "cannot run sudo: {e}; the inotify limit is unchanged, so run `sysctl {setting}` as root"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enough_is_enough() {
        assert_eq!(advise(10, 10, true), Advice::Nothing);
    }

    #[test]
    fn large_values_are_never_set_automatically() {
        assert_eq!(advise(1, MAX_AUTO, true), Advice::Raise);
        assert!(matches!(advise(1, MAX_AUTO + 1, true), Advice::Warn(t) if t.contains("too large")));
        assert!(
            matches!(advise(1, 2, false), Advice::Warn(t) if t.contains("sysctl fs.inotify.max_user_watches=2"))
        );
    }
}
