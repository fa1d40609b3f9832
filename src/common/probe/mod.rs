//! Runs the probes of health checks inside a container, for vagga and lithos.
//!
//! A probe runs in the background of its caller's event loop. The crate `lifecycle` decides when a probe is due, and what
//! its result means.

mod command;
mod hooks;
mod port;

use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fmt, io};

use sys::connect;
use sys::fs::FileStatMetadata;
use sys::path::ConfinedRootDir;
use sys::poll::FdPollCondition;
use sys::process::ChildWaitStatus;

use self::command::RunningCommand;
pub use self::command::SpawnedCommand;
pub use self::hooks::{HookRunner, HookStage};
use self::port::Listener;
pub use self::port::ServicePort;
use crate::daemon::http_check::{HttpCheckError, HttpCheckRequest, HttpCheckTarget};

/// One test of a service. `C` describes a command, which each tool starts in its own way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Probe<C> {
    /// The service itself listens on the port. The probe connects only if the socket's owner is unknown.
    Listens(ServicePort),
    /// The port accepts a connection.
    Connects(ServicePort),
    Http(ServicePort, HttpCheckTarget),
    FileExists(PathBuf),
    /// The command exits with code 0.
    Command(C),
}

/// Starts a command as the leader of a new process group, with the descriptor as its stdout and stderr.
pub type CommandSpawner<'a, C> = &'a dyn Fn(&C, BorrowedFd<'_>) -> io::Result<SpawnedCommand>;

pub type ProbeResult = Result<(), ProbeFailure>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeFailure {
    pub kind: FailureKind,
    /// Empty for a missing file, which needs no explanation.
    pub reason: String,
    /// The end of a command's output.
    pub output: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The service may still be starting.
    NoResponse,
    /// The port is open only on another address.
    WrongAddress,
    /// A program outside the container listens on the port.
    PortInUse,
    /// The service has responded with an error.
    Rejected,
    /// The service has finished starting, but one of its pages does not work.
    BrokenPage,
    /// The probe could not run, which is no evidence against the service.
    CannotRun,
}

impl FailureKind {
    pub fn because(self, reason: impl fmt::Display) -> ProbeFailure {
        ProbeFailure {
            kind: self,
            reason: reason.to_string(),
            output: String::new(),
        }
    }
}

impl<C> Probe<C> {
    pub fn port(&self) -> Option<&ServicePort> {
        match self {
            Probe::Listens(port) | Probe::Connects(port) | Probe::Http(port, _) => Some(port),
            Probe::FileExists(_) | Probe::Command(_) => None,
        }
    }

    /// Records the sockets that already listen on the probe's port. Call this before the service starts.
    pub fn exclude_existing_listeners(&mut self) {
        if let Probe::Listens(port) | Probe::Connects(port) | Probe::Http(port, _) = self {
            port.exclude_existing_listeners();
        }
    }
}

impl<C: fmt::Display> fmt::Display for Probe<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Probe::Listens(port) | Probe::Connects(port) => write!(f, "tcp={}", port.address),
            Probe::Http(port, target) => write!(f, "GET http://{}{}", port.address, target.path()),
            Probe::FileExists(path) => write!(f, "file={}", path.display()),
            Probe::Command(command) => write!(f, "command {command}"),
        }
    }
}

#[derive(Debug)]
enum RunningProbe {
    Connection {
        stream: TcpStream,
        address: SocketAddr,
        deadline: Instant,
    },
    Http(HttpCheckRequest),
    Command(RunningCommand),
}

/// Runs a probe repeatedly, one run at a time. Dropping the runner cancels the current run.
#[derive(Debug)]
pub struct ProbeRunner<C> {
    pub probe: Probe<C>,
    timeout: Duration,
    running: Option<RunningProbe>,
}

impl<C> ProbeRunner<C> {
    pub fn new(probe: Probe<C>, timeout: Duration) -> ProbeRunner<C> {
        ProbeRunner {
            probe,
            timeout,
            running: None,
        }
    }

