//! Runs health checks inside a container.
//!
//! The check runs in a separate process (the prober) in the command's namespaces. The prober retries the
//! check until it passes, reports to the supervising vagga process and goes on to the liveness check, if
//! there is one. The supervising process does
//! not poll in the meantime, and file checks use inotify where possible.
//!
//! Timeouts and the consequences of readiness are handled by [`super::group`].

use std::fs::OpenOptions;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{io, thread};

use common::daemon::http_check::HttpCheckTarget;
use common::daemon::ready_notification::{self, listener_owner};
use common::service::{CommandScriptOrArgv, ServiceChecks, ServiceNetworkConfig};
use sys::fs::{FileKind, FileStatMetadata};
use sys::listeners::ListenerOwnerCheckResult;
use sys::path::ConfinedRootDir;
use sys::process::{
    self, ChildProcess, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags,
};
use vagga_base::failure::VaggaError;
use vagga_project::config::children::tcp_addresses;
use vagga_project::container::program::ProgramInvocation;

use super::file_wait;
use super::healthcheck::HealthcheckSchedule;
use super::init_channel::{InitProcessChannel, InitToLauncherMessage};
use super::liveness::{self, LivenessProbeSpec};

/// The exit code with which the prober asks the init process to kill the service.
pub const EXIT_UNHEALTHY: u8 = 2;
/// Delay before the first retry of a readiness check.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Timeout of one TCP connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of one HTTP request. A development server may compile a page on its first request.
const HTTP_TIMEOUT: Duration = Duration::from_secs(30);

/// The condition that a health check tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HealthProbeCondition {
    /// The container accepts TCP connections on one of these addresses.
    Tcp(Vec<SocketAddr>),
    /// A server in the container responds to this request on one of these addresses.
    Http(Vec<SocketAddr>, HttpCheckTarget),
    /// This path exists.
    File(PathBuf),
    /// This program exits with code 0.
    Program(ProgramInvocation),
}

/// A readiness check and its retry interval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadinessProbe {
    pub condition: HealthProbeCondition,
    /// Maximum delay between two attempts.
    pub interval: Duration,
}

/// The health checks of a service, of which at least one is set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceProbes {
    readiness: Option<ReadinessProbe>,
    liveness: Option<LivenessProbeSpec>,
    pub healthcheck: Option<(ProgramInvocation, HealthcheckSchedule)>,
}

impl ServiceProbes {
    /// Builds the checks of a service, if it has any. `shell` is the container's `default-shell`.
    ///
    /// Fails with exit code 121 for an invalid check, which configuration validation should already have
    /// rejected.
    pub fn new(
        checks: &ServiceChecks,
        network: Option<&ServiceNetworkConfig>,
        shell: &[String],
    ) -> Result<Option<ServiceProbes>, VaggaError> {
        let ServiceChecks {
            ready,
            health,
            healthcheck,
        } = checks;
        let service_ip: Option<IpAddr> = network.and_then(|n| n.ip.parse().ok());
        let condition =
            |tcp: &Option<String>, http: &Option<String>, command: &Option<CommandScriptOrArgv>| {
                if let Some(tcp) = tcp {
                    return tcp_addresses(tcp, service_ip).map(HealthProbeCondition::Tcp);
                }
                if let Some(http) = http {
                    let target: HttpCheckTarget = http.parse().ok()?;
                    let addresses = tcp_addresses(&target.port.to_string(), service_ip)?;
                    return Some(HealthProbeCondition::Http(addresses, target));
                }
                Some(HealthProbeCondition::Program(ProgramInvocation::new(
                    command.as_ref()?,
                    shell,
                    &[],
                )))
            };
        let invalid =
            |key: &str| VaggaError::new(format!("invalid `{key}` check; run `vagga check` for details"));
        let mut probes = ServiceProbes {
            readiness: None,
            liveness: None,
            healthcheck: healthcheck.as_ref().and_then(|check| {
                let program = ProgramInvocation::new(check.command.as_ref()?, shell, &[]);
                Some((program, HealthcheckSchedule::new(check)))
            }),
        };
        if let Some(ready) = ready {
            let file = ready.file.clone().map(HealthProbeCondition::File);
            let condition = condition(&ready.tcp, &ready.http, &ready.command).or(file);
            probes.readiness = Some(ReadinessProbe {
                condition: condition.ok_or_else(|| invalid("ready"))?,
                interval: ready.interval,
            });
        }
        if let Some(health) = health {
            probes.liveness = Some(LivenessProbeSpec {
                condition: condition(&health.tcp, &health.http, &health.command)
                    .ok_or_else(|| invalid("health"))?,
                interval: health.interval,
                timeout: health.timeout,
                failures: health.failures,
            });
        }
        Ok(
            (probes.readiness.is_some() || probes.liveness.is_some() || probes.healthcheck.is_some())
                .then_some(probes),
        )
    }
}

