//! Runs a service group in the background as a prerequisite of other commands. A dependent command starts
//! once all services are ready, and the group stops when its last dependent command exits.
//!
//! The group has its own launcher, which is forked into a new session so that terminal signals and input do
//! not reach the services. Each dependent command holds a connection to the group's control socket. If one
//! command exits or is killed, the services keep running for the others.

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use nix::sys::socket::{shutdown, Shutdown};

use crate::sys::passing::Passage;
use crate::sys::poll::{self, Signals};
use crate::sys::process::{self, Child, Fork, Namespaces, Status, WaitOptions};
use crate::sys::{descriptors, tty};
use crate::vagga::config::{MainCommand, SuperviseInfo};
use crate::vagga::failure::Failure;
use crate::vagga::ids;
use crate::vagga::network::place::Place;
use crate::vagga::run::decide::running::Running;
use crate::vagga::run::make::registry::{Found, Registry};

use super::door::{Door, STAYS};
use super::relay::{Relay, Streams};
use super::terminal::SIGNALS;

/// Delay before printing a message while waiting for services that another terminal has started.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// Returns whether `command` is a service group that can run in the background as a prerequisite. This
/// requires that every service has a readiness check or is a job.
pub fn is_services(command: &MainCommand) -> bool {
    let all_ready = |group: &SuperviseInfo| {
        !group.children.is_empty()
            && group
                .children
                .values()
                .all(|c| c.info().ready.is_some() || c.info().job)
    };
    matches!(command, MainCommand::Supervise(group) if all_ready(group))
}

/// A connection to a background service group. The group keeps running at least until this value is dropped.
#[derive(Debug)]
pub struct Services {
    name: String,
    /// PID of the group's launcher if another command started the group.
    process: Option<u32>,
    line: Passage,
    place: Option<Place>,
    launcher: Option<Child>,
    output: Option<Relay>,
    left: bool,
}

/// The outcome of starting or joining a background service group.
#[derive(Debug)]
pub enum Begun {
    /// All services are ready.
    Ready(Services),
    /// The group exited before it became ready, or vagga received a termination signal. Contains vagga's exit
    /// code.
    Ended(u8),
}

/// The running prerequisite services of a command, and the network that they use.
#[derive(Debug, Clone, Copy, Default)]
pub struct Behind<'a> {
    /// The background service groups that the command depends on.
    pub services: &'a [&'a Services],
    /// The network that the command must join. If `None`, the command uses the host's network or its own.
    pub place: Option<&'a Place>,
}

/// The event that ended the wait for services to become ready.
enum First {
    Ready,
    Ended,
    Signal(i32),
}

/// Forks a background launcher that calls `run` with the control socket of the group `name`, and waits until
/// all services are ready. If `claim` is given, the group is registered so that other commands can share it.
pub fn start(
    name: &str,
    claim: Option<(Registry, Running)>,
    behind: &Behind<'_>,
    run: &mut dyn FnMut(Door) -> Result<u8, Failure>,
) -> Result<Begun, Failure> {
    let fail = |e: io::Error| {
        Failure::new(format!(
            "cannot start {name:?}: {e}; check the process and open file limits (`ulimit -a`)"
        ))
    };
    let signals = Signals::new(&SIGNALS).map_err(fail)?;
    let (ours, theirs) = Passage::pair().map_err(fail)?;
    let shared = claim.as_ref().filter(|(_, running)| running.takes_something());
    let relay = shared.map(|_| Relay::start()).transpose().map_err(fail)?;
    let (output, streams) = relay.unzip();
    match process::fork(Namespaces::empty()).map_err(fail)? {
        Fork::Child => {
            drop((signals, ours, output));
            process::exit_now(lead(theirs, claim, streams, behind, run).into())
        }
        Fork::Parent(launcher) => {
            drop((theirs, streams, claim));
            let services = Services {
                name: name.to_string(),
                process: None,
                line: ours,
                place: None,
                launcher: Some(launcher),
                output,
                left: false,
            };
            let begun = services.begin(&signals).map_err(fail)?;
            Ok(begun.unwrap_or_else(Begun::Ended))
        }
    }
}