    /// Returns the time at which the current run ends, or `None` between runs.
    pub fn deadline(&self) -> Option<Instant> {
        Some(match self.running.as_ref()? {
            RunningProbe::Connection { deadline, .. } => *deadline,
            RunningProbe::Http(request) => request.deadline(),
            RunningProbe::Command(command) => command.deadline,
        })
    }

    pub fn poll_condition(&self) -> Option<FdPollCondition<'_>> {
        match self.running.as_ref()? {
            RunningProbe::Connection { stream, .. } => Some(FdPollCondition::Connected(stream.as_fd())),
            RunningProbe::Http(request) => Some(request.poll_condition()),
            RunningProbe::Command(command) => command.output_fd().map(FdPollCondition::Readable),
        }
    }

    /// Handles the exit of a child of this process, which may be the probe's command.
    pub fn on_child_exit(&mut self, pid: i32, status: ChildWaitStatus) {
        if let Some(RunningProbe::Command(command)) = &mut self.running {
            command.on_child_exit(pid, status);
        }
    }

    pub fn cancel(&mut self) {
        self.running = None;
    }

    /// Continues the current run, or starts one. Returns the result when the run has ended.
    pub fn poll(&mut self, now: Instant, spawn: CommandSpawner<'_, C>) -> Option<ProbeResult> {
        let result = match &mut self.running {
            None => match self.start(now + self.timeout, spawn) {
                Ok(Some(running)) => {
                    self.running = Some(running);
                    return None;
                }
                result => result.map(drop),
            },
            Some(RunningProbe::Connection {
                stream,
                address,
                deadline,
            }) => match connect::is_connected(stream) {
                Ok(true) => Ok(()),
                Ok(false) if now < *deadline => return None,
                Ok(false) => classify_connect_error(io::ErrorKind::TimedOut.into(), *address),
                Err(error) => classify_connect_error(error, *address),
            },
            Some(RunningProbe::Http(request)) => request
                .poll(now)?
                .map_err(|error| self.classify_http_error(error)),
            Some(RunningProbe::Command(command)) => command.poll(now, self.timeout)?,
        };
        self.running = None;
        Some(result)
    }

    /// Returns `None` if the probe has passed at once.
    fn start(
        &self,
        deadline: Instant,
        spawn: CommandSpawner<'_, C>,
    ) -> Result<Option<RunningProbe>, ProbeFailure> {
        let connect = |address| match connect::begin(address) {
            Ok(stream) => Ok(Some(RunningProbe::Connection {
                stream,
                address,
                deadline,
            })),
            Err(error) => classify_connect_error(error, address).map(|()| None),
        };
        match &self.probe {
            Probe::Listens(port) => match port.find_listener()? {
                Listener::Verified(_) => Ok(None),
                Listener::Unverified(address) => connect(address),
            },
            Probe::Connects(port) => connect(port.connection_address()?),
            Probe::Http(port, target) => {
                match HttpCheckRequest::begin(port.request_address()?, target, deadline) {
                    Ok(request) => Ok(Some(RunningProbe::Http(request))),
                    Err(error) => Err(self.classify_http_error(error)),
                }
            }
            Probe::FileExists(path) => match stat(path) {
                Ok(_) => Ok(None),
                Err(_) => Err(FailureKind::NoResponse.because("")),
            },
            Probe::Command(command) => match RunningCommand::start(|output| spawn(command, output), deadline)
            {
                Ok(command) => Ok(Some(RunningProbe::Command(command))),
                Err(error) => Err(FailureKind::CannotRun.because(error)),
            },
        }
    }

    fn classify_http_error(&self, error: HttpCheckError) -> ProbeFailure {
        let kind = match &error {
            HttpCheckError::Status(_) | HttpCheckError::InvalidResponse => FailureKind::Rejected,
            HttpCheckError::TimedOut => FailureKind::NoResponse,
            HttpCheckError::Io(e) => match (e.kind(), self.probe.port()) {
                (io::ErrorKind::ConnectionRefused, Some(port)) => return port.explain_missing_listener(),
                (io::ErrorKind::TimedOut, _) => FailureKind::NoResponse,
                (io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe, _) => FailureKind::Rejected,
                _ => FailureKind::CannotRun,
            },
        };
        kind.because(error)
    }
}