/// Forks the process that runs the health checks, with its standard streams redirected to `/dev/null`. The
/// `start` callback starts a check program with the same settings as the container's command.
pub fn start(
    probes: &ServiceProbes,
    channel: &InitProcessChannel,
    start: &dyn Fn(&ProgramInvocation) -> Result<i32, VaggaError>,
) -> io::Result<ChildProcess> {
    // If a socket already exists at the checked path, record it before the command starts. It must not be
    // mistaken for a socket that the command creates.
    let stale_socket = match probes.readiness.as_ref().map(|probe| &probe.condition) {
        Some(HealthProbeCondition::File(path)) => socket_stat(path),
        _ => None,
    };
    match process::fork(NamespaceFlags::empty())? {
        ForkParentOrChild::Parent(child) => Ok(child),
        ForkParentOrChild::Child => {
            let stderr = probes
                .liveness
                .as_ref()
                .and_then(|_| io::stderr().as_fd().try_clone_to_owned().ok());
            // If the container has no `/dev/null`, the output of the checks remains visible.
            let _ = silence_output();
            let result = process::set_parent_death_signal(libc::SIGKILL)
                .and_then(|()| sys::descriptors::set_non_dumpable())
                .and_then(|()| match &probes.readiness {
                    Some(probe) => probe_until_ready(probe, stale_socket, channel, start),
                    None => Ok(()),
                })
                .and_then(|()| match &probes.healthcheck {
                    Some((program, schedule)) => schedule.monitor(channel, &|| start(program)),
                    None => Ok(()),
                })
                .and_then(|()| match &probes.liveness {
                    Some(probe) => {
                        liveness::wait_until_unhealthy(probe, stderr, start).map(|()| EXIT_UNHEALTHY)
                    }
                    None => Ok(0),
                });
            process::exit_now(result.map_or(1, i32::from))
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
        HealthProbeCondition::File(path) if stale_socket.is_some() && socket_stat(path) == stale_socket => {
            Ok(false)
        }
        condition => check_condition(condition, start),
    };
    if let HealthProbeCondition::File(path) = &probe.condition
        && file_wait::wait(path, &|| is_ready().unwrap_or(false))?
    {
        return channel.send_to_launcher(InitToLauncherMessage::Ready);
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
    condition: &HealthProbeCondition,
    start: &dyn Fn(&ProgramInvocation) -> Result<i32, VaggaError>,
) -> io::Result<bool> {
    Ok(match condition {
        HealthProbeCondition::Tcp(addresses) => addresses.iter().any(is_listening),
        HealthProbeCondition::Http(addresses, target) => addresses
            .iter()
            .any(|address| is_listening(address) && target.check(*address, HTTP_TIMEOUT).is_ok()),
        HealthProbeCondition::File(path) => ready_notification::exists(path),
        HealthProbeCondition::Program(program) => match start(program) {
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
fn is_port_in_use(condition: &HealthProbeCondition) -> bool {
    matches!(condition, HealthProbeCondition::Tcp(addresses) | HealthProbeCondition::Http(addresses, _) if addresses.iter().any(|a| listener_owner(a) == ListenerOwnerCheckResult::Other))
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
    use std::net::TcpListener;

    use super::*;

    fn no_program(_: &ProgramInvocation) -> Result<i32, VaggaError> {
        unreachable!("no program is to be started")
    }

    #[test]
    fn detects_open_ports_and_existing_files() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let tcp = HealthProbeCondition::Tcp(vec!["[::1]:1".parse().unwrap(), address]);
        assert!(check_condition(&tcp, &no_program).unwrap());
        drop(listener);
        assert!(!check_condition(&tcp, &no_program).unwrap());
        for (path, exists) in [("/proc/self/status", true), ("/no/such/file", false)] {
            assert_eq!(
                check_condition(&HealthProbeCondition::File(path.into()), &no_program).unwrap(),
                exists
            );
        }
    }

    #[test]
    fn ignores_stale_socket_of_killed_server() {
        let dir = sys::testing::TestTempDir::new();
        let path = dir.0.join("socket");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let stale_socket = socket_stat(&path);
        assert!(stale_socket.is_some());
        let (ours, theirs) = InitProcessChannel::pair().unwrap();
        let probe = ReadinessProbe {
            condition: HealthProbeCondition::File(path.clone()),
            interval: Duration::from_millis(10),
        };
        let start_time = std::time::Instant::now();
        let server = thread::spawn(move || {
            thread::sleep(Duration::from_millis(100));
            std::fs::remove_file(&path).unwrap();
            std::os::unix::net::UnixListener::bind(&path).unwrap()
        });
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
            condition: HealthProbeCondition::File("/".into()),
            interval: Duration::from_millis(250),
        };
        probe_until_ready(&probe, None, &theirs, &no_program).unwrap();
        assert_eq!(
            ours.receive_from_init().unwrap(),
            Some(InitToLauncherMessage::Ready)
        );
    }
}
