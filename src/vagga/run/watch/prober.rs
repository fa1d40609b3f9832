//! Finding out from inside a container whether its command is ready: a process of its own beside the command,
//! in all of its namespaces, that tries, pauses, and ends with its one report. The launcher sleeps meanwhile,
//! and so does the prober of a file until the kernel tells of it.
//!
//! It decides nothing but the length of its pauses; what follows from being ready or late is the business of
//! [`super::group`].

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

/// First pause between two attempts.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// Longest wait for one connection.
const CONNECT: Duration = Duration::from_secs(1);

/// What to try.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The container accepts connections at one of these.
    Tcp(Vec<SocketAddr>),
    /// This path exists.
    File(PathBuf),
    /// This program ends with status 0.
    Program(Program),
}

/// What to try, and how often.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    /// What.
    pub condition: Condition,
    /// Longest pause between two attempts.
    pub interval: Duration,
}

impl Probe {
    /// The probe of a child; `shell` is the container's `default-shell`.
    ///
    /// Errors: exit 121 for what the configuration should have refused.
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

/// Forks the prober. `start` starts a program as the command of the container is
/// started; its standard streams are the null device.
pub fn start(
    probe: &Probe,
    link: &Link,
    start: &dyn Fn(&Program) -> Result<i32, Failure>,
) -> io::Result<Child> {
    // Before the command begins.
    let left = match &probe.condition {
        Condition::File(path) => socket(path),
        _ => None,
    };
    match process::fork(Namespaces::empty())? {
        Fork::Parent(child) => Ok(child),
        Fork::Child => {
            // A container without a null device hears the probes.
            let _ = silence();
            let result = process::set_parent_death_signal(libc::SIGKILL)
                .and_then(|()| crate::sys::descriptors::hide())
                .and_then(|()| watch(probe, left, link, start));
            process::exit_now(if result.is_ok() { 0 } else { 1 })
        }
    }
}

/// What a probe prints again and again would only hide what the command prints.
fn silence() -> io::Result<()> {
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    (0..3).try_for_each(|fd| process::dup_to(null.as_fd(), fd))
}

/// Tries until it succeeds; whoever is no longer interested ends this process. `left`: the socket that a
/// server which was killed has left at the path.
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

/// The socket at a path, if there is one.
fn socket(path: &Path) -> Option<Stat> {
    let stat = Root::open("/").and_then(|root| root.stat(path)).ok()?;
    // Its times of access tell nothing.
    (stat.kind() == Kind::Socket).then_some(Stat {
        atime: stat.ctime,
        ..stat
    })
}

/// Another program of this machine has the port, perhaps a server of the same kind.
fn is_taken(condition: &Condition) -> bool {
    matches!(condition, Condition::Tcp(addresses) if addresses.iter().any(|a| holder(a) == Holder::Other))
}

/// True when it is the container that listens there. Who answers from elsewhere does so only at an address of
/// elsewhere.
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
