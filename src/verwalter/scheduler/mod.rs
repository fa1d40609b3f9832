//! The operators' scheduler: a function in Lua or WebAssembly from the state of the cluster to its schedule.
//!
//! It runs in a process of its own ([`worker`]) with limits of time and memory, so that the worst it can do
//! is to fail. That process reads the files, is kept as long as they stay the same, and sleeps between runs.
//! The daemon only ever writes to a pipe and reads from one. `timing` decides when to run, [`actions`] what
//! with.
//!
//! # How a daemon drives it
//!
//! One [`Scheduler`] lives as long as the daemon; until [`Scheduler::lead`]
//! it only looks whether its files can be used, and has no process. It adds its
//! descriptors to the loop's poller. In each turn of the loop, wait at most until its
//! [`deadline`](Scheduler::deadline), then call [`Scheduler::turn`] until it returns `None`. It never waits,
//! whatever woke the loop. All `now` are ms of one steady clock; the state has its own, of the day.
//!
//! ```no_run
//! # use std::path::Path;
//! # use orchestration::verwalter::scheduler::{Event, Limits, Scheduler, State};
//! # fn state() -> State { todo!() }
//! # fn wait(_: &orchestration::sys::poller::Poller, _: Option<u64>) -> u64 { 0 }
//! # fn run(poller: orchestration::sys::poller::Poller) {
//! let mut scheduler = Scheduler::new(Path::new("/etc/verwalter"), Path::new("/var/lib/verwalter"), Limits::default(), &poller, 3);
//! let mut now = 0;
//! scheduler.lead(now); // elected, and the parents are collected; `stop` when it is over
//! loop {
//!     now = wait(&poller, scheduler.deadline());
//!     while let Some(event) = scheduler.turn(now, &mut || state()) {
//!         match event {
//!             // The only parent of the next state; `answers` go to those who wait for an action.
//!             Event::Scheduled { schedule, answers } => println!("{:?} {answers:?}", schedule.stamp()),
//!             Event::SetAside(action) => println!("{}: {}", action.id, action.error),
//!         }
//!     }
//! }
//! # }
//! ```
//!
//! The daemon calls [`Scheduler::peers_changed`] when a peer stops or begins to answer, and
//! [`Scheduler::register`] for an action. It must leave the children of others alone: the process is waited
//! for here, by its number.

pub mod actions;
mod frame;
mod one_shot;
mod preview;
mod process;
pub mod query;
mod shown;
mod state;
mod timing;
pub mod trial;
pub mod worker;

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::Path;
use std::rc::Rc;

use serde_json::Value;

use self::actions::{Actions, Aside};
use self::frame::{Frame, Kind};
use self::process::{Command, Process};
use self::shown::Shown;
use self::timing::Timing;
use self::worker::Report;
use super::error_subject::ErrorSubject;
use super::schedule::Schedule;
use crate::cluster::MachineId;
use crate::sys::inotify::Watch;
use crate::sys::poller::{Interest, Poller};

pub use self::one_shot::OneShot;
pub use self::state::{Peer, State};
pub use self::worker::Limits;

/// When the process is killed, ms: this long after [`PATIENCE`] times its limit. Normally the interpreter
/// stops before, by the processor time it has used, and says where it was.
const GRACE: u64 = 1_000;
/// How many times longer something takes on a busy machine.
const PATIENCE: u64 = 3;

/// The longest that loading or a run may take, ms.
fn longest(limits: Limits) -> u64 {
    PATIENCE * limits.time.as_millis() as u64 + GRACE
}

/// The same for messages.
fn seconds(limits: Limits) -> f64 {
    longest(limits) as f64 / 1000.0
}

/// What the daemon has to know.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A run has succeeded.
    Scheduled {
        /// The new schedule, with the time of its state. Often its hash is that of the last one.
        schedule: Rc<Schedule>,
        /// The actions that are done, with what the scheduler answers to them.
        answers: BTreeMap<u64, Option<Value>>,
    },
    /// An action made the scheduler fail twice, and will not be tried again.
    SetAside(Aside),
}

/// Counts since the start, for the status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Runs that gave a schedule.
    pub succeeded: u64,
    /// Runs that did not.
    pub failed: u64,
    /// Duration of the last run, ms.
    pub time: u64,
}

/// A run that has begun.
#[derive(Debug)]
struct Run {
    given: BTreeMap<u64, Value>,
    timestamp: u64,
    origin: MachineId,
    begun: u64,
}

