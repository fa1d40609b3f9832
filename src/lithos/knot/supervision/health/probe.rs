//! HTTP and command probes, which both readiness and liveness checks use. A probe runs in the background of
//! the init process's event loop and never blocks it.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use common::daemon::http_check::{HttpCheckError, HttpCheckRequest, HttpCheckTarget};
use common::daemon::ready_notification;
use sys::listeners::ListenerOwnerCheckResult;
use sys::poll::FdPollCondition;
use sys::process::ChildWaitStatus;

use super::command_probe::RunningProbeCommand;
use super::listen_address;
use crate::knot::planning::spec::{ContainerProcessSpec, ContainerUidGidSettings};

/// A test that a service must respond to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceProbe {
    Http {
        /// Loopback or the container's own address, with the port of `target`.
        address: SocketAddr,
        target: HttpCheckTarget,
        /// User and group ID of the service inside the container.
        ids: (u32, u32),
    },
    /// A command that has the environment, user and confinement of the service.
    Command(Box<ContainerProcessSpec>, ContainerUidGidSettings),
}

impl fmt::Display for ServiceProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServiceProbe::Http { address, target, .. } => write!(f, "GET http://{address}{}", target.path()),
            ServiceProbe::Command(process, _) => {
                write!(f, "command {:?}", process.program)?;
                process
                    .loggable_arguments
                    .iter()
                    .try_for_each(|argument| write!(f, " {argument:?}"))
            }
        }
    }
}

/// The result of one run of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeOutcome {
    Passed,
    Failed(String),
    /// The probe could not run, for a reason that is no evidence against the service.
    CannotRun(String),
}

#[derive(Debug)]
enum RunningProbe {
    Http(HttpCheckRequest),
    Command(RunningProbeCommand),
}

/// Runs a probe repeatedly, one run at a time. Dropping the runner cancels the current run.
#[derive(Debug)]
pub struct ServiceProbeRunner {
    probe: ServiceProbe,
    timeout: Duration,
    preexisting_sockets: Vec<u64>,
    running: Option<RunningProbe>,
}

impl ServiceProbeRunner {
    pub fn new(probe: ServiceProbe, timeout: Duration) -> ServiceProbeRunner {
        ServiceProbeRunner {
            probe,
            timeout,
            preexisting_sockets: Vec::new(),
            running: None,
        }
    }

    /// Sets the inodes of the sockets that were listening before the service started. These sockets cannot
    /// pass an HTTP probe when their owner is unknown.
    pub fn ignoring_sockets(mut self, preexisting_sockets: &[u64]) -> ServiceProbeRunner {
        self.preexisting_sockets = preexisting_sockets.to_vec();
        self
    }

    /// Returns the time at which the current run ends, or `None` between runs.
    pub fn deadline(&self) -> Option<Instant> {
        Some(match self.running.as_ref()? {
            RunningProbe::Http(request) => request.deadline(),
            RunningProbe::Command(command) => command.deadline(),
        })
    }

    pub fn poll_condition(&self) -> Option<FdPollCondition<'_>> {
        match self.running.as_ref()? {
            RunningProbe::Http(request) => Some(request.poll_condition()),
            RunningProbe::Command(command) => command.output_fd().map(FdPollCondition::Readable),
        }
    }

    /// Handles the exit of a child of the init process, which may be the probe's command.
    pub fn on_child_exit(&mut self, pid: i32, status: ChildWaitStatus) {
        if let Some(RunningProbe::Command(command)) = &mut self.running {
            command.on_child_exit(pid, status);
        }
    }

    pub fn cancel(&mut self) {
        self.running = None;
    }

    /// Continues the current run, or starts one if `due` has passed. Returns the outcome when a run has ended.
    /// The reason in an outcome names the probe.
    pub fn poll(&mut self, now: Instant, due: Instant) -> Option<ProbeOutcome> {
        let outcome = match &mut self.running {
            None if now < due => return None,
            None => match self.start(now + self.timeout) {
                Ok(running) => {
                    self.running = Some(running);
                    return None;
                }
                Err(outcome) => outcome,
            },
            Some(RunningProbe::Http(request)) => request
                .poll(now)?
                .map_or_else(|error| self.explain_http_error(error), |()| ProbeOutcome::Passed),
            Some(RunningProbe::Command(command)) => command.poll(now)?,
        };
        self.running = None;
        Some(match outcome {
            ProbeOutcome::Passed => ProbeOutcome::Passed,
            ProbeOutcome::Failed(reason) => ProbeOutcome::Failed(format!("{}: {reason}", self.probe)),
            ProbeOutcome::CannotRun(reason) => ProbeOutcome::CannotRun(format!("{}: {reason}", self.probe)),
        })
    }

    fn explain_http_error(&self, error: HttpCheckError) -> ProbeOutcome {
        match (&self.probe, &error) {
            (ServiceProbe::Http { address, .. }, HttpCheckError::Io(e))
                if e.kind() == io::ErrorKind::ConnectionRefused =>
            {
                ProbeOutcome::Failed(listen_address::describe_missing_listener(*address))
            }
            _ => classify_http_error(error),
        }
    }

    fn start(&self, deadline: Instant) -> Result<RunningProbe, ProbeOutcome> {
        match &self.probe {
            ServiceProbe::Http { address, target, ids } => {
                let address = service_address(*address, *ids, &self.preexisting_sockets)?;
                let request = HttpCheckRequest::begin(address, target, deadline);
                request
                    .map(RunningProbe::Http)
                    .map_err(|error| self.explain_http_error(error))
            }
            ServiceProbe::Command(process, ids) => RunningProbeCommand::start(process, ids, deadline)
                .map(RunningProbe::Command)
                .map_err(|e| ProbeOutcome::CannotRun(e.to_string())),
        }
    }
}

