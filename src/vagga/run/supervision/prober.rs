//! Runs readiness checks inside a container.
//!
//! The check runs in a separate process (the prober) in the command's namespaces. The prober retries the
//! check until it passes, reports to the supervising vagga process and exits. The supervising process does
//! not poll in the meantime, and file checks use inotify where possible.
//!
//! Timeouts and the consequences of readiness are handled by [`super::group`].

use std::fs::OpenOptions;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crate::daemon::ready_notification::{self, listener_owner};
use crate::sys::fs::{FileKind, FileStatMetadata};
use crate::sys::listeners::ListenerOwnerCheckResult;
use crate::sys::path::ConfinedRootDir;
use crate::sys::process::{
    self, ChildProcess, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags,
};
use crate::vagga::config::children::tcp_addresses;
use crate::vagga::config::command::{ContainerCommandConfig, ServiceReadinessCheck};
use crate::vagga::failure::VaggaError;

use super::file_wait;
use super::init_channel::{InitProcessChannel, InitToLauncherMessage};
use crate::vagga::program::ProgramInvocation;

/// Delay before the first retry of a readiness check.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Timeout of one TCP connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The condition that a readiness check tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadinessProbeCondition {
    /// The container accepts TCP connections on one of these addresses.
    Tcp(Vec<SocketAddr>),
    /// This path exists.
    File(PathBuf),
    /// This program exits with code 0.
    Program(ProgramInvocation),
}

/// A readiness check and its retry interval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadinessProbe {
    pub condition: ReadinessProbeCondition,
    /// Maximum delay between two attempts.
    pub interval: Duration,
}

impl ReadinessProbe {
    /// Builds the readiness check of a service. `shell` is the container's `default-shell`.
    ///
    /// Fails with exit code 121 for an invalid check, which configuration validation should already have
    /// rejected.
    pub fn new(
        ready: &ServiceReadinessCheck,
        info: &ContainerCommandConfig,
        shell: &[String],
    ) -> Result<ReadinessProbe, VaggaError> {
        let service_ip: Option<IpAddr> = info.network.as_ref().and_then(|n| n.ip.parse().ok());
        let condition = match ready {
            ServiceReadinessCheck { tcp: Some(tcp), .. } => {
                tcp_addresses(tcp, service_ip).map(ReadinessProbeCondition::Tcp)
            }
            ServiceReadinessCheck { file: Some(file), .. } => {
                Some(ReadinessProbeCondition::File(file.clone()))
            }
            ServiceReadinessCheck {
                command: Some(run), ..
            } => Some(ReadinessProbeCondition::Program(ProgramInvocation::new(
                run,
                shell,
                &[],
            ))),
            _ => None,
        };
        Ok(ReadinessProbe {
            condition: condition.ok_or_else(|| VaggaError::new("invalid `ready` check"))?,
            interval: ready.interval,
        })
    }
}

/// Forks the process that runs the readiness check, with its standard streams redirected to `/dev/null`. The
/// `start` callback starts a check program with the same settings as the container's command.
pub fn start(
    probe: &ReadinessProbe,
    channel: &InitProcessChannel,
    start: &dyn Fn(&ProgramInvocation) -> Result<i32, VaggaError>,
) -> io::Result<ChildProcess> {
    // If a socket already exists at the checked path, record it before the command starts. It must not be
    // mistaken for a socket that the command creates.
    let stale_socket = match &probe.condition {
        ReadinessProbeCondition::File(path) => socket_stat(path),
        _ => None,
    };
    match process::fork(NamespaceFlags::empty())? {
        ForkParentOrChild::Parent(child) => Ok(child),
        ForkParentOrChild::Child => {
            // If the container has no `/dev/null`, the output of the checks remains visible.
            let _ = silence_output();
            let result = process::set_parent_death_signal(libc::SIGKILL)
                .and_then(|()| crate::sys::descriptors::set_non_dumpable())
                .and_then(|()| probe_until_ready(probe, stale_socket, channel, start));
            process::exit_now(if result.is_ok() { 0 } else { 1 })
        }
    }
}

/// Redirects the standard streams to `/dev/null`, so that repeated check output does not drown out the
/// command's output.
fn silence_output() -> io::Result<()> {
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    (0..3).try_for_each(|fd| process::dup_to(null.as_fd(), fd))
}

/// Retries the readiness check until it passes or this process is killed. `stale_socket` describes a socket
/// that a killed server left at the checked path. That socket does not count as a sign of readiness.
fn probe_until_ready(
    probe: &ReadinessProbe,
    stale_socket: Option<FileStatMetadata>,
    channel: &InitProcessChannel,
    start: &dyn Fn(&ProgramInvocation) -> Result<i32, VaggaError>,
) -> io::Result<()> {
    let is_ready = || match &probe.condition {
        ReadinessProbeCondition::File(path)
            if stale_socket.is_some() && socket_stat(path) == stale_socket =>
        {
            Ok(false)
        }
        condition => check_condition(condition, start),
    };
    if let ReadinessProbeCondition::File(path) = &probe.condition {
        if file_wait::wait(path, &|| is_ready().unwrap_or(false))? {
            return channel.send_to_launcher(InitToLauncherMessage::Ready);
        }
    }
    let mut delay = INITIAL_RETRY_DELAY;
    let mut conflict_reported = false;
    while !is_ready()? {
        if !conflict_reported && is_port_in_use(&probe.condition) {
            channel.send_to_launcher(InitToLauncherMessage::PortInUse)?;
            conflict_reported = true;
        }
        thread::sleep(delay.min(probe.interval));
        delay = delay.saturating_mul(2);
    }
    channel.send_to_launcher(InitToLauncherMessage::Ready)
}

