//! Runs the health checks of a service in a separate process (the prober) in the command's namespaces.
//!
//! The prober retries the readiness check until it passes, reports to the supervising vagga process, and goes on to the
//! liveness check. A `healthcheck` replaces both. The supervising process does not poll in the meantime.
//!
//! The readiness timeout and the consequences of readiness are handled by [`super::group`].

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use common::daemon::http_check::HttpCheckTarget;
use common::probe::{
    self, FailureKind, Probe, ProbeFailure, ProbeResult, ProbeRunner, ServicePort, SpawnedCommand,
};
use common::service::{CommandScriptOrArgv, MAX_PERIOD, ServiceChecks, ServiceLivenessCheck};
use lifecycle::health::{CheckRules, Health, HealthCheck};
use sys::fs::{FileKind, FileStatMetadata};
use sys::poll::{self, SignalReceiver};
use sys::process::{self, ChildProcess, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};
use vagga_base::failure::VaggaError;
use vagga_project::container::program::ProgramInvocation;

use super::file_wait;
use super::init_channel::{InitProcessChannel, InitToLauncherMessage};

/// The exit code with which the prober asks the init process to kill the service.
pub const EXIT_UNHEALTHY: u8 = 2;
/// Delay before the first retry of a readiness check.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Timeout of one TCP connection attempt of a readiness check.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of one HTTP request of a readiness check. A development server may compile a page on its first request.
const HTTP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckSpec {
    probe: Probe<ProgramInvocation>,
    timeout: Duration,
    rules: CheckRules,
}

/// The health checks of a service, of which at least one is set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceProbes {
    readiness: Option<CheckSpec>,
    liveness: Option<CheckSpec>,
    pub healthcheck: Option<CheckSpec>,
}

impl ServiceProbes {
    /// Builds the checks of a service, if it has any. `shell` is the container's `default-shell`.
    ///
    /// Fails with exit code 121 for an invalid check, which configuration validation should already have
    /// rejected.
    pub fn new(checks: &ServiceChecks, shell: &[String]) -> Result<Option<ServiceProbes>, VaggaError> {
        let ServiceChecks {
            ready,
            health,
            healthcheck,
        } = checks;
        let invalid =
            |key: &str| VaggaError::new(format!("invalid `{key}` check; run `vagga check` for details"));
        let periodic = |check: &ServiceLivenessCheck, rules| {
            let tcp = check
                .tcp
                .as_deref()
                .and_then(ServicePort::parse)
                .map(Probe::Connects);
            let probe = tcp.or_else(|| http_or_command(&check.http, &check.command, shell))?;
            Some(CheckSpec {
                probe,
                timeout: check.timeout,
                rules,
            })
        };
        let mut probes = ServiceProbes::default();
        if let Some(ready) = ready {
            let tcp = ready
                .tcp
                .as_deref()
                .and_then(ServicePort::parse)
                .map(Probe::Listens);
            let probe = tcp
                .or_else(|| http_or_command(&ready.http, &ready.command, shell))
                .or_else(|| ready.file.clone().map(Probe::FileExists))
                .ok_or_else(|| invalid("ready"))?;
            let timeout = match probe {
                Probe::Listens(_) => CONNECT_TIMEOUT,
                Probe::Http(..) => HTTP_TIMEOUT,
                _ => MAX_PERIOD,
            };
            let rules = CheckRules {
                initial_backoff: INITIAL_RETRY_DELAY,
                ..CheckRules::readiness(ready.interval)
            };
            probes.readiness = Some(CheckSpec {
                probe,
                timeout,
                rules,
            });
        }
        if let Some(health) = health {
            let rules = CheckRules::liveness(health.interval, health.failures);
            probes.liveness = Some(periodic(health, rules).ok_or_else(|| invalid("health"))?);
        }
        if let Some(config) = healthcheck {
            probes.healthcheck = periodic(&config.liveness_check(), CheckRules::healthcheck(config));
        }
        Ok(Some(probes).filter(|probes| *probes != ServiceProbes::default()))
    }
}

fn http_or_command(
    http: &Option<String>,
    command: &Option<CommandScriptOrArgv>,
    shell: &[String],
) -> Option<Probe<ProgramInvocation>> {
    let Some(http) = http else {
        return Some(Probe::Command(ProgramInvocation::new(
            command.as_ref()?,
            shell,
            &[],
        )));
    };
    let target: HttpCheckTarget = http.parse().ok()?;
    Some(Probe::Http(
        ServicePort::on_any_address(target.port, None),
        target,
    ))
}