fn classify_connect_error(error: io::Error, address: SocketAddr) -> ProbeResult {
    match error.kind() {
        io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut => {
            Err(FailureKind::NoResponse.because(format!("cannot connect to {address}")))
        }
        // A reset means that the service had accepted the connection.
        io::ErrorKind::ConnectionReset => Ok(()),
        _ => Err(FailureKind::CannotRun.because(error)),
    }
}

/// Returns the metadata of `path`. Symlinks cannot escape the root of this process.
pub fn stat(path: &Path) -> io::Result<FileStatMetadata> {
    ConfinedRootDir::open("/")?.stat(path)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use nix::sys::socket::{Backlog, listen};
    use sys::poll::wait_with_conditions;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn poll(runner: &mut ProbeRunner<()>, now: Instant) -> Option<ProbeResult> {
        runner.poll(now, &|_, _| unreachable!())
    }

    fn run(probe: Probe<()>) -> Result<(), FailureKind> {
        let mut runner = ProbeRunner::new(probe, TIMEOUT);
        loop {
            if let Some(result) = poll(&mut runner, Instant::now()) {
                return result.map_err(|failure| failure.kind);
            }
            wait_with_conditions(&[], runner.poll_condition(), runner.deadline()).unwrap();
        }
    }

    #[test]
    fn detects_open_ports_and_existing_files() {
        let listener = TcpListener::bind("127.0.0.7:0").unwrap();
        let number = listener.local_addr().unwrap().port();
        let port = ServicePort::on_any_address(number, None);
        assert_eq!(run(Probe::Listens(port.clone())), Ok(()));
        assert_eq!(run(Probe::Connects(port.clone())), Ok(()));
        let other = ServicePort::in_own_network(([127, 0, 0, 8], number).into());
        let http = |port| Probe::Http(port, "1/up".parse().unwrap());
        assert_eq!(run(Probe::Listens(other.clone())), Err(FailureKind::WrongAddress));
        assert_eq!(run(http(other)), Err(FailureKind::WrongAddress));
        drop(listener);
        for probe in [Probe::Listens, Probe::Connects, http] {
            assert_eq!(run(probe(port.clone())), Err(FailureKind::NoResponse));
        }
        assert_eq!(run(Probe::FileExists("/proc/self/status".into())), Ok(()));
        assert_eq!(
            run(Probe::FileExists("/no/such/file".into())),
            Err(FailureKind::NoResponse)
        );
    }

    #[test]
    fn probes_of_a_hung_service_fail_at_their_timeout_without_blocking() {
        // While the accept queue is full, no connection completes.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listen(&listener, Backlog::new(0).unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let _first = TcpStream::connect(address).unwrap();
        let port = ServicePort::at(address);
        for probe in [
            Probe::Connects(port.clone()),
            Probe::Http(port, "1/up".parse().unwrap()),
        ] {
            let now = Instant::now();
            let mut runner = ProbeRunner::new(probe, TIMEOUT);
            assert_eq!([poll(&mut runner, now), poll(&mut runner, now)], [None, None]);
            assert_eq!(runner.deadline(), Some(now + TIMEOUT));
            let failure = poll(&mut runner, now + TIMEOUT).unwrap().unwrap_err();
            assert_eq!((failure.kind, runner.deadline()), (FailureKind::NoResponse, None));
        }
    }

    #[test]
    fn local_errors_do_not_count_against_the_service() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let runner = ProbeRunner::<()>::new(Probe::Connects(ServicePort::at(address)), TIMEOUT);
        for code in [
            libc::EADDRNOTAVAIL,
            libc::EMFILE,
            libc::ENOBUFS,
            libc::EPERM,
            libc::ENETUNREACH,
        ] {
            let error = || io::Error::from_raw_os_error(code);
            assert_eq!(
                classify_connect_error(error(), address).unwrap_err().kind,
                FailureKind::CannotRun
            );
            assert_eq!(
                runner.classify_http_error(HttpCheckError::Io(error())).kind,
                FailureKind::CannotRun
            );
        }
        assert_eq!(
            classify_connect_error(io::ErrorKind::ConnectionReset.into(), address),
            Ok(())
        );
    }
}
