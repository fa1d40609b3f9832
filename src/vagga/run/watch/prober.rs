//! Runs readiness checks inside a container.
//!
//! The prober is a separate process in the command's namespaces. It retries the check until it passes,
//! reports to the launcher and exits. The launcher does not poll in the meantime, and file checks use inotify
//! where possible.
//!
//! Timeouts and the consequences of readiness are handled by [`super::group`].

use std::fs::OpenOptions;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crate::daemon::ready::{self, holder};
use crate::sys::fs::{Kind, Stat};
use crate::sys::listeners::Holder;
use crate::sys::path::Root;
use crate::sys::process::{self, Child, Fork, Namespaces, Status, WaitOptions};
use crate::vagga::config::children::tcp_addresses;
use crate::vagga::config::command::{CommandInfo, Ready};
use crate::vagga::failure::Failure;

use super::appearance;
use super::link::{Link, Report};
use crate::vagga::program::Program;

/// Delay before the first retry of a readiness check.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// Timeout of one TCP connection attempt.
const CONNECT: Duration = Duration::from_secs(1);

/// The condition that a readiness check tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The container accepts TCP connections on one of these addresses.
    Tcp(Vec<SocketAddr>),
    /// This path exists.
    File(PathBuf),
    /// This program exits with code 0.
    Program(Program),
}

/// A readiness check and its retry interval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    pub condition: Condition,
    /// Maximum delay between two attempts.
    pub interval: Duration,
}

impl Probe {
    /// Builds the readiness check of a service. `shell` is the container's `default-shell`.
    ///
    /// Fails with exit code 121 for an invalid check, which configuration validation should already have
    /// rejected.
    pub fn new(ready: &Ready, info: &CommandInfo, shell: &[String]) -> Result<Probe, Failure> {
        let own: Option<IpAddr> = info.network.as_ref().and_then(|n| n.ip.parse().ok());
        let condition = match ready {
            Ready { tcp: Some(tcp), .. } => tcp_addresses(tcp, own).map(Condition::Tcp),
            Ready { file: Some(file), .. } => Some(Condition::File(file.clone())),
            Ready {
                command: Some(run), ..
            } => Some(Condition::Program(Program::new(run, shell, &[]))),
            _ => None,
        };
        Ok(Probe {
            condition: condition.ok_or_else(|| Failure::new("invalid `ready` check"))?,
            interval: Duration::from_millis(ready.interval),
        })
    }
}

/// Forks the prober process, with its standard streams redirected to `/dev/null`. The `start` callback starts
/// a check program with the same settings as the container's command.
pub fn start(
    probe: &Probe,
    link: &Link,
    start: &dyn Fn(&Program) -> Result<i32, Failure>,
) -> io::Result<Child> {
    // Record any existing socket before the command starts, so that it is not mistaken for a new one.
    let left = match &probe.condition {
        Condition::File(path) => socket(path),
        _ => None,
    };
    match process::fork(Namespaces::empty())? {
        Fork::Parent(child) => Ok(child),
        Fork::Child => {
            // If the container has no `/dev/null`, the output of the checks remains visible.
            let _ = silence();
            let result = process::set_parent_death_signal(libc::SIGKILL)
                .and_then(|()| crate::sys::descriptors::hide())
                .and_then(|()| watch(probe, left, link, start));
            process::exit_now(if result.is_ok() { 0 } else { 1 })
        }
    }
}

/// Redirects the standard streams to `/dev/null`, so that repeated check output does not drown out the
/// command's output.
fn silence() -> io::Result<()> {
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    (0..3).try_for_each(|fd| process::dup_to(null.as_fd(), fd))
}

