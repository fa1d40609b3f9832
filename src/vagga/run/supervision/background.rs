//! Runs a service group in the background as a prerequisite of other commands. A dependent command starts
//! once all services are ready, and the group stops when its last dependent command exits.
//!
//! The service group has its own supervisor process (the launcher), which is forked into a new session so
//! that terminal signals and input do not reach the services. Each dependent command holds a connection to
//! the group's control socket. If one command exits or is killed, the services keep running for the others.

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use nix::sys::socket::{Shutdown, shutdown};
use sys::fd_passing::FdPassingSocket;
use sys::poll::{self, SignalReceiver};
use sys::process::{
    self, ChildProcess, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags,
};
use sys::{descriptors, tty};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids;
use vagga_project::config::{ProjectCommandConfig, ServiceGroupConfig};

use super::control_socket::{NETWORK_MESSAGE, STILL_IN_USE_MESSAGE, ServiceGroupControlSocket};
use super::relay::{OutputRelayProcessHandle, ReplacementOutputStreams};
use super::terminal::HANDLED_SIGNALS;
use crate::network::namespaces::JoinableNetworkNamespaces;
use crate::planning::conflicts::ServiceGroupRecord;
use crate::setup::registry::{RegisteredServiceGroup, ServiceGroupRegistry};

/// Delay before printing a message while waiting for services that a vagga command in another terminal has
/// started.
const WAIT_MESSAGE_DELAY: Duration = Duration::from_secs(1);

/// Returns whether `command` is a service group that can run in the background as a prerequisite. This
/// requires `mode: keep-running`, or that every service has a readiness check or is a job.
pub fn can_run_in_background(command: &ProjectCommandConfig) -> bool {
    let all_ready = |group: &ServiceGroupConfig| {
        !group.children.is_empty()
            && group
                .children
                .values()
                .all(|c| c.info().checks.ready.is_some() || c.info().job)
    };
    matches!(command, ProjectCommandConfig::Supervise(group) if group.keeps_running() || all_ready(group))
}

/// A connection to a background service group. The group keeps running at least until this value is dropped.
#[derive(Debug)]
pub struct BackgroundServiceGroupHandle {
    name: String,
    /// PID of the vagga process that supervises the service group, if another command started the group.
    external_pid: Option<u32>,
    connection: FdPassingSocket,
    network: Option<JoinableNetworkNamespaces>,
    launcher: Option<ChildProcess>,
    output: Option<OutputRelayProcessHandle>,
    disconnected: bool,
}

/// The outcome of starting or joining a background service group.
#[derive(Debug)]
pub enum BackgroundServicesStartResult {
    /// All services are ready.
    Ready(BackgroundServiceGroupHandle),
    /// The service group exited before it became ready, or vagga received a termination signal. Contains
    /// vagga's exit code.
    Exited(u8),
}

/// The running prerequisite services of a command, and the network that they use.
#[derive(Debug, Clone, Copy, Default)]
pub struct PrerequisiteServices<'a> {
    /// The background service groups that the command depends on.
    pub services: &'a [&'a BackgroundServiceGroupHandle],
    /// The network that the command must join to reach its prerequisites. If `None`, the command uses the
    /// host's network or its own isolated network.
    pub network: Option<&'a JoinableNetworkNamespaces>,
}

/// The event that ended the wait for services to become ready.
enum ReadinessWaitEndReason {
    Ready,
    Exited,
    Signal(i32),
}