/// Joins a running group and waits until it is ready. Returns `None` if the group exits first.
pub fn join(name: &str, found: &Found) -> io::Result<Option<Begun>> {
    let signals = Signals::new(&SIGNALS)?;
    let services = Services {
        name: name.to_string(),
        process: Some(found.running.process),
        line: Passage::inherited(found.connect()?.into())?,
        place: None,
        launcher: None,
        output: None,
        left: false,
    };
    Ok(services.begin(&signals)?.ok())
}

/// Runs the background launcher in the forked child and returns its exit code.
fn lead(
    first: Passage,
    claim: Option<(Registry, Running)>,
    streams: Option<Streams>,
    behind: &Behind<'_>,
    run: &mut dyn FnMut(Door) -> Result<u8, Failure>,
) -> u8 {
    let fail = |e: io::Error| {
        Failure::new(format!(
            "cannot run the service group in the background: {e}; check the process and open file \
         limits (`ulimit -a`)"
        ))
    };
    let door = || {
        let outlives = streams.is_some();
        detach(streams)?;
        let entry = match claim {
            Some((registry, running)) => {
                if outlives {
                    // Close inherited file descriptors, so that the caller's terminal is not held open after
                    // the caller exits.
                    let mut keep = vec![first.as_fd(), registry.as_fd()];
                    keep.extend(behind.fds());
                    descriptors::close_all_but(3, &keep)?;
                }
                let process = std::process::id();
                registry.enter(&Running { process, ..running })
            }
            None => None,
        };
        Ok(Door::of_services(first.impatient()?, entry))
    };
    door().map_err(fail).and_then(run).unwrap_or_else(|failure| {
        crate::tell!("vagga: {}", failure.report());
        failure.exit
    })
}