/// See the [module](self).
#[derive(Debug)]
pub struct Scheduler {
    command: Command,
    limits: Limits,
    poller: Poller,
    token: u64,
    leading: bool,
    /// The files were read, or are, as they are now.
    looked: bool,
    watch: Option<Watch>,
    timing: Timing,
    actions: Actions,
    /// Reads the files, since when.
    loading: Option<(Process, u64)>,
    /// Waits for states or runs one.
    loaded: Option<Process>,
    run: Option<Run>,
    /// The leader has loaded code that has not finished a run yet.
    awaits_first_run: bool,
    shown: Shown,
}

impl Scheduler {
    /// For the files `scheduler/v1/` and `runtime/` of a configuration directory, an absolute path. Nothing
    /// is started or read yet. `poller` tells `token` when [`Scheduler::turn`] has something to do.
    ///
    /// What was read of the metadata is remembered below `storage`.
    pub fn new(config: &Path, storage: &Path, limits: Limits, poller: &Poller, token: u64) -> Scheduler {
        let command = Command::this(config, limits).remembering(storage);
        Scheduler::with_command(command, limits, poller, token)
    }

    fn with_command(command: Command, limits: Limits, poller: &Poller, token: u64) -> Scheduler {
        Scheduler {
            command,
            limits,
            poller: poller.clone(),
            token,
            leading: false,
            looked: false,
            watch: None,
            timing: Timing::default(),
            actions: Actions::default(),
            loading: None,
            loaded: None,
            run: None,
            awaits_first_run: false,
            shown: Shown::default(),
        }
    }

    /// From now on this machine schedules: reads the files and runs as soon as they are loaded.
    pub fn lead(&mut self, now: u64) {
        if !self.leading {
            self.leading = true;
            self.shown.failing = Some(now);
            if self.loading.is_none() {
                self.load(now);
            }
        }
    }

    /// This machine schedules no more: ends the process and forgets input and actions. From then on it only looks
    /// whether it could. Returns the numbers of the actions that were waiting.
    pub fn stop(&mut self) -> Vec<u64> {
        let waiting = self.actions.clear();
        let looked = self.looked && self.loading.is_none() && self.timing.read_at().is_none();
        let (watch, shown) = (self.watch.take(), std::mem::take(&mut self.shown));
        let poller = self.poller.clone();
        *self = Scheduler::with_command(self.command.clone(), self.limits, &poller, self.token);
        (self.looked, self.watch) = (looked, watch);
        (self.shown.counts, self.shown.errors) = (shown.counts, shown.errors);
        self.shown.errors.remove(&ErrorSubject::Scheduler);
        waiting
    }

    /// Takes an action of an operator and returns its number, which is `time` (ms since the epoch) or a
    /// little more. `None`: too many are waiting ([`actions::MAX_PENDING`]).
    pub fn register(&mut self, action: Value, now: u64, time: u64) -> Option<u64> {
        let id = self.actions.register(action, time)?;
        self.timing.hurry(now);
        Some(id)
    }

    /// A peer has stopped or begun to answer, or is new or forgotten.
    pub fn peers_changed(&mut self, now: u64) {
        if self.leading {
            self.timing.hurry(now);
        }
    }

    /// A machine has put its schedule in force, or has other errors.
    pub fn machine_progressed(&mut self, now: u64) {
        if self.leading {
            self.timing.run_soon(now);
        }
    }

    /// The code cannot be loaded, so that this machine can decide nothing.
    pub fn is_refused(&self) -> bool {
        self.loaded.is_none() && self.shown.errors.contains_key(&ErrorSubject::SchedulerLoad)
    }

    /// Whether the files have changed and the errors and the schedule do not reflect that yet.
    pub fn is_reloading(&self) -> bool {
        !self.looked || self.timing.has_unread_changes() || self.loading.is_some() || self.awaits_first_run
    }

    /// A run has begun and not ended: its result goes on from what was given to it.
    pub fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// The actions that wait, and those that were set aside.
    pub fn actions(&self) -> &Actions {
        &self.actions
    }

    /// What is wrong, for the status: `scheduler_load` (the code), `scheduler` (the last run), `runtime`
    /// (files of the metadata, a line each).
    pub fn errors(&self) -> impl Iterator<Item = (ErrorSubject, &str)> {
        self.shown
            .errors
            .iter()
            .map(|(name, text)| (*name, text.as_str()))
    }

    /// The state that the last run was given, JSON.
    pub fn input(&self) -> Option<&str> {
        self.shown.input.as_deref()
    }