/// Starts the service group `name` in the background and waits until all services are ready. Forks a
/// supervisor process that calls `run` with the group's control socket. If `claim` is given, the group is
/// added to the registry of running groups so that other commands can share it.
pub fn start(
    name: &str,
    claim: Option<(ServiceGroupRegistry, ServiceGroupRecord)>,
    prerequisites: &PrerequisiteServices<'_>,
    run: &mut dyn FnMut(ServiceGroupControlSocket) -> Result<u8, VaggaError>,
) -> Result<BackgroundServicesStartResult, VaggaError> {
    let fail = |e: io::Error| {
        VaggaError::new(format!(
            "cannot start {name:?}: {e}; check the process and open file limits (`ulimit -a`)"
        ))
    };
    let signals = SignalReceiver::new(&HANDLED_SIGNALS).map_err(fail)?;
    let (ours, theirs) = FdPassingSocket::pair().map_err(fail)?;
    let shared = claim
        .as_ref()
        .filter(|(_, running)| running.uses_exclusive_resources());
    let relay = shared
        .map(|_| OutputRelayProcessHandle::start())
        .transpose()
        .map_err(fail)?;
    let (output, streams) = relay.unzip();
    match process::fork(NamespaceFlags::empty()).map_err(fail)? {
        ForkParentOrChild::Child => {
            drop((signals, ours, output));
            process::exit_now(run_background_launcher(theirs, claim, streams, prerequisites, run).into())
        }
        ForkParentOrChild::Parent(launcher) => {
            drop((theirs, streams, claim));
            let services = BackgroundServiceGroupHandle {
                name: name.to_string(),
                external_pid: None,
                connection: ours,
                network: None,
                launcher: Some(launcher),
                output,
                disconnected: false,
            };
            let outcome = services.await_startup(&signals).map_err(fail)?;
            Ok(outcome.unwrap_or_else(BackgroundServicesStartResult::Exited))
        }
    }
}

/// Connects to a running service group and waits until it is ready. Returns `None` if the group exits first.
pub fn join(name: &str, group: &RegisteredServiceGroup) -> io::Result<Option<BackgroundServicesStartResult>> {
    let signals = SignalReceiver::new(&HANDLED_SIGNALS)?;
    let services = BackgroundServiceGroupHandle {
        name: name.to_string(),
        external_pid: Some(group.record.process),
        connection: FdPassingSocket::inherited(group.connect()?.into())?,
        network: None,
        launcher: None,
        output: None,
        disconnected: false,
    };
    Ok(services.await_startup(&signals)?.ok())
}

/// Supervises a background service group in the forked child process, and returns that process's exit code.
fn run_background_launcher(
    first_client: FdPassingSocket,
    claim: Option<(ServiceGroupRegistry, ServiceGroupRecord)>,
    streams: Option<ReplacementOutputStreams>,
    prerequisites: &PrerequisiteServices<'_>,
    run: &mut dyn FnMut(ServiceGroupControlSocket) -> Result<u8, VaggaError>,
) -> u8 {
    let fail = |e: io::Error| {
        VaggaError::new(format!(
            "cannot run the service group in the background: {e}; check the process and open file \
         limits (`ulimit -a`)"
        ))
    };
    let open_control_socket = || {
        let may_outlive_caller = streams.is_some();
        detach(streams)?;
        let entry = match claim {
            Some((registry, running)) => {
                if may_outlive_caller {
                    // Close inherited file descriptors, so that the caller's terminal is not held open after
                    // the caller exits.
                    let mut keep = vec![first_client.as_fd(), registry.as_fd()];
                    keep.extend(prerequisites.fds());
                    descriptors::close_all_but(3, &keep)?;
                }
                let process = std::process::id();
                registry.register(&ServiceGroupRecord { process, ..running })
            }
            None => None,
        };
        Ok(ServiceGroupControlSocket::for_prerequisite(
            first_client.into_nonblocking()?,
            entry,
        ))
    };
    open_control_socket()
        .map_err(fail)
        .and_then(run)
        .unwrap_or_else(|failure| {
            common::report!("vagga: {}", failure.report());
            failure.exit
        })
}

fn detach(streams: Option<ReplacementOutputStreams>) -> io::Result<()> {
    nix::unistd::setsid()?;
    let null = OpenOptions::new().read(true).open("/dev/null")?;
    process::dup_to(null.as_fd(), 0)?;
    for (stream, numbers) in streams.into_iter().flatten() {
        for number in numbers {
            process::dup_to(stream.as_fd(), number)?;
        }
    }
    Ok(())
}

impl BackgroundServiceGroupHandle {
    /// Waits until all services are ready. If the service group exits first, returns `Ok(Err(code))` with its
    /// exit code.
    fn await_startup(
        mut self,
        signals: &SignalReceiver,
    ) -> io::Result<Result<BackgroundServicesStartResult, u8>> {
        Ok(match self.wait_until_ready(signals)? {
            ReadinessWaitEndReason::Ready => Ok(BackgroundServicesStartResult::Ready(self)),
            ReadinessWaitEndReason::Exited => Err(self.disconnect()?),
            ReadinessWaitEndReason::Signal(signal) => {
                self.disconnect()?;
                Ok(BackgroundServicesStartResult::Exited(128 + signal as u8))
            }
        })
    }

