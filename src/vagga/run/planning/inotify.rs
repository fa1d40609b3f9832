//! Implements the `expect-inotify-limit` key. Before running a command that watches many files, vagga raises
//! the `fs.inotify.max_user_watches` sysctl or prints a warning.

use std::fs;

use sys::host_program;

const MAX_USER_WATCHES_PATH: &str = "/proc/sys/fs/inotify/max_user_watches";
/// Name of the inotify watch limit in sysctl(8).
const SYSCTL_NAME: &str = "fs.inotify.max_user_watches";
/// The highest limit that is set automatically. Each watch uses about a kilobyte of kernel memory.
const MAX_AUTOMATIC_WATCHES: u64 = 524_288;

/// The action to take after comparing the current inotify limit with the expected limit.
#[derive(Debug, PartialEq, Eq)]
enum InotifyLimitAction {
    Nothing,
    /// Raise the limit automatically.
    Raise,
    /// Print this warning, which explains how to raise the limit.
    Warn(String),
}

/// Checks the inotify limit against `expected`. `auto_apply` is the `auto-apply-sysctl` setting. Never fails,
/// because the command runs regardless.
pub fn check(expected: u64, auto_apply: bool) {
    let Some(current) = fs::read_to_string(MAX_USER_WATCHES_PATH)
        .ok()
        .and_then(|s| s.trim().parse().ok())
    else {
        log::warn!(
            "cannot read {MAX_USER_WATCHES_PATH}, so `expect-inotify-limit` is not checked; the command runs anyway"
        );
        return;
    };
    match choose_action(current, expected, auto_apply) {
        InotifyLimitAction::Nothing => {}
        InotifyLimitAction::Warn(text) => log::warn!("{text}"),
        InotifyLimitAction::Raise => raise(expected),
    }
}

fn choose_action(current: u64, expected: u64, auto_apply: bool) -> InotifyLimitAction {
    if current >= expected {
        return InotifyLimitAction::Nothing;
    }
    if auto_apply && expected <= MAX_AUTOMATIC_WATCHES {
        return InotifyLimitAction::Raise;
    }
    let mut text = format!(
        "{SYSCTL_NAME} is {current}, but the command expects {expected}; run: sysctl {SYSCTL_NAME}={expected} (as root, or with sudo)"
    );
    if expected > MAX_AUTOMATIC_WATCHES {
        text.push_str("; the value is too large to be set automatically");
    }
    InotifyLimitAction::Warn(text)
}

/// Raises the limit by writing to procfs, which requires root, or else by running `sudo sysctl`.
fn raise(expected: u64) {
    if fs::write(MAX_USER_WATCHES_PATH, expected.to_string()).is_ok() {
        return;
    }
    let setting = format!("{SYSCTL_NAME}={expected}");
    log::warn!("raising the inotify limit by running: sudo -k sysctl {setting}");
    match host_program::command("sudo")
        .args(["-k", "sysctl", &setting])
        .status()
    {
        Ok(status) if status.success() => {}
        Ok(status) => {
            log::warn!(
                "cannot raise the inotify limit: sudo failed ({status}); \
                run `sysctl {setting}` as root"
            )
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
    fn does_nothing_when_limit_is_sufficient() {
        assert_eq!(choose_action(10, 10, true), InotifyLimitAction::Nothing);
    }

    #[test]
    fn large_values_are_never_set_automatically() {
        assert_eq!(
            choose_action(1, MAX_AUTOMATIC_WATCHES, true),
            InotifyLimitAction::Raise
        );
        assert!(
            matches!(choose_action(1, MAX_AUTOMATIC_WATCHES + 1, true), InotifyLimitAction::Warn(t) if t.contains("too large"))
        );
        assert!(
            matches!(choose_action(1, 2, false), InotifyLimitAction::Warn(t) if t.contains("sysctl fs.inotify.max_user_watches=2"))
        );
    }
}