    /// What the last run has printed, and its error.
    pub fn log(&self) -> &str {
        &self.shown.log
    }

    /// Runs so far.
    pub fn counts(&self) -> Counts {
        self.shown.counts
    }

    /// Since when this machine leads and has not made a schedule, ms as of `now`; `None` after a run that
    /// did. After some minutes another machine may be luckier.
    pub fn failing_since(&self) -> Option<u64> {
        self.shown.failing
    }

    /// When to call [`Scheduler::turn`] at the latest.
    pub fn deadline(&self) -> Option<u64> {
        let loading = self
            .loading
            .as_ref()
            .map(|(_, begun)| begun + longest(self.limits));
        let running = self.run.as_ref().map(|run| run.begun + longest(self.limits));
        let next = match (&self.loading, &self.run) {
            (None, None) => self.timing.run_at(),
            _ => None,
        };
        let reading = self.timing.read_at().filter(|_| self.loading.is_none());
        let first = (!self.looked).then_some(0);
        let all = [loading, running, next, reading, first].into_iter();
        all.flatten().min()
    }

    /// Does all that can be done now. `state` is called when a run begins. To be called again until it
    /// returns `None`.
    pub fn turn(&mut self, now: u64, state: &mut dyn FnMut() -> State) -> Option<Event> {
        if !self.looked {
            self.load(now);
        }
        // An error of the watch would only delay what has changed.
        if self
            .watch
            .as_mut()
            .is_some_and(|watch| watch.drain().unwrap_or(false))
        {
            self.timing.files_changed(now);
        }
        self.go_on_loading(now);
        let event = self.go_on_running(now);
        if event.is_some() {
            return event;
        }
        if self.loading.is_none() && self.timing.read_at().is_some_and(|at| at <= now) {
            self.load(now);
        }
        let idle = self.loading.is_none() && self.run.is_none();
        if idle && self.timing.run_at().is_some_and(|at| at <= now) {
            match self.loaded {
                Some(_) => self.begin(now, &state()),
                // It has crashed or could not be started.
                None => self.load(now),
            }
        }
        None
    }

    /// Starts a process that reads the files; the old one stays until that has succeeded.
    fn load(&mut self, now: u64) {
        self.looked = true;
        self.timing.reading();
        let watch = self.watch.take().map_or_else(|| self.watch(), Ok);
        let started = watch.and_then(|watch| {
            let process = Process::start(&self.command, watch.as_fd(), &self.poller, self.token);
            self.watch = Some(watch);
            process
        });
        match started {
            Ok(process) => self.loading = Some((process, now)),
            Err(e) => self.refused(
                now,
                format!(
                    "cannot start the scheduler process: {e}; verwalter will try again, but check the \
                 limits on processes, open files and memory"
                ),
            ),
        }
    }

    fn watch(&self) -> std::io::Result<Watch> {
        let watch = Watch::new()?;
        self.poller.add(&watch, self.token, Interest::Read)?;
        Ok(watch)
    }

    fn go_on_loading(&mut self, now: u64) {
        while let Some((process, begun)) = &mut self.loading {
            let begun = *begun;
            let said = process.next();
            let late = now >= begun + longest(self.limits);
            match said {
                Ok(Some(frame)) => self.loading_said(now, frame),
                Ok(None) if late => {
                    let limit = seconds(self.limits);
                    self.refused(
                        now,
                        format!(
                            "loading the scheduler and the runtime metadata timed out after {limit} \
                             s; check for an endless loop in the scheduler, or a file system that \
                             does not respond"
                        ),
                    );
                }
                Ok(None) => return,
                Err(why) => self.refused(now, why),
            }
        }
    }

    fn loading_said(&mut self, now: u64, frame: Frame) {
        match frame.kind {
            Kind::Problems => {
                if !frame.text.is_empty() {
                    self.timing.read_later(now);
                }
                self.shown.set(ErrorSubject::Runtime, Some(frame.text));
            }
            Kind::Runtime => self.shown.runtime = frame.text,
            // One more field of the state, after the last one.
            Kind::Unread => {
                let runtime = &mut self.shown.runtime;
                runtime.extend([",\"", worker::unread::FIELD, "\":", &frame.text]);
            }
            Kind::Refused => {
                self.loading = None;
                self.shown.set(ErrorSubject::SchedulerLoad, Some(frame.text));
                // The old code goes on with the new metadata; without any, only other files help.
                match self.loaded {
                    Some(_) => self.timing.hurry(now),
                    None => self.timing.begun(),
                }
            }
            Kind::Loaded => {
                let process = self.loading.take().map(|(process, _)| process);
                self.shown.set(ErrorSubject::SchedulerLoad, None);
                self.timing.forget_failures();
                // A machine that does not lead only checks that the code loads.
                if self.leading {
                    self.loaded = process;
                    // A run of the old code is begun again.
                    self.run = None;
                    self.awaits_first_run = true;
                    self.timing.hurry(now);
                } else {
                    self.timing.begun();
                    self.shown.runtime = String::new();
                }
            }
            Kind::Run | Kind::Preview | Kind::Result => self.refused(
                now,
                "unexpected message from the scheduler process; restart verwalter if it was \
                     upgraded, otherwise report this as a bug"
                    .into(),
            ),
        }
    }

