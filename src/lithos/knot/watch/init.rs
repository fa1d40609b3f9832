//! The event loop of a container's init process. It starts and monitors the service, relays its output, and
//! reaps orphaned processes.

use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use log::Level;

use super::health::liveness::Finding;
use super::health::{News, Signs};
use super::record::Record;
use super::relay::Relay;
use super::report::Report;
use super::shortage::Shortage;
use super::supervise::{Action, MainProcess};
use crate::lithos::knot::decide::design::{Ids, Process, Supervision};
use crate::lithos::knot::make::service::{self, Descriptors};
use crate::lithos::knot::message::{self, Message};
use crate::lithos::log::renewal::Intake;
use crate::sys::passing::Passage;
use crate::sys::poll::{self, Sign, Signals};
use crate::sys::process::{self, Child, Status, WaitOptions};
use crate::sys::{memory, proc, tty};

/// Maximum number of processes to reap per event loop iteration.
const AT_ONCE: usize = 64;

/// The init process (PID 1) of a container, which supervises the service.
#[derive(Debug)]
pub struct Init {
    /// The container name, such as `SANDBOX/PROCESS.NUMBER`.
    pub name: String,
    /// The user and group that the service runs as.
    pub ids: Ids,
    /// The program to run.
    pub process: Process,
    /// Stop, restart and health check settings.
    pub supervision: Supervision,
    /// Whether the service is a daemon rather than a one-off command.
    pub daemon: bool,
    /// The sandbox log and the output log.
    pub report: Report,
    /// The pipes that carry the service's output to the output log.
    pub relay: Option<Relay>,
    /// Whether the service inherits the caller's stdout and stderr, respectively.
    pub kept: [bool; 2],
    /// Listening sockets and their descriptor numbers in the service.
    pub sockets: Vec<(OwnedFd, i32)>,
    /// The container's exit record.
    pub record: Record,
    /// The start channel to `lithos_tree` or `lithos_cmd`, while it is open.
    pub channel: Option<Passage>,
    /// Receives reopened log files from `lithos_tree`.
    pub intake: Option<Intake>,
    /// Tracks OOM kills in the container's cgroup.
    pub shortage: Option<Shortage>,
    /// Whether other child processes remained after the most recent reaping.
    pub has_others: bool,
}

/// Delay before unused memory is released after a start or after output. Other containers may be starting at
/// the same time, or this one may exit soon anyway.
const TIDY: Duration = Duration::from_secs(1);