/// Retries the check until it passes or this process is killed. `stale_socket` is a socket that a killed
/// server left at the checked path.
fn watch(
    probe: &Probe,
    left: Option<Stat>,
    link: &Link,
    start: &dyn Fn(&Program) -> Result<i32, Failure>,
) -> io::Result<()> {
    let holds = || match &probe.condition {
        Condition::File(path) if left.is_some() && socket(path) == left => Ok(false),
        condition => holds(condition, start),
    };
    if let Condition::File(path) = &probe.condition {
        if appearance::wait(path, &|| holds().unwrap_or(false))? {
            return link.report(Report::Ready);
        }
    }
    let mut pause = FIRST_PAUSE;
    let mut told = false;
    while !holds()? {
        if !told && is_taken(&probe.condition) {
            link.report(Report::Taken)?;
            told = true;
        }
        thread::sleep(pause.min(probe.interval));
        pause = pause.saturating_mul(2);
    }
    link.report(Report::Ready)
}

fn holds(condition: &Condition, start: &dyn Fn(&Program) -> Result<i32, Failure>) -> io::Result<bool> {
    Ok(match condition {
        Condition::Tcp(addresses) => addresses.iter().any(serves),
        Condition::File(path) => ready::exists(path),
        Condition::Program(program) => match start(program) {
            Ok(pid) => {
                let end = process::wait(Some(pid), WaitOptions::default())?;
                matches!(end, Some((_, Status::Exited(0))))
            }
            Err(_) => false,
        },
    })
}

/// Returns the metadata of the Unix socket at `path`, if there is one.
fn socket(path: &Path) -> Option<Stat> {
    let stat = Root::open("/").and_then(|root| root.stat(path)).ok()?;
    // Ignore the access time, because it can change while the socket stays the same.
    (stat.kind() == Kind::Socket).then_some(Stat {
        atime: stat.ctime,
        ..stat
    })
}

/// Returns whether another program on the host is listening on the checked port, such as another instance of
/// the same server.
fn is_taken(condition: &Condition) -> bool {
    matches!(condition, Condition::Tcp(addresses) if addresses.iter().any(|a| holder(a) == Holder::Other))
}

/// Returns whether the container is listening on `address`. Falls back to a connection attempt if the
/// listener's owner is unknown, or if a non-loopback address has no local listener.
fn serves(address: &SocketAddr) -> bool {
    match holder(address) {
        Holder::Ours => true,
        Holder::Other => false,
        Holder::Nobody if address.ip().is_loopback() => false,
        Holder::Nobody | Holder::Unknown => ready::accepts(&[*address], CONNECT),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    fn no_program(_: &Program) -> Result<i32, Failure> {
        unreachable!("no program is to be started")
    }

    #[test]
    fn ports_and_files_are_seen() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let tcp = Condition::Tcp(vec!["[::1]:1".parse().unwrap(), address]);
        assert!(holds(&tcp, &no_program).unwrap());
        drop(listener);
        assert!(!holds(&tcp, &no_program).unwrap());
        for (path, there) in [("/proc/self/status", true), ("/no/such/file", false)] {
            assert_eq!(holds(&Condition::File(path.into()), &no_program).unwrap(), there);
        }
    }

    #[test]
    fn a_socket_that_a_killed_server_left_does_not_count() {
        let dir = crate::sys::fs::tests::Temp::new();
        let path = dir.0.join("socket");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let left = socket(&path);
        assert!(left.is_some());
        let (ours, theirs) = Link::pair().unwrap();
        let probe = Probe {
            condition: Condition::File(path.clone()),
            interval: Duration::from_millis(10),
        };
        let server = thread::spawn(move || {
            thread::sleep(Duration::from_millis(100));
            std::fs::remove_file(&path).unwrap();
            std::os::unix::net::UnixListener::bind(&path).unwrap()
        });
        let begun = std::time::Instant::now();
        watch(&probe, left, &theirs, &no_program).unwrap();
        assert!(begun.elapsed() >= Duration::from_millis(100));
        assert_eq!(ours.next_report().unwrap(), Some(Report::Ready));
        server.join().unwrap();
    }

    #[test]
    fn one_report_when_the_condition_holds() {
        let (ours, theirs) = Link::pair().unwrap();
        let probe = Probe {
            condition: Condition::File("/".into()),
            interval: Duration::from_millis(250),
        };
        watch(&probe, None, &theirs, &no_program).unwrap();
        assert_eq!(ours.next_report().unwrap(), Some(Report::Ready));
    }
}