    /// Loading has failed in a way that may be gone the next time.
    fn refused(&mut self, now: u64, why: String) {
        // The files are not to blame, so no change of them will come; and a follower has no run that would try again.
        self.timing.read_later(now);
        self.loading = None;
        self.shown.set(ErrorSubject::SchedulerLoad, Some(why));
        self.timing.failed(now);
    }

    fn begin(&mut self, now: u64, state: &State) {
        let Some(process) = &mut self.loaded else { return };
        let given = self.actions.next();
        let text = state.to_json(&given, &self.shown.runtime);
        self.timing.begun();
        self.shown.log.clear();
        let sent = process.send(Kind::Run, &text);
        self.shown.input = Some(text);
        self.run = Some(Run {
            given,
            timestamp: state.now,
            origin: state.current_id,
            begun: now,
        });
        if let Err(e) = sent {
            self.failed(now, &e.to_string());
        }
    }

    fn go_on_running(&mut self, now: u64) -> Option<Event> {
        let process = self.loaded.as_mut()?;
        let said = process.next();
        let begun = self.run.as_ref().map(|run| run.begun);
        let why = match said {
            Ok(Some(frame)) => return self.report(now, &frame),
            Ok(None) if begun.is_some_and(|begun| now >= begun + longest(self.limits)) => {
                let limit = seconds(self.limits);
                format!(
                    "the scheduler timed out after {limit} s and was killed; check it for an infinite loop"
                )
            }
            Ok(None) => return None,
            Err(why) => why,
        };
        self.loaded = None;
        let event = self.failed(now, &why);
        self.load(now);
        event
    }

    fn report(&mut self, now: u64, frame: &Frame) -> Option<Event> {
        let report: Report = match serde_json::from_str(&frame.text) {
            Ok(report) => report,
            Err(e) => {
                return self.failed(
                    now,
                    &format!(
                        "invalid response from the scheduler process: {e}; restart verwalter if it was \
                 upgraded, otherwise report this as a bug"
                    ),
                )
            }
        };
        self.shown.log = report.log;
        let Some(data) = report.schedule else {
            return self.failed(now, &report.error.unwrap_or_default());
        };
        let run = self.run.take()?;
        self.awaits_first_run = false;
        self.shown.counts.succeeded += 1;
        self.shown.failing = None;
        self.shown.counts.time = now.saturating_sub(run.begun);
        self.shown.set(ErrorSubject::Scheduler, None);
        let schedule = Schedule::new(data, run.timestamp, run.origin);
        let hash = &schedule.stamp().hash;
        let changed = *hash != self.shown.hash;
        self.shown.hash.clone_from(hash);
        let again = self.actions.succeeded(&run.given);
        self.timing.succeeded(now, changed);
        if again {
            self.timing.hurry(now);
        }
        let mut said = report.answers;
        let answers = run.given.into_keys().map(|id| (id, said.remove(&id.to_string())));
        Some(Event::Scheduled {
            answers: answers.collect(),
            schedule: Rc::new(schedule),
        })
    }

    fn failed(&mut self, now: u64, why: &str) -> Option<Event> {
        let run = self.run.take()?;
        self.awaits_first_run = false;
        self.shown.counts.failed += 1;
        self.shown.failing.get_or_insert(now);
        self.shown.counts.time = now.saturating_sub(run.begun);
        self.shown.set(ErrorSubject::Scheduler, Some(why.to_string()));
        self.shown.log.push_str(why);
        self.shown.log.push('\n');
        let (aside, again) = self.actions.failed(&run.given, why);
        self.timing.failed(now);
        if again {
            self.timing.hurry(now);
        }
        aside.map(Event::SetAside)
    }
}

#[cfg(test)]
mod tests;