/// Returns the address at which the service listens. In the host network, another program on the same port, such
/// as the previous instance, must not pass the check in its place.
fn service_address(
    address: SocketAddr,
    ids: (u32, u32),
    preexisting_sockets: &[u64],
) -> Result<SocketAddr, ProbeOutcome> {
    if !address.ip().is_loopback() {
        return Ok(address);
    }
    let owner = |address: SocketAddr| match listen_address::socket_owner(address, ids)? {
        ListenerOwnerCheckResult::Unknown
            if has_only_preexisting(
                &ready_notification::listening_sockets(&address),
                preexisting_sockets,
            ) =>
        {
            Some(ListenerOwnerCheckResult::Other)
        }
        owner => Some(owner),
    };
    let address = listen_address::find(address, |other| {
        owner(other) != Some(ListenerOwnerCheckResult::Other)
    });
    match owner(address) {
        Some(ListenerOwnerCheckResult::Candidate | ListenerOwnerCheckResult::Unknown) => Ok(address),
        // Do not connect, because another program could open the port before the request is sent.
        Some(ListenerOwnerCheckResult::NoListener) => {
            Err(ProbeOutcome::Failed("no process listens on this port".into()))
        }
        Some(ListenerOwnerCheckResult::Other) => Err(ProbeOutcome::Failed(
            "a program outside the container listens on this port (find it with `ss -ltnp` on the host)"
                .into(),
        )),
        None => Err(ProbeOutcome::CannotRun(
            "the check was skipped because lithos timed out finding the process that listens on this \
             port; the service itself may be healthy, so check for an overloaded host with `top`"
                .into(),
        )),
    }
}

/// Returns `true` if the port was in use before the service started and has no new listener.
fn has_only_preexisting(listeners: &[u64], preexisting_sockets: &[u64]) -> bool {
    !preexisting_sockets.is_empty()
        && listeners
            .iter()
            .all(|socket| preexisting_sockets.contains(socket))
}

fn classify_http_error(error: HttpCheckError) -> ProbeOutcome {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, TimedOut};
    match &error {
        HttpCheckError::Io(e)
            if !matches!(
                e.kind(),
                ConnectionRefused | ConnectionReset | BrokenPipe | TimedOut
            ) =>
        {
            ProbeOutcome::CannotRun(error.to_string())
        }
        _ => ProbeOutcome::Failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use nix::unistd::{getegid, geteuid};
    use sys::poll::wait_with_conditions;

    use super::*;

    #[test]
    fn http_probe_of_a_hung_service_fails_at_its_timeout_without_blocking() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let probe = ServiceProbe::Http {
            address,
            target: format!("{}/up", address.port()).parse().unwrap(),
            ids: (geteuid().as_raw(), getegid().as_raw()),
        };
        let (now, timeout) = (Instant::now(), Duration::from_secs(30));
        let mut runner = ServiceProbeRunner::new(probe, timeout);
        assert_eq!((runner.poll(now, now + timeout), runner.deadline()), (None, None));
        assert_eq!(
            (runner.poll(now, now), runner.deadline()),
            (None, Some(now + timeout))
        );
        wait_with_conditions(&[], runner.poll_condition(), runner.deadline()).unwrap();
        assert_eq!(runner.poll(now, now), None);
        let reason = format!("GET http://{address}/up: timed out");
        assert_eq!(
            runner.poll(now + timeout, now),
            Some(ProbeOutcome::Failed(reason))
        );
        assert_eq!(runner.deadline(), None);
    }

    #[test]
    fn port_without_a_listener_gets_no_request() {
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        assert_eq!(
            service_address(address, (geteuid().as_raw(), getegid().as_raw()), &[]),
            Err(ProbeOutcome::Failed("no process listens on this port".into()))
        );
    }

    #[test]
    fn listener_of_unknown_owner_must_be_new() {
        assert!(has_only_preexisting(&[7], &[7, 8]));
        assert!(!has_only_preexisting(&[7, 9], &[7, 8]));
        assert!(!has_only_preexisting(&[7], &[]));
        assert!(!has_only_preexisting(&[], &[]));
    }

    #[test]
    fn local_errors_do_not_count_against_the_service() {
        let classify = |code| classify_http_error(HttpCheckError::Io(io::Error::from_raw_os_error(code)));
        assert!(matches!(classify(libc::ECONNREFUSED), ProbeOutcome::Failed(_)));
        assert!(matches!(classify(libc::ECONNRESET), ProbeOutcome::Failed(_)));
        assert!(matches!(classify(libc::EMFILE), ProbeOutcome::CannotRun(_)));
    }
}
