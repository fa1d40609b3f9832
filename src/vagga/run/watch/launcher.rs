//! The launcher starts the init process of each container and performs the actions of the group state machine
//! until all containers have exited. It uses a single poll loop that only wakes up for events and deadlines.

use std::cell::RefCell;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::time::Instant;

use crate::cli::output::{complain_in_colour, print};
use crate::sys::poll::{self, Sign, Signals};
use crate::sys::process::{self, Fork, Namespaces, Status, WaitOptions};
use crate::sys::tty;
use crate::vagga::config::command::Pid1Mode;
use crate::vagga::failure::{exit, Failure};
use crate::vagga::sandbox::namespaces_refused;

use super::background::Services;
use super::control::Reaction;
use super::door::Door;
use super::group::{Action, Event, Group};
use super::link::{Link, Order, Report};
use super::output::Output;
use super::relay::Streams;
use super::started::next_report;
pub use super::started::Running;
use super::status::Status as Block;
use super::terminal::{Terminal, SIGNALS};
use crate::vagga::run::decide::spec::ProcessSpec;
use crate::vagga::run::make::first_process;

/// Signals that make vagga exit after its children have exited.
const FATAL: [i32; 3] = [libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2];

/// A callback that starts the service with the given index.
pub type Starter<'a> = dyn FnMut(&Launcher, usize) -> Result<Running, Failure> + 'a;

/// The processes of a group's services, by service index, and the callback that starts them.
pub struct Roster<'a> {
    starter: &'a mut Starter<'a>,
    running: Vec<Running>,
}

impl<'a> Roster<'a> {
    /// Creates a table for `count` services that have not been started yet.
    pub fn new(number: usize, starter: &'a mut Starter<'a>) -> Roster<'a> {
        Roster {
            starter,
            running: (0..number).map(|_| Running::absent()).collect(),
        }
    }
}

/// The event loop state of one running command: signal handling, the terminal and output.
#[derive(Debug)]
pub struct Launcher {
    signals: Signals,
    terminal: Terminal,
    /// Banners that have not been printed yet, with their due times.
    banners: Vec<(Instant, String)>,
    fatal: Option<i32>,
    /// The socket through which other commands use or control the services.
    door: Option<Door>,
    /// The connection to each prerequisite group, and the message to print if that group exits.
    needed: Vec<(OwnedFd, String)>,
    /// The status display at the bottom of the terminal.
    block: RefCell<Option<Block>>,
    /// The captured output of the services. If `None`, they write directly to vagga's streams.
    output: RefCell<Option<Output>>,
    /// The stdout and stderr of the service that is about to start.
    streams: RefCell<Streams>,
}

impl Launcher {
    /// Creates a launcher and starts collecting signals. If given, `status_block` displays the state of the
    /// services and `output` captures their output.
    pub fn new(block: Option<Block>, output: Option<Output>) -> Result<Launcher, Failure> {
        let mut signals = SIGNALS.to_vec();
        // Under nohup(1), SIGHUP is ignored and is therefore not collected.
        signals.extend([libc::SIGUSR1, libc::SIGUSR2]);
        signals.extend(output.is_some().then_some(libc::SIGWINCH));
        let signals = Signals::new(&signals).map_err(|e| {
            Failure::new(format!(
                "cannot set up signal handling, so the command was not started: {e}; check the open \
                 file limit (`ulimit -n`)"
            ))
        })?;
        Ok(Launcher {
            signals,
            terminal: Terminal::open(),
            banners: Vec::new(),
            fatal: None,
            door: None,
            needed: Vec::new(),
            block: RefCell::new(block),
            output: RefCell::new(output),
            streams: RefCell::new(Streams::new()),
        })
    }

    /// Schedules `text` to be printed to stderr at the time `at`, unless the shutdown begins first.
    pub fn add_banner(&mut self, at: Instant, text: String) {
        self.banners.push((at, text));
    }

    /// Sets the socket through which other commands can use or control the services.
    pub fn set_door(&mut self, door: Option<Door>) {
        self.door = door;
    }

    /// Monitors the prerequisite groups `services`, and prints a message if one of them exits.
    pub fn set_needed(&mut self, services: &[&Services]) {
        let line = |one: &&Services| Some((one.line().try_clone_to_owned().ok()?, one.farewell()));
        self.needed = services.iter().filter_map(line).collect();
    }

    /// Lets a single command start as the terminal's foreground process group, if possible.
    pub fn lend_terminal(&self, process: &ProcessSpec, group: &mut Group) {
        // With `wait-all-children`, terminal signals must reach all processes of the container, so vagga
        // keeps the terminal.
        if process.pid1 == Pid1Mode::wait && self.terminal.lend() {
            group.lend_terminal(0);
        }
    }

