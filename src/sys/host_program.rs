//! Finds programs on the host.
//!
//! Relative entries of `PATH`, including empty ones, are ignored. They would let the current directory, such as a
//! cloned project, supply a program that runs outside any container.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// Searches `PATH` for a program.
pub fn find(name: &str) -> Option<PathBuf> {
    find_in(name, &env::var_os("PATH")?)
}

/// Searches `search_path`, which has the format of `PATH`.
pub fn find_in(name: &str, search_path: &OsStr) -> Option<PathBuf> {
    find_all_in(name, search_path).next()
}

/// Returns every executable file `name` in `search_path`, in order.
pub fn find_all_in<'a>(name: &'a str, search_path: &'a OsStr) -> impl Iterator<Item = PathBuf> + 'a {
    let is_executable = |file: &PathBuf| {
        file.metadata()
            .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
    };
    absolute_dirs(search_path)
        .map(move |dir| dir.join(name))
        .filter(is_executable)
}

/// Replaces [`Command::new`] for a program that is looked up in `PATH`.
pub fn command(name: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(name);
    let search_path = env::var_os("PATH").unwrap_or_else(|| "/".into());
    if env::split_paths(&search_path).any(|dir| dir.is_relative()) {
        command.env("PATH", without_relative_entries(&search_path));
    }
    command
}

/// Like [`command`], for a program that signals must be able to stop. It would otherwise inherit the mask of a
/// [`SignalReceiver`](crate::poll::SignalReceiver).
pub fn interruptible_command(name: impl AsRef<OsStr>) -> Command {
    let mut command = command(name);
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(|| crate::process::set_mask(0).map(drop)) };
    command
}

/// Returns the entries of `search_path` that a search uses.
pub fn without_relative_entries(search_path: &OsStr) -> OsString {
    match env::join_paths(absolute_dirs(search_path)) {
        Ok(joined) if !joined.is_empty() => joined,
        // An empty value would mean the current directory.
        _ => "/nonexistent".into(),
    }
}

fn absolute_dirs(search_path: &OsStr) -> impl Iterator<Item = PathBuf> + '_ {
    env::split_paths(search_path).filter(|dir| dir.is_absolute())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interruptible_program_has_no_blocked_signal() {
        let signals = crate::poll::SignalReceiver::new(&[libc::SIGTERM]).unwrap();
        let output = interruptible_command("grep")
            .args(["SigBlk", "/proc/self/status"])
            .output();
        signals.release().unwrap();
        assert_eq!(output.unwrap().stdout, b"SigBlk:\t0000000000000000\n");
    }

    #[test]
    fn relative_entries_are_ignored() {
        let relative_bin = format!("{}bin", "../".repeat(40));
        assert!(PathBuf::from(&relative_bin).join("sh").exists());
        assert_eq!(find_in("sh", relative_bin.as_ref()), None);
        let search_path = format!("{relative_bin}::.:/nowhere:/bin");
        assert_eq!(find_in("sh", search_path.as_ref()), Some("/bin/sh".into()));
        assert_eq!(without_relative_entries(search_path.as_ref()), "/nowhere:/bin");
        assert_eq!(without_relative_entries("".as_ref()), "/nonexistent");
    }

    #[test]
    fn only_executable_files_are_programs() {
        assert_eq!(find_in("passwd", "/etc".as_ref()), None);
        assert_eq!(find_in("bin", "/usr".as_ref()), None);
    }
}
