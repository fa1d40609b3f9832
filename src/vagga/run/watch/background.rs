//! A group of services behind the command that needs them: it runs beside it from the moment all are ready,
//! in a launcher of its own, and ends with its last user.
//!
//! That launcher is a forked process in a session of its own, so that neither the keys of the terminal nor
//! its input reach the services. What holds them is a connection of each user, see [`super::door`]: when a
//! user ends, however that happens, the others keep their services.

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

/// A wait for services of another terminal that takes longer is worth a line.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// True for a group that can stand behind another command: all of its children tell when they are ready, or
/// have ended by then.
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

/// Services that run, and that we use until this is dropped.
#[derive(Debug)]
pub struct Services {
    name: String,
    /// Who runs them, if that is not us.
    process: Option<u32>,
    line: Passage,
    place: Option<Place>,
    launcher: Option<Child>,
    output: Option<Relay>,
    left: bool,
}

/// How the start of services ended.
#[derive(Debug)]
pub enum Begun {
    /// All are ready.
    Ready(Services),
    /// The group has come to its end before, or we were asked to end: the status for the shell.
    Ended(u8),
}

/// What a command finds when it starts.
#[derive(Debug, Clone, Copy, Default)]
pub struct Behind<'a> {
    /// The services that it needs.
    pub services: &'a [&'a Services],
    /// The network to be in, if that is not the machine's or one of its own.
    pub place: Option<&'a Place>,
}

/// How the wait for services ended.
enum First {
    Ready,
    Ended,
    Signal(i32),
}

/// Starts the group `name` by `run`, which gets the door for users, and waits until all are ready. With a
/// `claim` others may use it, too.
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

/// Uses a group that runs already. `None`: it has ended before it was ready.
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

/// The life of the launcher in the background.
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
                    // Nothing of the terminal stays open here when its command has ended.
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
    /// Waits until all are ready. The inner error is the status for the shell.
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

    /// Its name in the configuration.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Who runs them.
    pub fn process(&self) -> u32 {
        let own = self.launcher.as_ref().map(|l| l.pid.unsigned_abs());
        self.process.or(own).unwrap_or_default()
    }

    /// Errors: exit 121 when the services are gone, although somebody still needs them.
    pub fn check(&mut self) -> Result<(), Failure> {
        match poll::wait(&[self.line.as_fd()], Some(Instant::now())) {
            Ok(ended) if ended == [true] => Err(Failure::new(self.farewell())),
            _ => Ok(()),
        }
    }

    /// What is to be said when they have ended although somebody still needs them.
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

    /// The connection of a user: it is readable when the services have ended.
    pub fn line(&self) -> BorrowedFd<'_> {
        self.line.as_fd()
    }

    /// Does not need them any more, and waits for their end unless others do. Returns their status for the
    /// shell; what is not known counts as good.
    fn leave(&mut self) -> io::Result<u8> {
        if std::mem::replace(&mut self.left, true) {
            return Ok(0);
        }
        // An error means that they have ended.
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

/// Status for the shell; that of a process that was reaped elsewhere is not known.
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

/// The network of services, from the namespaces that they have sent.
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
    /// Where a command with these services has to be. Errors: exit 121 when they are not all in one network.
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

    /// Descriptors that its start needs.
    fn fds(&self) -> impl Iterator<Item = BorrowedFd<'a>> {
        let user = self.place.and_then(|place| place.user.as_ref());
        let net = self.place.map(|place| &place.net);
        let lines = self.services.iter().map(|one| one.line());
        user.into_iter().chain(net).map(AsFd::as_fd).chain(lines)
    }
}

/// Stands for a network: that of the machine is `None`.
fn network_of(services: &Services) -> io::Result<Option<u64>> {
    let file = |place: &Place| Ok(std::fs::File::from(place.net.try_clone()?).metadata()?.ino());
    services.place.as_ref().map(file).transpose()
}