/// A function that starts the service process.
type How = fn(&Process, &Ids, &Descriptors<'_>) -> io::Result<Child>;

impl Init {
    /// Logs that container setup failed, and reports `reason` on the start channel.
    pub fn failed(&self, why: &str) {
        self.report.say(Level::Error, &format!("{}: {why}", self.name));
        self.tell(&Message::Failed(why.to_string()));
    }

    fn tell(&self, message: &Message) {
        if let Some(channel) = &self.channel {
            // The container keeps running even if `lithos_tree` has exited or is not reading.
            let _ = message::send(channel, message, None);
        }
    }

    /// Records and reports the result of the readiness check.
    ///
    /// A daemon without in-place restarts then closes the start channel, so that `lithos_tree` holds no
    /// descriptor per running container. Its exit status goes to the exit record. A command keeps the
    /// channel, because its caller waits for the exit status.
    fn ready(&mut self, is: bool) {
        self.record.ready(is);
        self.tell(&Message::Ready(is));
        if self.daemon && !self.supervision.in_place {
            self.channel = None;
        }
    }

    fn start(&self, signs: &Signs) -> io::Result<Child> {
        self.announce();
        self.make(signs, service::start)
    }

    /// Restarts the service in the same container.
    ///
    /// Leftover processes could suspend the child before `execve`. This method therefore avoids `vfork`,
    /// which would block init and keep it from handling stop requests.
    fn start_again(&self, signs: &Signs) -> io::Result<Child> {
        self.announce();
        self.relay.as_ref().map_or(Ok(()), Relay::renew)?;
        self.make(signs, service::start_beside)
    }

    fn announce(&self) {
        self.report
            .starting(&self.process.program, &self.process.arguments);
    }

    fn make(&self, signs: &Signs, how: How) -> io::Result<Child> {
        let process = signs.told(&self.process);
        let relayed = self.relay.as_ref().map(Relay::outputs);
        let of = |n: usize| relayed.filter(|_| !self.kept[n]).map(|outputs| outputs[n]);
        let descriptors = Descriptors {
            output: [of(0), of(1)],
            sockets: &self.sockets,
            terminal: self.has_terminal(),
        };
        how(&process, &self.ids, &descriptors)
    }

    /// Returns `true` if the container runs in a terminal, whose Ctrl-C must reach the service.
    fn has_terminal(&self) -> bool {
        let of_tree = self.daemon && self.channel.is_some();
        !of_tree && tty::any_standard()
    }

    /// Starts the service and supervises it until its final exit. Returns the exit code of `lithos_knot`.
    pub fn supervise(&mut self, signals: &Signals) -> io::Result<u8> {
        if let Some(shortage) = &self.shortage {
            self.record.set_earlier_oom_kills(shortage.earlier_kills());
        }
        let signs = Signs::new(&self.supervision, &self.name)?;
        let child = self.start(&signs)?;
        self.watch(signals, child, signs)
    }

    fn watch(&mut self, signals: &Signals, mut child: Child, mut signs: Signs) -> io::Result<u8> {
        let mut main = MainProcess::new(self.supervision.clone(), self.daemon, Instant::now());
        self.begin(&mut signs);
        let mut tidies = Some(Instant::now() + TIDY);
        let mut more = false;
        loop {
            let at_once = more.then(Instant::now);
            let short = self.shortage.as_ref().and_then(Shortage::deadline);
            let deadlines = [main.deadline(), signs.deadline(), at_once, tidies, short];
            let deadline = deadlines.into_iter().flatten().min();
            let mut fds = vec![signals.fd()];
            fds.extend(self.intake.as_ref().map(Intake::fd));
            fds.extend(signs.fd());
            fds.extend(self.relay.iter().flat_map(Relay::fds));
            let short = self.shortage.as_ref().and_then(Shortage::sign);
            let is_asked = short.is_some();
            let also = signs.connecting().map(Sign::Connected).into_iter().chain(short);
            let ready = poll::wait_also(&fds, also, deadline)?;
            if is_asked && ready.last() == Some(&true) {
                self.shortage
                    .iter_mut()
                    .for_each(|shortage| shortage.begins(Instant::now()));
            }
            if self.intake.is_some() && ready.get(1) == Some(&true) {
                self.take_logs();
            }
            if self.pump() {
                tidies.get_or_insert_with(|| Instant::now() + TIDY);
            }
            let mut heard = signals.drain()?;
            heard.extend(more.then_some(libc::SIGCHLD));
            for signal in heard {
                let actions = match signal {
                    libc::SIGTERM => main.stop(Instant::now()),
                    libc::SIGINT => main.last_run(),
                    _ => self.reap(&mut main, &child, &mut more)?,
                };
                if let Some(code) = self.act(actions, &mut main, &mut child, &mut signs)? {
                    return Ok(code);
                }
            }
            let now = Instant::now();
            if tidies.take_if(|at| *at <= now).is_some() {
                // Release the memory that the child used in our address space before `execve`.
                let _ = memory::give_back();
                memory::trim_stack();
            }
            self.tell_of_kills(now);
            let mut actions = Vec::new();
            for news in signs.look(now) {
                if let News::Ends(more) = news {
                    if let Some(at) = main.extend(more, now) {
                        self.record.ends_within(at.saturating_duration_since(now));
                    }
                } else if news == News::Ready(true) && proc::is_ending(child.pid) {
                    // The process has crashed since it became ready. Its exit is handled next.
                } else if self.is_unhealthy(news) {
                    actions.extend(main.unhealthy(now));
                }
            }
            actions.extend(main.deadline_passed(now));
            if let Some(code) = self.act(actions, &mut main, &mut child, &mut signs)? {
                return Ok(code);
            }
        }
    }

    /// Starts the health checks for a service that has just started.
    fn begin(&mut self, signs: &mut Signs) {
        if signs.begin(Instant::now()) {
            self.ready(true);
        }
    }

    /// Logs and reports a health check event. Returns `true` if the service is unhealthy and must be stopped.
    fn is_unhealthy(&mut self, news: News) -> bool {
        let name = &self.name;
        match news {
            News::Ready(is) => {
                if !is {
                    self.report.say(
                        Level::Warn,
                        &format!("{name} did not become ready within its readiness timeout"),
                    );
                }
                self.ready(is);
            }
            News::Health(Finding::Unseen(why)) => {
                let text = format!("{name}: cannot run the liveness check: {why}");
                self.report.say(Level::Warn, &text);
            }
            News::Health(Finding::Sick(why)) => {
                let text = format!("{name} is unhealthy and is being stopped: {why}");
                self.report.say(Level::Error, &text);
                return true;
            }
            News::Ends(_) => {}
        }
        false
    }

    /// Switches to reopened log files. Not inlined, to keep its buffer out of the event loop's stack frame.
    #[cold]
    #[inline(never)]
    fn take_logs(&mut self) {
        for (which, file) in self.intake.iter().flat_map(Intake::take) {
            self.report.replace(which, file);
        }
    }

    fn tell_of_kills(&mut self, now: Instant) {
        if let Some(what) = self.shortage.as_mut().and_then(|shortage| shortage.look(now)) {
            self.report.say(Level::Warn, &format!("{}: {what}", self.name));
        }
    }

    fn pump(&mut self) -> bool {
        let relay = self.relay.as_mut();
        relay.is_some_and(|relay| relay.pump(&mut self.report))
    }

    /// Reaps exited processes and passes the main process's exit to the state machine `main`.
    ///
    /// Processes can exit faster than they are reaped, so the batch is limited to keep stop requests
    /// responsive. `has_unreaped` is set if more may be waiting.
    fn reap(&mut self, main: &mut MainProcess, child: &Child, more: &mut bool) -> io::Result<Vec<Action>> {
        let any = WaitOptions {
            nohang: true,
            ..WaitOptions::default()
        };
        let mut main_status = None;
        (*more, self.has_others) = (true, true);
        for _ in 0..AT_ONCE {
            match process::wait(None, any) {
                Ok(Some((pid, status))) => {
                    if pid == child.pid && main.is_running() && !matches!(status, Status::Stopped(_)) {
                        main_status = Some(status);
                    }
                    continue;
                }
                Ok(None) => {}
                Err(e) if e.raw_os_error() == Some(libc::ECHILD) => self.has_others = false,
                Err(e) => return Err(e),
            }
            *more = false;
            break;
        }
        let now = Instant::now();
        Ok(match (main_status, self.has_others) {
            (Some(status), true) => main.ended_before_others(status, self.out_of_memory(), now),
            (Some(status), false) => main.ended(status, self.out_of_memory(), now),
            (None, true) => Vec::new(),
            (None, false) => main.others_ended(now),
        })
    }

    fn out_of_memory(&mut self) -> bool {
        self.shortage.as_mut().is_some_and(Shortage::end)
    }

    /// Performs `actions` in order. Returns the exit code if `lithos_knot` must exit.
    fn act(
        &mut self,
        actions: Vec<Action>,
        main: &mut MainProcess,
        child: &mut Child,
        signs: &mut Signs,
    ) -> io::Result<Option<u8>> {
        for action in actions {
            match action {
                Action::Signal(signal) => {
                    // This fails only if the process has just exited, which the next SIGCHLD reports.
                    let _ = child.signal(signal);
                    signs.ends();
                }
                Action::SignalRemaining(signal) => {
                    // This fails only if the last process has just exited, which the next SIGCHLD reports.
                    let _ = process::kill_namespace(signal);
                }
                Action::Record(outcome) => {
                    self.end_output();
                    self.report.ended(&outcome);
                    self.tell_of_others(&outcome);
                    self.record.ended(&outcome);
                    signs.cancel();
                    self.tell(&Message::Exit(outcome));
                }
                Action::Overdue { after, uptime } => self.overdue(after, uptime),
                Action::Start => {
                    *signs = Signs::new(&self.supervision, &self.name)?;
                    *child = self.start_again(signs)?;
                    main.started(Instant::now());
                    self.begin(signs);
                }
                Action::Leave(code) => return Ok(Some(code)),
            }
        }
        Ok(None)
    }

    /// Logs a hint if the service daemonized, because that otherwise looks like an exit without a cause.
    fn tell_of_others(&self, outcome: &message::Outcome) {
        let is_daemon = self.daemon && !self.supervision.in_place && !outcome.stop;
        if is_daemon && self.has_others && outcome.code == Some(0) {
            let text = format!(
                "{}: the main process exited, so its background processes are stopped too; configure the \
                 program to run in the foreground",
                self.name
            );
            self.report.say(Level::Warn, &text);
        }
    }

    fn end_output(&mut self) {
        if let Some(relay) = &mut self.relay {
            relay.end(&mut self.report);
        }
    }

    fn overdue(&mut self, after: Duration, uptime: Duration) {
        self.end_output();
        let signal = self.supervision.stop_signal;
        self.report.overdue(signal, after, uptime);
        let outcome = message::Outcome {
            code: None,
            signal: Some(libc::SIGKILL),
            oom: false,
            normal: false,
            uptime: uptime.as_secs_f64(),
            stop: true,
            timeout: true,
            restarts: false,
            unhealthy: false,
        };
        self.record.ended(&outcome);
        self.tell(&Message::Exit(outcome));
    }
}