    fn wait_until_ready(&mut self, signals: &SignalReceiver) -> io::Result<ReadinessWaitEndReason> {
        let mut announce = self
            .external_pid
            .map(|process| (process, Instant::now() + WAIT_MESSAGE_DELAY));
        loop {
            let deadline = announce.map(|(_, at)| at);
            let ready = poll::wait(&[signals.fd(), self.connection.as_fd()], deadline)?;
            if let [_, true] = ready[..] {
                return Ok(match self.connection.receive()? {
                    Some((_, namespaces)) => {
                        self.network = network_from_fds(namespaces)?;
                        ReadinessWaitEndReason::Ready
                    }
                    None => ReadinessWaitEndReason::Exited,
                });
            }
            if let (Some((process, _)), [false, false]) = (announce, &ready[..]) {
                common::report!(
                    "vagga: waiting for {:?} (started by process {process}) to become ready",
                    self.name
                );
                announce = None;
            }
            for signal in signals.drain()? {
                match signal {
                    libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU => tty::suspend(signal, false)?,
                    libc::SIGCHLD | libc::SIGCONT => {}
                    signal => return Ok(ReadinessWaitEndReason::Signal(signal)),
                }
            }
        }
    }

    /// Returns the name of the service group in the configuration.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the PID of the vagga process that supervises the service group.
    pub fn launcher_pid(&self) -> u32 {
        let child_pid = self.launcher.as_ref().map(|l| l.pid.unsigned_abs());
        self.external_pid.or(child_pid).unwrap_or_default()
    }

    /// Fails with exit code 121 if the services have exited while they are still needed.
    pub fn check_running(&mut self) -> Result<(), VaggaError> {
        match poll::wait(&[self.connection.as_fd()], Some(Instant::now())) {
            Ok(ended) if ended == [true] => Err(VaggaError::new(self.unexpected_exit_message())),
            _ => Ok(()),
        }
    }

    /// Returns the message to print if the services exit while they are still needed.
    pub fn unexpected_exit_message(&self) -> String {
        let BackgroundServiceGroupHandle {
            name,
            external_pid: process,
            ..
        } = self;
        match process {
            Some(process) => {
                format!(
                    "the prerequisite {name:?} (started by process {process}) exited while this command \
                     still needed it"
                )
            }
            None => format!("the services of {name:?} exited while other commands still needed them"),
        }
    }

    /// Returns the connection to the service group, which becomes readable when the group exits.
    pub fn connection_fd(&self) -> BorrowedFd<'_> {
        self.connection.as_fd()
    }

    /// Disconnects from the service group, and waits for it to exit unless other commands still use it.
    /// Returns the group's exit code, or 0 if the code is unknown.
    fn disconnect(&mut self) -> io::Result<u8> {
        if std::mem::replace(&mut self.disconnected, true) {
            return Ok(0);
        }
        // An error means that the service group has already exited.
        let _ = shutdown(self.connection.as_fd().as_raw_fd(), Shutdown::Write);
        let mut still_in_use = false;
        while let (false, Ok(_)) = (still_in_use, poll::wait(&[self.connection.as_fd()], None)) {
            match self.connection.receive() {
                Ok(Some((message, _))) => still_in_use = message.contains(&STILL_IN_USE_MESSAGE),
                _ => break,
            }
        }
        let status = match &self.launcher {
            Some(launcher) if !still_in_use => wait_for_exit(launcher)?,
            _ => 0,
        };
        if let Some(output) = self.output.take() {
            output.finish();
        }
        Ok(status)
    }
}

/// Waits for `launcher`, the process that supervises a background service group, and returns its exit code.
/// Returns 0 if the process has already been reaped elsewhere.
fn wait_for_exit(launcher: &ChildProcess) -> io::Result<u8> {
    match process::wait(Some(launcher.pid), ChildWaitOptions::default()) {
        Ok(found) => Ok(found.map_or(0, |(_, status): (i32, ChildWaitStatus)| status.exit_code())),
        Err(e) if e.raw_os_error() == Some(libc::ECHILD) => Ok(0),
        Err(e) => Err(e),
    }
}