/// Starts a check program with the same settings as the container's command, and returns its PID.
type ProgramStarter<'a> = &'a dyn Fn(&ProgramInvocation) -> Result<i32, VaggaError>;

/// Forks the process that runs the health checks.
pub fn start(
    probes: &ServiceProbes,
    channel: &InitProcessChannel,
    start: ProgramStarter<'_>,
) -> io::Result<ChildProcess> {
    // Sockets that exist before the command starts must not be mistaken for the command's own.
    let mut probes = probes.clone();
    for check in probes.readiness.iter_mut().chain(&mut probes.liveness) {
        check.probe.exclude_existing_listeners();
    }
    let stale_socket = match probes.readiness.as_ref().map(|check| &check.probe) {
        Some(Probe::FileExists(path)) => socket_stat(path),
        _ => None,
    };
    match process::fork(NamespaceFlags::empty())? {
        ForkParentOrChild::Parent(child) => Ok(child),
        ForkParentOrChild::Child => {
            process::exit_now(run(probes, stale_socket, channel, start).map_or(1, i32::from))
        }
    }
}

/// Runs the checks in the prober process, and returns its exit code.
fn run(
    probes: ServiceProbes,
    stale_socket: Option<FileStatMetadata>,
    channel: &InitProcessChannel,
    start: ProgramStarter<'_>,
) -> io::Result<u8> {
    let stderr = probes
        .liveness
        .as_ref()
        .and_then(|_| io::stderr().as_fd().try_clone_to_owned().ok());
    // The container may have no `/dev/null`.
    let _ = release_standard_streams();
    process::set_parent_death_signal(libc::SIGKILL)?;
    sys::descriptors::set_non_dumpable()?;
    let prober = Prober {
        signals: SignalReceiver::new(&[libc::SIGCHLD])?,
        channel,
        start,
    };
    if let Some(check) = probes.readiness {
        prober.wait_until_ready(check, stale_socket)?;
        channel.send_to_launcher(InitToLauncherMessage::Ready)?;
    }
    if let Some(check) = probes.healthcheck {
        prober.report_health(check)?;
    }
    let Some(check) = probes.liveness else {
        return Ok(0);
    };
    prober.wait_until_unhealthy(check, stderr)?;
    Ok(EXIT_UNHEALTHY)
}

/// Redirects the standard streams to `/dev/null`, so that no check reads the command's input.
fn release_standard_streams() -> io::Result<()> {
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    (0..3).try_for_each(|fd| process::dup_to(null.as_fd(), fd))
}

struct Prober<'a> {
    signals: SignalReceiver,
    channel: &'a InitProcessChannel,
    start: ProgramStarter<'a>,
}

