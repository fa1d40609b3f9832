//! Starts programs without copying the address space of the current process.

use std::ffi::OsString;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

use super::{ChildProcess, ExecPlan};

/// The program, arguments, environment and descriptors of a process to start with [`spawn`].
#[derive(Debug, Clone, Copy)]
pub struct ProcessSpawnOptions<'a> {
    /// Path of the executable. `PATH` is not searched.
    pub program: &'a Path,
    /// Arguments, including the program name.
    pub argv: &'a [OsString],
    /// The complete environment. Nothing is inherited.
    pub env: &'a [(OsString, OsString)],
    /// Descriptors to pass, each paired with its number in the child. Source and target numbers may overlap.
    /// The child also inherits 0, 1 and 2 unless they are listed as targets.
    pub descriptors: &'a [(BorrowedFd<'a>, i32)],
    /// Mask of signals that this process ignores and that must be reset to their default action in the child.
    /// Bit n-1 is signal n (see `ignored_signals`).
    pub signals_to_reset: u64,
}

/// Starts a program with an empty signal mask. Returns a handle with a pidfd once the exec has succeeded.
///
/// Fails with the errno of clone(2), fcntl(2), dup2(2) or execve(2), and leaves no child behind. Fails with
/// `InvalidInput` if a string contains a NUL byte.
pub fn spawn(options: &ProcessSpawnOptions<'_>) -> io::Result<ChildProcess> {
    let plan = ExecPlan {
        paths: &[options.program.to_path_buf()],
        argv: options.argv,
        env: options.env,
        descriptors: options.descriptors,
        signals_to_reset: options.signals_to_reset,
        ..ExecPlan::default()
    };
    Ok(plan.start()?)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Read;
    use std::os::fd::{AsFd, AsRawFd};

    use super::*;
    use crate::process::{ChildWaitOptions, ChildWaitStatus, pipe, wait};

    fn run(program: &str, argv: &[&str]) -> io::Result<(String, ChildWaitStatus)> {
        let (read, write) = pipe()?;
        let argv: Vec<OsString> = argv.iter().map(OsString::from).collect();
        let env = [("WORD".into(), "there".into())];
        let other = File::open("/proc/self/status")?;
        let child = spawn(&ProcessSpawnOptions {
            program: Path::new(program),
            argv: &argv,
            env: &env,
            // Pass the same descriptor to the child twice: as stderr, and under a number that is already in
            // use in the parent.
            descriptors: &[(write.as_fd(), 2), (write.as_fd(), other.as_raw_fd())],
            signals_to_reset: 1 << (libc::SIGPIPE - 1),
        })?;
        assert!(child.pidfd.is_some());
        drop(write);
        let mut text = String::new();
        File::from(read).read_to_string(&mut text)?;
        let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())?.unwrap();
        Ok((text, status))
    }

    #[test]
    fn passes_arguments_environment_and_descriptors() {
        let (text, status) = run("/bin/sh", &["sh", "-c", "echo $0 $1 $WORD >&2; exit 3", "a", "b"]).unwrap();
        assert_eq!(
            (text.as_str(), status),
            ("a b there\n", ChildWaitStatus::Exited(3))
        );
    }

    #[test]
    fn fails_for_missing_program_or_nul_in_argument() {
        let e = run("/nowhere/at/all", &["x"]).unwrap_err();
        assert_eq!(e.raw_os_error(), Some(libc::ENOENT));
        let e = run("/bin/sh", &["a\0b"]).unwrap_err();
        assert_eq!(e.kind(), io::ErrorKind::InvalidInput);
    }
}