impl Drop for BackgroundServiceGroupHandle {
    fn drop(&mut self) {
        let start = Instant::now();
        let _ = self.disconnect();
        log::info!(
            "disconnected from service group {:?} in {:?}",
            self.name,
            start.elapsed()
        );
    }
}

/// Returns the network in which a one-off command reaches the services of `group`, or `None` for the host's.
/// With `service`, returns the namespaces of that service.
pub fn request_network(
    group: &RegisteredServiceGroup,
    service: Option<&str>,
) -> Result<Option<JoinableNetworkNamespaces>, VaggaError> {
    let request = || {
        let connection = FdPassingSocket::inherited(group.connect()?.into())?;
        connection.send(
            &[&[NETWORK_MESSAGE], service.unwrap_or_default().as_bytes()].concat(),
            &[],
        )?;
        loop {
            poll::wait(&[connection.as_fd()], None)?;
            let (message, namespaces) = connection.receive()?.ok_or(io::ErrorKind::UnexpectedEof)?;
            // The group may send its readiness message first.
            if message.ends_with(&[NETWORK_MESSAGE]) {
                return network_from_fds(namespaces);
            }
        }
    };
    request().map_err(|e| {
        VaggaError::new(format!(
            "cannot join the network of {:?}: {e}; stop that group and try again",
            group.name()
        ))
    })
}

/// Builds a `JoinableNetworkNamespaces` value from the file descriptors of the user and network namespaces that a
/// service group sent over its control socket.
fn network_from_fds(namespaces: Vec<OwnedFd>) -> io::Result<Option<JoinableNetworkNamespaces>> {
    let mut namespaces = namespaces.into_iter();
    let (Some(user), Some(net)) = (namespaces.next(), namespaces.next()) else {
        return Ok(None);
    };
    // Only a service has a UTS namespace. Its user namespace already has the IDs of its container.
    let uts = namespaces.next();
    let maps = ids::maximal_maps().map_err(io::Error::other)?;
    Ok(Some(JoinableNetworkNamespaces {
        user: Some(user),
        net,
        outer_id_maps: uts.is_none().then_some((maps.uid, maps.gid)),
        uts,
    }))
}

impl<'a> PrerequisiteServices<'a> {
    /// Determines the network that a command must join to reach `services`. Fails with exit code 121 if they
    /// use different networks.
    pub fn new(
        services: &'a [&'a BackgroundServiceGroupHandle],
    ) -> Result<PrerequisiteServices<'a>, VaggaError> {
        let mut first: Option<(&BackgroundServiceGroupHandle, Option<u64>)> = None;
        for &group in services {
            let network = network_id(group).with_action("inspect the network of a running service group")?;
            match first {
                Some((other, same)) if same != network => {
                    return Err(VaggaError::new(format!(
                        "prerequisites {:?} and {:?} use different networks, but a command can join only \
                         one",
                        other.name, group.name
                    ))
                    .with_hint("set `isolate-network` on both or on neither, or merge them into one group"));
                }
                _ => first = Some((group, network)),
            }
        }
        Ok(PrerequisiteServices {
            services,
            network: first.and_then(|(group, _)| group.network.as_ref()),
        })
    }

    /// Returns the file descriptors that must stay open to start a command with these prerequisites.
    fn fds(&self) -> impl Iterator<Item = BorrowedFd<'a>> + use<'a> {
        let user = self.network.and_then(|network| network.user.as_ref());
        let net = self.network.map(|network| &network.net);
        let connections = self.services.iter().map(|group| group.connection_fd());
        user.into_iter().chain(net).map(AsFd::as_fd).chain(connections)
    }
}

/// Returns the inode number that identifies the service group's network namespace, or `None` for the host's
/// network.
fn network_id(services: &BackgroundServiceGroupHandle) -> io::Result<Option<u64>> {
    let inode = |network: &JoinableNetworkNamespaces| {
        Ok(std::fs::File::from(network.net.try_clone()?).metadata()?.ino())
    };
    services.network.as_ref().map(inode).transpose()
}
