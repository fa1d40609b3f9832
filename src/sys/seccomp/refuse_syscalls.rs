//! Runs a command with recent system calls blocked, to simulate an old kernel or a restrictive container
//! runtime.
//!
//! Usage: `refuse-syscalls [--only NAME,NAME…] [--errno N] [--no-netfilter] COMMAND [ARG…]`
//!
//! With `--no-netfilter`, the tool simulates a kernel without netfilter and blocks nothing else.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::seccomp::{RECENT_SYSCALLS, deny_sockets, deny_syscalls};

/// Older system calls that the `--only` option can also block, because they do not work on every system. For
/// example, tmpfs supports user extended attributes only since Linux 6.6.
const EXTRA_SYSCALLS: [(&str, i64); 2] = [
    ("setxattr", libc::SYS_setxattr),
    ("fsetxattr", libc::SYS_fsetxattr),
];

/// The parsed command line of `refuse-syscalls`.
#[derive(Debug, PartialEq, Eq)]
struct RefuseSyscallsArgs {
    calls: Vec<i64>,
    errno: i32,
    no_netfilter: bool,
    command: Vec<OsString>,
}

/// Runs the tool. Returns only if the command could not be started, with exit code 122 for a usage error or
/// 126 if the filter or the exec failed.
pub fn main() -> i32 {
    let options = match parse(std::env::args_os().skip(1)) {
        Ok(options) => options,
        Err(e) => {
            eprintln!("refuse-syscalls: {e}");
            return 122;
        }
    };
    let e = run(&options);
    eprintln!("refuse-syscalls: {:?}: {e}", options.command);
    126
}

fn run(options: &RefuseSyscallsArgs) -> io::Error {
    let Some((program, args)) = options.command.split_first() else {
        return io::Error::from(io::ErrorKind::InvalidInput);
    };
    let filtered = if options.no_netfilter {
        deny_sockets(libc::AF_NETLINK, libc::NETLINK_NETFILTER)
    } else {
        deny_syscalls(&options.calls, options.errno)
    };
    match filtered {
        Ok(()) => Command::new(program).args(args).exec(),
        Err(e) => e,
    }
}

fn parse(args: impl Iterator<Item = OsString>) -> Result<RefuseSyscallsArgs, String> {
    let mut args = args.peekable();
    let mut options = RefuseSyscallsArgs {
        calls: RECENT_SYSCALLS.iter().map(|(_, number)| *number).collect(),
        errno: libc::ENOSYS,
        no_netfilter: false,
        command: Vec::new(),
    };
    while let Some(arg) = args.next_if(|arg| arg.as_encoded_bytes().starts_with(b"--")) {
        let mut value = || args.next().and_then(|v| v.into_string().ok()).unwrap_or_default();
        match arg.to_str() {
            Some("--only") => {
                options.calls = value().split(',').map(syscall_number).collect::<Result<_, _>>()?
            }
            Some("--errno") => options.errno = value().parse().map_err(|e| format!("--errno: {e}"))?,
            Some("--no-netfilter") => options.no_netfilter = true,
            Some("--") => break,
            _ => return Err(format!("unknown option {arg:?}")),
        }
    }
    options.command = args.collect();
    if options.command.is_empty() {
        return Err(
            "usage: refuse-syscalls [--only NAME,NAME...] [--errno N] [--no-netfilter] COMMAND [ARG...]"
                .into(),
        );
    }
    Ok(options)
}

fn syscall_number(name: &str) -> Result<i64, String> {
    let entry = RECENT_SYSCALLS
        .iter()
        .chain(&EXTRA_SYSCALLS)
        .find(|(candidate, _)| *candidate == name);
    entry
        .map(|(_, number)| *number)
        .ok_or_else(|| format!("unknown system call {name:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_args(words: &[&str]) -> Result<RefuseSyscallsArgs, String> {
        parse(words.iter().map(OsString::from))
    }

    #[test]
    fn option_parsing_stops_at_the_command() {
        let r = parse_args(&["--only", "openat2,clone3", "--errno", "1", "ls", "--only"]).unwrap();
        assert_eq!(r.calls, [libc::SYS_openat2, libc::SYS_clone3]);
        assert_eq!((r.errno, r.command), (1, vec!["ls".into(), "--only".into()]));
        assert_eq!(parse_args(&["ls"]).unwrap().calls.len(), RECENT_SYSCALLS.len());
        assert!(parse_args(&["--no-netfilter", "ls"]).unwrap().no_netfilter);
        assert!(
            parse_args(&[]).is_err()
                && parse_args(&["--only", "nosuch", "ls"]).is_err()
                && parse_args(&["--x"]).is_err()
        );
    }
}
