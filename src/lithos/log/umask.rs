//! Ensures that new log files and log directories get the umask that `lithos_tree` was started with (`UMask=`
//! in its systemd unit), whichever lithos program creates them. Log files are never accessible to other users.
//!
//! All other files use the default umask of 022.

use std::path::{Path, PathBuf};

use nix::sys::stat::{Mode, umask};
use sys::fs::replace;

/// Environment variable that passes the log umask, in octal, to `lithos_knot` and across a reload of
/// `lithos_tree`.
pub const LOG_UMASK_VAR: &str = "LITHOS_LOG_UMASK";

/// The umask for all files other than logs.
pub const DEFAULT_UMASK: Mode = Mode::from_bits_truncate(0o022);

/// Saves the program's initial umask as the umask for log files, unless `lithos_tree` has already passed one
/// in the environment.
pub fn save_initial(mask: Mode) {
    if from_environment().is_none() {
        sys::environment::set(LOG_UMASK_VAR, octal(mask));
    }
}

/// Writes the umask for log files to the runtime directory. lithos programs that are not started by
/// `lithos_tree` read it from there.
pub fn publish(runtime: &Path) -> std::io::Result<()> {
    match from_environment() {
        Some(mask) if read_published(runtime) != Some(mask) => {
            replace(&file(runtime), octal(mask).as_bytes(), 0o644)
        }
        _ => Ok(()),
    }
}

/// Loads the umask for log files that `lithos_tree` wrote to the runtime directory. This is for programs that
/// are not started by `lithos_tree`. If no umask was written, the program keeps its own.
pub fn adopt(runtime: &Path) {
    if let Some(published) = read_published(runtime) {
        sys::environment::set(LOG_UMASK_VAR, octal(published));
    }
}

/// Runs `create`, which creates a log directory, with the log umask in effect.
pub fn with_log_umask<T>(create: impl FnOnce() -> T) -> T {
    let Some(log_umask) = from_environment().filter(|mode| *mode != DEFAULT_UMASK) else {
        return create();
    };
    let previous = umask(log_umask);
    let result = create();
    umask(previous);
    result
}

/// Runs `create`, which creates a log file, with the log umask and without permissions for other users.
pub fn with_log_file_umask<T>(create: impl FnOnce() -> T) -> T {
    let previous = umask(from_environment().unwrap_or(DEFAULT_UMASK) | Mode::S_IRWXO);
    let result = create();
    umask(previous);
    result
}

fn read_published(runtime: &Path) -> Option<Mode> {
    parse(&std::fs::read_to_string(file(runtime)).ok()?)
}

fn file(runtime: &Path) -> PathBuf {
    runtime.join("log-umask")
}

fn from_environment() -> Option<Mode> {
    parse(&std::env::var(LOG_UMASK_VAR).ok()?)
}

fn octal(mode: Mode) -> String {
    format!("{:03o}", mode.bits())
}

fn parse(text: &str) -> Option<Mode> {
    Mode::from_bits(u32::from_str_radix(text.trim(), 8).ok()?).filter(|mode| mode.bits() <= 0o777)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn umask_round_trips_through_string() {
        for bits in [0, 0o22, 0o27, 0o777] {
            assert_eq!(
                parse(&octal(Mode::from_bits(bits).unwrap())).unwrap().bits(),
                bits
            );
        }
        for invalid in ["", "x", "-1", "1777", "8"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