    /// Starts `process` in new namespaces. Fails with exit code 121.
    pub fn start(&self, process: &ProcessSpec) -> Result<Running, Failure> {
        let fail = |what: &str, e: &io::Error| Failure::new(format!("{what}: {e}"));
        let (ours, theirs) = Link::pair().map_err(|e| {
            fail(
                "cannot start the container: cannot create a socket pair (check `ulimit -n`)",
                &e,
            )
        })?;
        let namespaces = Namespaces::USER | Namespaces::MOUNT | Namespaces::PID | Namespaces::IPC;
        let fork = process::fork(process::Options {
            blocked: &SIGNALS,
            ..namespaces.into()
        })
        .map_err(|e| namespaces_refused("cannot create a user namespace", &e))?;
        let Fork::Parent(child) = fork else {
            drop(ours);
            self.become_first(process, theirs);
        };
        drop(theirs);
        let begun = process.maps.write(child.pid).and_then(|()| {
            ours.order(Order::Begin).map_err(|e| {
                fail(
                    "cannot start the container: its first process exited early (run `vagga _doctor`)",
                    &e,
                )
            })
        });
        if let Err(e) = begun {
            // The init process exits when its channel is closed.
            drop(ours);
            let _ = process::wait(Some(child.pid), WaitOptions::default());
            return Err(e);
        }
        Ok(Running::new(process, child, ours))
    }

    /// Runs the container's init process in a forked child. Never returns to the launcher's code, even on a
    /// panic.
    pub fn become_first(&self, process: &ProcessSpec, link: Link) -> ! {
        for (stream, numbers) in self.streams.borrow().iter() {
            for number in numbers {
                // If this fails, the container keeps vagga's stream.
                let _ = process::dup_to(stream.as_fd(), *number);
            }
        }
        let code = catch_unwind(AssertUnwindSafe(|| {
            first_process::run(process, link, &self.terminal)
        }));
        process::exit_now(code.unwrap_or(exit::SETUP).into())
    }

    /// Starts and supervises the services of `group` until all have exited. Returns the exit code for vagga.
    pub fn attend(&mut self, group: &mut Group, roster: &mut Roster<'_>) -> Result<u8, Failure> {
        let fail = |e: io::Error| {
            Failure::new(format!(
                "cannot monitor the running containers: {e}; check free memory and the open file limit \
             (`ulimit -n`), then run the command again"
            ))
        };
        self.refresh_block(group);
        self.event(group, roster, Event::Begin);
        if roster.running.iter().any(|r| r.direct) && roster.running.len() == 1 && self.terminal.is_ours() {
            // The kernel does not suspend a PID 1 that reads from the terminal in the background, so the
            // process must own the terminal from the start.
            self.execute(group, roster, vec![Action::GiveTerminal(0)]);
        }
        loop {
            self.refresh_block(group);
            if let Some(result) = group.result() {
                self.hide_block();
                self.terminal.reclaim();
                return Ok(result);
            }
            self.attend_users(group, roster);
            self.wait(group, &roster.running).map_err(fail)?;
            self.pass_output(group);
            self.tell_of_ended_services();
            self.show_banners(group);
            self.reports(group, roster);
            for signal in self.signals.drain().map_err(fail)? {
                match signal {
                    libc::SIGCHLD => {}
                    libc::SIGWINCH => {
                        self.hide_block();
                        self.output.borrow().iter().for_each(Output::resize);
                    }
                    signal if FATAL.contains(&signal) => {
                        self.fatal = Some(signal);
                        self.event(group, roster, Event::Abandoned(signal));
                    }
                    signal => self.event(group, roster, Event::Signal(signal)),
                }
            }
            self.reap(group, roster).map_err(fail)?;
            self.event(group, roster, Event::Deadline);
        }
    }

    fn wait(&self, group: &Group, running: &[Running]) -> io::Result<()> {
        let mut fds: Vec<BorrowedFd<'_>> = vec![self.signals.fd()];
        fds.extend(running.iter().filter_map(|r| Some(r.link.as_ref()?.fd())));
        fds.extend(self.door.iter().flat_map(Door::fds));
        fds.extend(self.needed.iter().map(|(line, _)| line.as_fd()));
        let output = self.output.borrow();
        let blocked = output.as_ref().map(Output::blocked).unwrap_or_default();
        fds.extend(output.iter().flat_map(Output::readable));
        let banner = self.banners.iter().map(|(at, _)| *at).min();
        let deadline = [group.deadline(), banner].into_iter().flatten().min();
        let writable = blocked.into_iter().map(Sign::Connected);
        poll::wait_also(&fds, writable, deadline).map(drop)
    }

