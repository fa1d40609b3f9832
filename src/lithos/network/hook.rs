//! Runs `after-setup-command`, an operator-defined hook that executes in the container's network namespace
//! with the host's file system.

use std::ffi::OsString;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use sys::process::{ChildWaitOptions, ChildWaitStatus, ProcessSpawnOptions, ignored_signals, spawn, wait};

use super::connect::with_netns;

/// The only template variable that can be used in the arguments of `after-setup-command`.
const CONTAINER_IP_VARIABLE: &str = "container_ip";
/// The environment variables that the `after-setup-command` hook inherits.
const INHERITED_ENV_VARS: [&str; 3] = ["TERM", "RUST_LOG", "RUST_BACKTRACE"];

/// Substitutes `@{container_ip}` in the arguments of `command`, but not in the program path.
///
/// Unknown variables expand to an empty string. Returns the expanded command and the names of the unknown
/// variables, for logging.
pub fn expand_arguments(command: &[String], ip: IpAddr) -> (Vec<String>, Vec<String>) {
    let mut unknown = Vec::new();
    let mut words = command.iter();
    let program = words.next().cloned();
    let rest = words.map(|word| substitute(word, &ip.to_string(), &mut unknown));
    let expanded = program.into_iter().chain(rest).collect();
    (expanded, unknown)
}

fn substitute(text: &str, ip: &str, unknown: &mut Vec<String>) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("@{") {
        let Some((name, tail)) = after.split_once('}') else {
            break;
        };
        out.push_str(before);
        match name.trim() {
            CONTAINER_IP_VARIABLE => out.push_str(ip),
            other => unknown.push(other.to_string()),
        }
        rest = tail;
    }
    out.push_str(rest);
    out
}

/// Runs `command` in the network namespace `netns` with its standard error redirected to `stderr`, and waits
/// for it to exit.
///
/// An unsuccessful exit is an error. Every error message includes the program path.
pub fn run(command: &[String], netns: BorrowedFd<'_>, stderr: BorrowedFd<'_>) -> io::Result<()> {
    let Some(program) = command.first() else {
        return Ok(());
    };
    let with_context = |e: io::Error| io::Error::new(e.kind(), format!("after-setup-command {program}: {e}"));
    if !Path::new(program).is_absolute() {
        return Err(with_context(io::Error::other(
            "the program must be an absolute path",
        )));
    }
    let argv: Vec<OsString> = command.iter().map(OsString::from).collect();
    let env: Vec<(OsString, OsString)> = INHERITED_ENV_VARS
        .iter()
        .filter_map(|name| std::env::var_os(name).map(|value| (name.into(), value)))
        .collect();
    let start = ProcessSpawnOptions {
        program: Path::new(program),
        argv: &argv,
        env: &env,
        descriptors: &[(stderr.as_fd(), 2)],
        signals_to_reset: ignored_signals(),
    };
    let child = with_netns(netns, || spawn(&start)).map_err(with_context)?;
    match wait(Some(child.pid), ChildWaitOptions::default()).map_err(with_context)? {
        Some((_, ChildWaitStatus::Exited(0))) => Ok(()),
        Some((_, ChildWaitStatus::Exited(code))) => Err(with_context(io::Error::other(format!(
            "exited with code {code}; run this command from the sandbox file by hand, or see its \
                 output in the sandbox's log"
        )))),
        Some((_, ChildWaitStatus::Signaled(signal))) => Err(with_context(io::Error::other(format!(
            "killed by signal {signal}; see its output in the sandbox's log"
        )))),
        _ => Err(with_context(io::Error::other(
            "cannot determine its exit status; this is a bug, please report it",
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    fn strings(words: &[&str]) -> Vec<String> {
        words.iter().map(|w| w.to_string()).collect()
    }

    #[test]
    fn substitutes_only_container_ip_and_only_in_arguments() {
        let ip = "10.0.0.5".parse().unwrap();
        let command = strings(&[
            "/@{container_ip}",
            "-A",
            "x@{ container_ip }y",
            "@{other}z",
            "@{open",
        ]);
        let (words, unknown) = expand_arguments(&command, ip);
        assert_eq!(
            words,
            strings(&["/@{container_ip}", "-A", "x10.0.0.5y", "z", "@{open"])
        );
        assert_eq!(unknown, ["other"]);
    }

    #[test]
    fn errors_include_the_program_path() {
        let netns = File::open("/proc/self/ns/net").unwrap();
        let null = File::options().write(true).open("/dev/null").unwrap();
        let run = |words: &[&str]| run(&strings(words), netns.as_fd(), null.as_fd());
        run(&[]).unwrap();
        let relative = run(&["true"]).unwrap_err().to_string();
        assert!(relative.contains("absolute"), "{relative}");
        // Entering a network namespace, even the current one, requires privileges in the user namespace that
        // owns it.
        let ids = std::fs::read_to_string("/proc/self/uid_map").unwrap();
        if nix::unistd::geteuid().is_root() && ids.split_whitespace().eq(["0", "0", "4294967295"]) {
            run(&["/bin/true"]).unwrap();
            let code = run(&["/bin/sh", "-c", "exit 3"]).unwrap_err().to_string();
            assert!(code.starts_with("after-setup-command /bin/sh: exited with code 3;"));
            assert!(run(&["/nowhere"]).unwrap_err().to_string().contains("/nowhere"));
        }
    }
}
