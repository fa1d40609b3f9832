//! Applies the umask that `lithos_tree` was started with (`UMask=` in its unit) to new logs and log
//! directories, whichever lithos program creates them.
//!
//! All other files use the default umask of 022.

use std::path::{Path, PathBuf};

use nix::sys::stat::{umask, Mode};

use crate::sys::fs::replace;

/// Environment variable that passes the log umask, in octal, to `lithos_knot` and across a reload of
/// `lithos_tree`.
pub const UMASK: &str = "LITHOS_LOG_UMASK";

/// The umask for all files other than logs.
pub const USUAL: Mode = Mode::from_bits_truncate(0o022);

/// Saves the program's initial umask as the log umask, unless `lithos_tree` has already passed one in the
/// environment.
pub fn keep(own: Mode) {
    if handed_on().is_none() {
        std::env::set_var(UMASK, octal(own));
    }
}

/// Writes the log umask to the runtime directory, for programs that `lithos_tree` does not start.
pub fn publish(runtime: &Path) -> std::io::Result<()> {
    match handed_on() {
        Some(own) if of_tree(runtime) != Some(own) => replace(&file(runtime), octal(own).as_bytes(), 0o644),
        _ => Ok(()),
    }
}

/// Uses the log umask that `lithos_tree` last published, in a program that it did not start. Keeps the
/// program's own umask if none was published.
pub fn adopt(runtime: &Path) {
    if let Some(of_tree) = of_tree(runtime) {
        std::env::set_var(UMASK, octal(of_tree));
    }
}

/// Runs `create`, which creates a log or log directory, with the log umask in effect.
pub fn with<T>(make: impl FnOnce() -> T) -> T {
    let Some(of_logs) = handed_on().filter(|mode| *mode != USUAL) else {
        return make();
    };
    let usual = umask(of_logs);
    let made = make();
    umask(usual);
    made
}

fn of_tree(runtime: &Path) -> Option<Mode> {
    parse(&std::fs::read_to_string(file(runtime)).ok()?)
}

fn file(runtime: &Path) -> PathBuf {
    runtime.join("log-umask")
}

fn handed_on() -> Option<Mode> {
    parse(&std::env::var(UMASK).ok()?)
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
    fn a_umask_goes_through_a_text() {
        for bits in [0, 0o22, 0o27, 0o777] {
            assert_eq!(
                parse(&octal(Mode::from_bits(bits).unwrap())).unwrap().bits(),
                bits
            );
        }
        for wrong in ["", "x", "-1", "1777", "8"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