    fn pass_output(&self, group: &Group) {
        if let Some(output) = self.output.borrow_mut().as_mut() {
            output.carry(group.user_of_terminal());
        }
    }

    fn refresh_block(&self, group: &Group) {
        if let Some(block) = self.block.borrow_mut().as_mut() {
            block.refresh(group, &self.terminal);
        }
    }

    fn hide_block(&self) {
        if let Some(block) = self.block.borrow_mut().as_mut() {
            block.hide();
        }
    }

    /// Serves the control socket. A prerequisite group without clients is shut down, without the message
    /// about a received signal.
    fn attend_users(&mut self, group: &mut Group, roster: &mut Roster<'_>) {
        let ready = group.is_ready();
        let abandoned = self.door.as_mut().is_some_and(|door| door.attend(ready));
        if abandoned && !group.is_stopping() {
            self.event(group, roster, Event::Abandoned(libc::SIGTERM));
        }
        self.answer(group, roster);
    }

    /// Handles the pending control requests from other terminals.
    fn answer(&mut self, group: &mut Group, roster: &mut Roster<'_>) {
        let askers = self.door.as_mut().map(|door| std::mem::take(&mut door.askers));
        for mut asker in askers.into_iter().flatten() {
            let answer = loop {
                let log = self.output.borrow();
                let reaction = asker.react(group, log.as_ref().map(|output| &output.log));
                drop(log);
                match reaction {
                    Reaction::Wish(child, wish) => self.event(group, roster, Event::Asked(child, wish)),
                    Reaction::End => self.event(group, roster, Event::Signal(libc::SIGTERM)),
                    Reaction::Wait => break None,
                    Reaction::Answer(answer) => break Some(answer),
                }
            };
            match (answer, self.door.as_mut()) {
                (None, Some(door)) => door.askers.push(asker),
                (answer, _) => asker.answer(&answer.unwrap_or_default()),
            }
        }
    }

    fn tell_of_ended_services(&mut self) {
        self.needed.retain(|(line, farewell)| {
            let ended = poll::wait(&[line.as_fd()], Some(Instant::now())).is_ok_and(|r| r == [true]);
            if ended {
                crate::tell!("vagga: {farewell}");
            }
            !ended
        });
    }

    fn show_banners(&mut self, group: &Group) {
        if group.is_stopping() {
            self.banners.clear();
        }
        let now = Instant::now();
        let banners = std::mem::take(&mut self.banners);
        let (due, later): (Vec<_>, Vec<_>) = banners.into_iter().partition(|(at, _)| *at <= now);
        self.banners = later;
        for (_, text) in due {
            complain_in_colour(&self.among(io::stderr().as_fd(), &text));
        }
    }

    /// Handles the pending reports from the containers' init processes.
    fn reports(&self, group: &mut Group, roster: &mut Roster<'_>) {
        for index in 0..roster.running.len() {
            while let Some(report) = next_report(roster.running.get_mut(index)) {
                match report {
                    Report::Ended(status) => {
                        if let Some(r) = roster.running.get_mut(index) {
                            r.status = Some(status);
                        }
                    }
                    Report::Ready => self.event(group, roster, Event::Ready(index)),
                    Report::Taken => self.event(group, roster, Event::Taken(index)),
                    Report::Stopped(signal) => self.event(group, roster, Event::Stopped(index, signal)),
                }
            }
        }
    }

    /// Reaps exited init processes. If an init process is the command itself, its suspension is also reported
    /// to the group.
    fn reap(&self, group: &mut Group, roster: &mut Roster<'_>) -> io::Result<()> {
        let options = WaitOptions {
            nohang: true,
            stopped: true,
            continued: false,
        };
        loop {
            let (pid, status) = match process::wait(None, options) {
                Ok(Some(found)) => found,
                Ok(None) => return Ok(()),
                Err(e) if e.raw_os_error() == Some(libc::ECHILD) => return Ok(()),
                Err(e) => return Err(e),
            };
            let Some(index) = group.find(pid) else {
                continue;
            };
            match status {
                Status::Stopped(signal) => {
                    if roster.running.get(index).is_some_and(|r| r.direct) {
                        self.event(group, roster, Event::Stopped(index, signal));
                    }
                }
                Status::Continued => {}
                ended => {
                    // Forward the remaining output and reports before handling the exit.
                    if let Some(output) = self.output.borrow_mut().as_mut() {
                        output.finish(index, group.user_of_terminal());
                    }
                    self.reports(group, roster);
                    let real = roster.running.get_mut(index).and_then(|r| {
                        r.link = None;
                        r.status
                    });
                    self.event(group, roster, Event::Ended(index, real.unwrap_or(ended)));
                }
            }
        }
    }

