//! The first process of a container while its service runs: starts it, watches it, passes on its output, and
//! reaps what it leaves.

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

/// Most processes that are reaped between two looks at other things.
const AT_ONCE: usize = 64;

/// Everything that it has.
#[derive(Debug)]
pub struct Init {
    /// `SB/PROC.N`.
    pub name: String,
    /// Ids of the process.
    pub ids: Ids,
    /// The process.
    pub process: Process,
    /// How it is watched.
    pub supervision: Supervision,
    /// Supervised, as opposed to a command.
    pub daemon: bool,
    /// Log and output.
    pub report: Report,
    /// Between the process and its log.
    pub relay: Option<Relay>,
    /// Standard output and error of the command's caller, where the process gets them.
    pub kept: [bool; 2],
    /// Sockets of the host, with their numbers in the process.
    pub sockets: Vec<(OwnedFd, i32)>,
    /// The exit record.
    pub record: Record,
    /// The start channel.
    pub channel: Option<Passage>,
    /// Where logs arrive that were opened anew.
    pub intake: Option<Intake>,
    /// Kills for want of memory.
    pub shortage: Option<Shortage>,
    /// There are others beside the main process, as seen when one ended last.
    pub has_others: bool,
}

/// When memory is given back after a start, or after output: others may be starting, too, or this one may not
/// last.
const TIDY: Duration = Duration::from_secs(1);

/// A way to start the process.
type How = fn(&Process, &Ids, &Descriptors<'_>) -> io::Result<Child>;

impl Init {
    /// Says that the container could not be made, and why.
    pub fn failed(&self, why: &str) {
        self.report.say(Level::Error, &format!("{}: {why}", self.name));
        self.tell(&Message::Failed(why.to_string()));
    }

    fn tell(&self, message: &Message) {
        if let Some(channel) = &self.channel {
            // A tree that is gone, or does not listen, changes nothing.
            let _ = message::send(channel, message, None);
        }
    }

    /// For most containers that is the last message: the record tells their end. Without the channel a tree
    /// has nothing open for a container that runs, however many there are. The caller of a command waits for
    /// its outcome.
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

    /// Beside what the last process has left, which may stop this one before it has executed its program: the
    /// init must not wait for that in the kernel, where no request would reach it.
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

    /// It runs at a terminal, whose Ctrl-C is for the process.
    fn has_terminal(&self) -> bool {
        let of_tree = self.daemon && self.channel.is_some();
        !of_tree && tty::any_standard()
    }

    /// Starts the service and stays until it has ended for good; the exit code of the knot.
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
                // What the process has left in our memory on its way to its program.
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
                    // It has crashed since: its end is heard next.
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

    /// The process runs.
    fn begin(&mut self, signs: &mut Signs) {
        if signs.begin(Instant::now()) {
            self.ready(true);
        }
    }

    /// Passes on what the process shows; `true`: it is to be ended.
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

    /// Rare, and with a buffer that is not for the frame of the loop.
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

    /// What ended; the machine hears of the main process. `more`: there may be others. Processes can end
    /// faster than they are reaped, and a request to stop must be heard all the same.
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

    /// `Some`: the exit code.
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
                    // It may just have ended: then its end is heard next.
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

    /// A daemon that goes into the background looks as if it ended without a reason.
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