fn check_condition(
    condition: &ReadinessProbeCondition,
    start: &dyn Fn(&ProgramInvocation) -> Result<i32, VaggaError>,
) -> io::Result<bool> {
    Ok(match condition {
        ReadinessProbeCondition::Tcp(addresses) => addresses.iter().any(is_listening),
        ReadinessProbeCondition::File(path) => ready_notification::exists(path),
        ReadinessProbeCondition::Program(program) => match start(program) {
            Ok(pid) => {
                let exit = process::wait(Some(pid), ChildWaitOptions::default())?;
                matches!(exit, Some((_, ChildWaitStatus::Exited(0))))
            }
            Err(_) => false,
        },
    })
}

/// Returns the metadata of the Unix socket at `path`, if there is one.
fn socket_stat(path: &Path) -> Option<FileStatMetadata> {
    let stat = ConfinedRootDir::open("/").and_then(|root| root.stat(path)).ok()?;
    // Ignore the access time, because it can change while the socket stays the same.
    (stat.kind() == FileKind::Socket).then_some(FileStatMetadata {
        atime: stat.ctime,
        ..stat
    })
}

/// Returns whether another program on the host, such as another instance of the same server, is listening on
/// the port of the readiness check.
fn is_port_in_use(condition: &ReadinessProbeCondition) -> bool {
    matches!(condition, ReadinessProbeCondition::Tcp(addresses) if addresses.iter().any(|a| listener_owner(a) == ListenerOwnerCheckResult::Other))
}

/// Returns whether a process in the container is listening on `address`. Falls back to a connection attempt
/// if the owner of the listening socket is unknown, or if `address` is not a loopback address and has no
/// local listener.
fn is_listening(address: &SocketAddr) -> bool {
    match listener_owner(address) {
        ListenerOwnerCheckResult::Candidate => true,
        ListenerOwnerCheckResult::Other => false,
        ListenerOwnerCheckResult::NoListener if address.ip().is_loopback() => false,
        ListenerOwnerCheckResult::NoListener | ListenerOwnerCheckResult::Unknown => {
            ready_notification::accepts_connection(&[*address], CONNECT_TIMEOUT)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    fn no_program(_: &ProgramInvocation) -> Result<i32, VaggaError> {
        unreachable!("no program is to be started")
    }

    #[test]
    fn detects_open_ports_and_existing_files() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let tcp = ReadinessProbeCondition::Tcp(vec!["[::1]:1".parse().unwrap(), address]);
        assert!(check_condition(&tcp, &no_program).unwrap());
        drop(listener);
        assert!(!check_condition(&tcp, &no_program).unwrap());
        for (path, exists) in [("/proc/self/status", true), ("/no/such/file", false)] {
            assert_eq!(
                check_condition(&ReadinessProbeCondition::File(path.into()), &no_program).unwrap(),
                exists
            );
        }
    }

    #[test]
    fn ignores_stale_socket_of_killed_server() {
        let dir = crate::sys::fs::tests::TestTempDir::new();
        let path = dir.0.join("socket");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let stale_socket = socket_stat(&path);
        assert!(stale_socket.is_some());
        let (ours, theirs) = InitProcessChannel::pair().unwrap();
        let probe = ReadinessProbe {
            condition: ReadinessProbeCondition::File(path.clone()),
            interval: Duration::from_millis(10),
        };
        let server = thread::spawn(move || {
            thread::sleep(Duration::from_millis(100));
            std::fs::remove_file(&path).unwrap();
            std::os::unix::net::UnixListener::bind(&path).unwrap()
        });
        let start_time = std::time::Instant::now();
        probe_until_ready(&probe, stale_socket, &theirs, &no_program).unwrap();
        assert!(start_time.elapsed() >= Duration::from_millis(100));
        assert_eq!(
            ours.receive_from_init().unwrap(),
            Some(InitToLauncherMessage::Ready)
        );
        server.join().unwrap();
    }

    #[test]
    fn reports_ready_when_condition_is_met() {
        let (ours, theirs) = InitProcessChannel::pair().unwrap();
        let probe = ReadinessProbe {
            condition: ReadinessProbeCondition::File("/".into()),
            interval: Duration::from_millis(250),
        };
        probe_until_ready(&probe, None, &theirs, &no_program).unwrap();
        assert_eq!(
            ours.receive_from_init().unwrap(),
            Some(InitToLauncherMessage::Ready)
        );
    }
}