    /// Passes `event` to the group and performs the resulting actions.
    fn event(&self, group: &mut Group, roster: &mut Roster<'_>, event: Event) {
        let asks_for_terminal = matches!(event, Event::Stopped(..) | Event::Signal(libc::SIGCONT));
        let foreground = asks_for_terminal && self.terminal.is_ours();
        let actions = group.step(event, Instant::now(), foreground);
        self.execute(group, roster, actions);
    }

    fn execute(&self, group: &mut Group, roster: &mut Roster<'_>, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Start(index) => self.start_child(group, roster, index),
                Action::Signal(index, signal) => {
                    if let Some(r) = roster.running.get(index) {
                        r.signal(signal);
                    }
                }
                Action::GiveTerminal(index) => {
                    self.hide_block();
                    self.output
                        .borrow_mut()
                        .iter_mut()
                        .for_each(|o| o.lend_terminal(index));
                    if let Some(r) = roster.running.get(index) {
                        r.give_terminal(&self.terminal);
                    }
                }
                Action::TakeTerminal => self.terminal.take(),
                Action::Note { child, text, detail } => {
                    let watched = tty::is_terminal(io::stderr().as_fd());
                    let in_block = self.block.borrow().as_ref().is_some_and(Block::is_shown);
                    if !detail || (watched && !in_block) {
                        let note = note(group.name(child), &text, watched);
                        complain_in_colour(&self.among(io::stderr().as_fd(), &note));
                    }
                }
                // A closed pipe is not an error.
                Action::Out(line) => drop(print(&self.among(io::stdout().as_fd(), &format!("{line}\n")))),
                Action::Err(line) => crate::tell!("{}", self.among(io::stderr().as_fd(), &line)),
                Action::StopSelf(signal, whole_group) => self.stop(group, roster, signal, whole_group),
            }
        }
    }

    /// Prepends a newline to vagga's own message `text` if a service has left an unfinished line on the
    /// stream `to`.
    fn among(&self, to: BorrowedFd<'_>, text: &str) -> String {
        let mut output = self.output.borrow_mut();
        let end = output.as_mut().map_or("", |output| output.line_end(to));
        end.to_string() + text
    }

    fn start_child(&self, group: &mut Group, roster: &mut Roster<'_>, index: usize) {
        if !group.may_start(index) {
            return;
        }
        if let Some(output) = self.output.borrow_mut().as_mut() {
            let streams = output.open(index);
            *self.streams.borrow_mut() = streams
                .inspect_err(|e| {
                    log::warn!(
                        "cannot capture the output of {}; it goes directly to the terminal: {e}",
                        group.name(index)
                    )
                })
                .unwrap_or_default();
        }
        let started = (roster.starter)(self, index);
        // Close our copies of the write ends, so that we see EOF when the service exits.
        self.streams.borrow_mut().clear();
        let event = match started {
            Ok(running) => {
                let pid = running.pid();
                if let Some(place) = roster.running.get_mut(index) {
                    *place = running;
                }
                Event::Started(index, pid)
            }
            Err(e) => {
                crate::tell!("vagga: {}", e.report());
                Event::NotStarted(index)
            }
        };
        self.event(group, roster, event);
    }

    fn stop(&self, group: &mut Group, roster: &mut Roster<'_>, signal: i32, whole_group: bool) {
        self.hide_block();
        let _ = tty::suspend(signal, whole_group);
        // A resumed process receives SIGCONT. Without that signal, the kernel did not suspend us.
        let signals = self.signals.drain().unwrap_or_default();
        let continued = signals.contains(&libc::SIGCONT);
        if !continued {
            self.event(group, roster, Event::Signal(libc::SIGCONT));
        }
        let known = |s: &i32| ![libc::SIGCHLD, libc::SIGWINCH].contains(s);
        for signal in signals.into_iter().filter(known) {
            self.event(group, roster, Event::Signal(signal));
        }
    }

    /// Returns the fatal signal that vagga received, if any. The caller must clean up and then exit.
    pub fn fatal(&self) -> Option<i32> {
        self.fatal
    }
}

/// Formats a status message about a service. The line is built as one string so that it is not interleaved
/// with service output.
fn note(name: &str, text: &str, watched: bool) -> String {
    match watched {
        true => format!("vagga: \x1b[1m{name}\x1b[0m: {text}\n"),
        false => format!("vagga: {name}: {text}\n"),
    }
}