impl Prober<'_> {
    /// `stale_socket` describes a socket that a killed server left at the checked path, which does not count.
    fn wait_until_ready(&self, spec: CheckSpec, stale_socket: Option<FileStatMetadata>) -> io::Result<()> {
        let is_stale = |path: &Path| stale_socket.is_some() && socket_stat(path) == stale_socket;
        if let Probe::FileExists(path) = &spec.probe
            && file_wait::wait(path, &|| !is_stale(path) && probe::stat(path).is_ok())?
        {
            return Ok(());
        }
        let mut runner = ProbeRunner::new(spec.probe, spec.timeout);
        let mut check = HealthCheck::start(spec.rules, Instant::now());
        let mut has_reported_conflict = false;
        while check.health() != Health::Healthy {
            let mut result = self.run_probe(&mut runner, check.due_at())?;
            if matches!(&runner.probe, Probe::FileExists(path) if is_stale(path)) {
                result = Err(FailureKind::NoResponse.because("the socket is stale"));
            }
            check.record(&result, Instant::now());
            if !has_reported_conflict && result.is_err_and(|failure| failure.kind == FailureKind::PortInUse) {
                self.channel.send_to_launcher(InitToLauncherMessage::PortInUse)?;
                has_reported_conflict = true;
            }
        }
        Ok(())
    }

    /// Repeats the check until it has failed too often in a row, and reports that on the service's `stderr`.
    fn wait_until_unhealthy(&self, spec: CheckSpec, stderr: Option<OwnedFd>) -> io::Result<()> {
        let mut runner = ProbeRunner::new(spec.probe, spec.timeout);
        let mut check = HealthCheck::start(spec.rules, Instant::now());
        while check.health() != Health::Unhealthy {
            check.record(&self.run_probe(&mut runner, check.due_at())?, Instant::now());
        }
        if let Some(stderr) = stderr {
            let message = format!(
                "vagga: killing the service, because its liveness check failed {} times in a row; check \
                 its output and its `health` key in vagga.yaml\n",
                check.consecutive_failures()
            );
            let _ = File::from(stderr).write_all(message.as_bytes());
        }
        Ok(())
    }

    /// Repeats the check until this process is killed, and reports each change of the service's health.
    fn report_health(&self, spec: CheckSpec) -> io::Result<()> {
        let mut runner = ProbeRunner::new(spec.probe, spec.timeout);
        let mut check = HealthCheck::start(spec.rules, Instant::now());
        let mut reported_failure = None;
        loop {
            let previous = check.health();
            let result = self.run_probe(&mut runner, check.due_at())?;
            let Some(health) = check.record(&result, Instant::now()) else {
                continue;
            };
            if let Err(failure) = result
                && reported_failure.as_ref() != Some(&failure)
            {
                self.channel
                    .send_to_launcher(InitToLauncherMessage::CheckFailed(describe(&failure)))?;
                reported_failure = Some(failure);
            }
            if health != previous {
                self.channel.send_to_launcher(match health {
                    Health::Healthy => InitToLauncherMessage::Ready,
                    _ => InitToLauncherMessage::Unhealthy,
                })?;
            }
        }
    }

    /// Runs the probe once, at the time `due_at`.
    fn run_probe(
        &self,
        runner: &mut ProbeRunner<ProgramInvocation>,
        due_at: Instant,
    ) -> io::Result<ProbeResult> {
        let spawn = |program: &ProgramInvocation, output: BorrowedFd<'_>| {
            // The program inherits these streams.
            process::dup_to(output, libc::STDOUT_FILENO)?;
            process::dup_to(output, libc::STDERR_FILENO)?;
            let pid = (self.start)(program).map_err(|e| io::Error::other(e.to_string()))?;
            Ok(SpawnedCommand {
                pid,
                exec_errors: None,
            })
        };
        loop {
            let deadline = runner.deadline().unwrap_or(due_at);
            poll::wait_with_conditions(&[self.signals.fd()], runner.poll_condition(), Some(deadline))?;
            let has_exits = !self.signals.drain()?.is_empty();
            while has_exits
                && let Ok(Some((pid, status))) = process::wait(None, ChildWaitOptions::NONBLOCKING)
            {
                runner.on_child_exit(pid, status);
            }
            let now = Instant::now();
            if now >= due_at
                && let Some(result) = runner.poll(now, &spawn)
            {
                return Ok(result);
            }
        }
    }
}

fn describe(ProbeFailure { kind, reason, output }: &ProbeFailure) -> String {
    match (kind, output.as_str()) {
        (FailureKind::CannotRun, _) => format!("the health check did not run: {reason}"),
        (_, "") => format!("the health check {reason}, without output"),
        (_, output) => format!("the health check {reason}: {}", output.replace('\r', "")),
    }
}

/// Returns the metadata of the Unix socket at `path`, if there is one.
fn socket_stat(path: &Path) -> Option<FileStatMetadata> {
    let stat = probe::stat(path).ok()?;
    // Ignore the access time, because it can change while the socket stays the same.
    (stat.kind() == FileKind::Socket).then_some(FileStatMetadata {
        atime: stat.ctime,
        ..stat
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::thread;

    use super::*;

    #[test]
    fn ignores_stale_socket_of_killed_server() {
        let dir = sys::testing::TestTempDir::new();
        let path = dir.0.join("socket");
        drop(UnixListener::bind(&path).unwrap());
        let stale_socket = socket_stat(&path);
        assert!(stale_socket.is_some());
        let spec = CheckSpec {
            probe: Probe::FileExists(path.clone()),
            timeout: MAX_PERIOD,
            rules: CheckRules::readiness(Duration::from_millis(10)),
        };
        let prober = Prober {
            signals: SignalReceiver::new(&[]).unwrap(),
            channel: &InitProcessChannel::pair().unwrap().0,
            start: &|_| unreachable!(),
        };
        let start_time = Instant::now();
        let server = thread::spawn(move || {
            thread::sleep(Duration::from_millis(100));
            std::fs::remove_file(&path).unwrap();
            UnixListener::bind(&path).unwrap()
        });
        prober.wait_until_ready(spec, stale_socket).unwrap();
        assert!(start_time.elapsed() >= Duration::from_millis(100));
        server.join().unwrap();
    }
}