fn detach(streams: Option<Streams>) -> io::Result<()> {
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

impl Services {
    /// Waits until all services are ready. If the group exits first, the inner error contains its exit code.
    fn begin(mut self, signals: &Signals) -> io::Result<Result<Begun, u8>> {
        Ok(match self.wait_until_ready(signals)? {
            First::Ready => Ok(Begun::Ready(self)),
            First::Ended => Err(self.leave()?),
            First::Signal(signal) => {
                self.leave()?;
                Ok(Begun::Ended(128 + signal as u8))
            }
        })
    }

    fn wait_until_ready(&mut self, signals: &Signals) -> io::Result<First> {
        let mut announce = self.process.map(|process| (process, Instant::now() + LONG_WAIT));
        loop {
            let deadline = announce.map(|(_, at)| at);
            let ready = poll::wait(&[signals.fd(), self.line.as_fd()], deadline)?;
            if let [_, true] = ready[..] {
                return Ok(match self.line.receive()? {
                    Some((_, namespaces)) => {
                        self.place = place(namespaces)?;
                        First::Ready
                    }
                    None => First::Ended,
                });
            }
            if let (Some((process, _)), [false, false]) = (announce, &ready[..]) {
                crate::tell!(
                    "vagga: waiting for {:?} (started by process {process}) to become ready",
                    self.name
                );
                announce = None;
            }
            for signal in signals.drain()? {
                match signal {
                    libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU => tty::suspend(signal, false)?,
                    libc::SIGCHLD | libc::SIGCONT => {}
                    signal => return Ok(First::Signal(signal)),
                }
            }
        }
    }

    /// Returns the name of the group in the configuration.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the PID of the group's launcher.
    pub fn process(&self) -> u32 {
        let own = self.launcher.as_ref().map(|l| l.pid.unsigned_abs());
        self.process.or(own).unwrap_or_default()
    }

    /// Fails with exit code 121 if the services have exited while they are still needed.
    pub fn check(&mut self) -> Result<(), Failure> {
        match poll::wait(&[self.line.as_fd()], Some(Instant::now())) {
            Ok(ended) if ended == [true] => Err(Failure::new(self.farewell())),
            _ => Ok(()),
        }
    }

    /// Returns the message to print if the services exit while they are still needed.
    pub fn farewell(&self) -> String {
        let Services { name, process, .. } = self;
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

    /// Returns the connection to the group, which becomes readable when the group exits.
    pub fn line(&self) -> BorrowedFd<'_> {
        self.line.as_fd()
    }

    /// Disconnects from the group, and waits for it to exit unless other commands still use it. Returns the
    /// group's exit code, or 0 if it is unknown.
    fn leave(&mut self) -> io::Result<u8> {
        if std::mem::replace(&mut self.left, true) {
            return Ok(0);
        }
        // An error means that the group has already exited.
        let _ = shutdown(self.line.as_fd().as_raw_fd(), Shutdown::Write);
        let mut stay = false;
        while let (false, Ok(_)) = (stay, poll::wait(&[self.line.as_fd()], None)) {
            match self.line.receive() {
                Ok(Some((said, _))) => stay = said.contains(&STAYS),
                _ => break,
            }
        }
        let status = match &self.launcher {
            Some(launcher) if !stay => wait_for_end(launcher)?,
            _ => 0,
        };
        if let Some(output) = self.output.take() {
            output.finish();
        }
        Ok(status)
    }
}

/// Waits for the launcher and returns its exit code, or 0 if it has already been reaped elsewhere.
fn wait_for_end(launcher: &Child) -> io::Result<u8> {
    match process::wait(Some(launcher.pid), WaitOptions::default()) {
        Ok(found) => Ok(found.map_or(0, |(_, status): (i32, Status)| status.exit_code())),
        Err(e) if e.raw_os_error() == Some(libc::ECHILD) => Ok(0),
        Err(e) => Err(e),
    }
}

impl Drop for Services {
    fn drop(&mut self) {
        let begun = Instant::now();
        let _ = self.leave();
        log::info!(
            "disconnected from service group {:?} in {:?}",
            self.name,
            begun.elapsed()
        );
    }
}

/// Builds the network of a service group from the user and network namespaces that the group sent.
fn place(namespaces: Vec<OwnedFd>) -> io::Result<Option<Place>> {
    let mut namespaces = namespaces.into_iter();
    let (Some(user), Some(net)) = (namespaces.next(), namespaces.next()) else {
        return Ok(None);
    };
    let maps = ids::maximal().map_err(io::Error::other)?;
    Ok(Some(Place {
        user: Some(user),
        net,
        uts: None,
        outer: Some((maps.uid, maps.gid)),
    }))
}

impl<'a> Behind<'a> {
    /// Determines the network that a command must join to reach `services`. Fails with exit code 121 if they
    /// use different networks.
    pub fn new(services: &'a [&'a Services]) -> Result<Behind<'a>, Failure> {
        let mut first: Option<(&Services, Option<u64>)> = None;
        for &one in services {
            let network = network_of(one)?;
            match first {
                Some((other, same)) if same != network => {
                    return Err(Failure::new(format!(
                        "prerequisites {:?} and {:?} use different networks, but a command can join only \
                         one",
                        other.name, one.name
                    ))
                    .with_hint("set `isolate-network` on both or on neither, or merge them into one group"));
                }
                _ => first = Some((one, network)),
            }
        }
        Ok(Behind {
            services,
            place: first.and_then(|(one, _)| one.place.as_ref()),
        })
    }

    /// Returns the file descriptors that must stay open to start a command with these prerequisites.
    fn fds(&self) -> impl Iterator<Item = BorrowedFd<'a>> {
        let user = self.place.and_then(|place| place.user.as_ref());
        let net = self.place.map(|place| &place.net);
        let lines = self.services.iter().map(|one| one.line());
        user.into_iter().chain(net).map(AsFd::as_fd).chain(lines)
    }
}

/// Returns the inode number that identifies the group's network namespace, or `None` for the host's network.
fn network_of(services: &Services) -> io::Result<Option<u64>> {
    let file = |place: &Place| Ok(std::fs::File::from(place.net.try_clone()?).metadata()?.ino());
    services.place.as_ref().map(file).transpose()
}
