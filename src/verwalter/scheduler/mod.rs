//! Runs the operator's scheduler: a Lua or WebAssembly function that computes a schedule from the state of
//! the cluster.
//!
//! The scheduler runs in a separate process ([`worker`]) with time and memory limits, so it cannot harm the
//! daemon. The worker reads the scheduler's files, lives until they change, and sleeps between runs. The
//! daemon only exchanges messages with it through pipes. The `timing` module decides when to run, and
//! [`actions`] decides which operator actions a run receives.
//!
//! # Usage in the daemon
//!
//! The daemon keeps one `SchedulerRunner` for its whole lifetime. Until `become_leader` is called, the runner
//! only checks that the files load, and keeps no worker process. The runner registers its file descriptors
//! with the event loop's poller.
//!
//! In each iteration of the event loop, wait at most until `deadline`, then call `poll` until it returns
//! `None`. `poll` never blocks, regardless of what woke the loop. All `now` arguments are milliseconds on the
//! same monotonic clock. The scheduler input carries its own wall-clock time.
//!
//! ```no_run
//! # use std::path::Path;
//! # use orchestration::verwalter::scheduler::{SchedulerEvent, SchedulerInput, SchedulerLimits, SchedulerRunner};
//! # fn input() -> SchedulerInput { todo!() }
//! # fn wait<P>(_: &P, _: Option<u64>) -> u64 { 0 }
//! # fn run() {
//! # let poller = todo!();
//! let (config, storage) = (Path::new("/etc/verwalter"), Path::new("/var/lib/verwalter"));
//! let mut scheduler = SchedulerRunner::new(config, storage, SchedulerLimits::default(), &poller, 3);
//! let mut now = 0;
//! // Call this after winning the election and collecting the parent schedules.
//! scheduler.become_leader(now);
//! loop {
//!     now = wait(&poller, scheduler.deadline());
//!     while let Some(event) = scheduler.poll(now, &mut || input()) {
//!         match event {
//!             // `schedule` is the only parent of the next input. `responses` go to the senders of actions.
//!             SchedulerEvent::Scheduled { schedule, responses } => println!("{:?} {responses:?}", schedule.stamp()),
//!             SchedulerEvent::ActionRejected(action) => println!("{}: {}", action.id, action.error),
//!         }
//!     }
//! }
//! # }
//! ```
//!
//! The daemon calls `peers_changed` when a peer goes up or down, `submit_action` for each operator action,
//! and `step_down` when it loses leadership. The daemon must not reap arbitrary child processes, because this
//! module waits for the worker by its PID.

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

/// Extra time before the worker process is killed, in addition to `BUSY_NODE_SLOWDOWN` times its time limit.
/// Normally the interpreter reaches its CPU time limit first and reports the current source line.
const GRACE: u64 = 1_000;
/// The assumed ratio of wall-clock time to CPU time on a busy node.
const PATIENCE: u64 = 3;

/// Returns the wall-clock timeout for loading the scheduler or for one run.
fn longest(limits: Limits) -> u64 {
    PATIENCE * limits.time.as_millis() as u64 + GRACE
}

/// Returns the wall-clock timeout in seconds, for error messages.
fn seconds(limits: Limits) -> f64 {
    longest(limits) as f64 / 1000.0
}

/// An event that the scheduler runner reports to the daemon.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A scheduler run succeeded.
    Scheduled {
        /// The new schedule, with the timestamp of its input. It often has the same hash as the previous
        /// schedule.
        schedule: Rc<Schedule>,
        /// The scheduler's response to each completed action, by action ID.
        answers: BTreeMap<u64, Option<Value>>,
    },
    /// An action made the scheduler fail twice and will not be retried.
    SetAside(Aside),
}

/// Statistics of scheduler runs since the daemon started, for the status report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of runs that produced a schedule.
    pub succeeded: u64,
    /// The number of runs that failed.
    pub failed: u64,
    /// The duration of the last run.
    pub time: u64,
}

/// A scheduler run that is in progress.
#[derive(Debug)]
struct Run {
    given: BTreeMap<u64, Value>,
    timestamp: u64,
    origin: MachineId,
    begun: u64,
}

/// Loads the operator's scheduler in a worker process and runs it while this node is the leader.
#[derive(Debug)]
pub struct Scheduler {
    command: Command,
    limits: Limits,
    poller: Poller,
    token: u64,
    leading: bool,
    /// True if the current files have been loaded or are being loaded.
    looked: bool,
    watch: Option<Watch>,
    timing: Timing,
    actions: Actions,
    /// The worker that is loading the files, and its start time.
    loading: Option<(Process, u64)>,
    /// The worker that has loaded the files. It is either idle or executing a run.
    loaded: Option<Process>,
    run: Option<Run>,
    /// True if the leader has loaded code that has not finished a run yet.
    awaits_first_run: bool,
    shown: Shown,
}

impl Scheduler {
    /// Creates a runner for `scheduler/v1/` and `runtime/` in `config`, which must be an absolute path.
    /// Nothing is started or read yet.
    ///
    /// `poller` reports `token` when `poll` has work to do. The runtime metadata is cached in `storage`.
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

    /// Starts scheduling on this node. Loads the files and runs the scheduler as soon as they are loaded.
    pub fn lead(&mut self, now: u64) {
        if !self.leading {
            self.leading = true;
            self.shown.failing = Some(now);
            if self.loading.is_none() {
                self.load(now);
            }
        }
    }

    /// Stops scheduling on this node. Kills the worker and discards the input and all actions. Afterwards,
    /// the runner only checks that the files load.
    ///
    /// Returns the IDs of the actions that were pending.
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

    /// Queues an operator action and returns its ID, which is `time` (milliseconds since the Unix epoch) or
    /// slightly greater. Returns `None` if [`actions::MAX_PENDING`] actions are already queued.
    pub fn register(&mut self, action: Value, now: u64, time: u64) -> Option<u64> {
        let id = self.actions.register(action, time)?;
        self.timing.hurry(now);
        Some(id)
    }

    /// Requests a run because a peer went up or down, or was added or removed.
    pub fn peers_changed(&mut self, now: u64) {
        if self.leading {
            self.timing.hurry(now);
        }
    }

    /// Requests a run because a node applied its schedule or its errors changed.
    pub fn machine_progressed(&mut self, now: u64) {
        if self.leading {
            self.timing.run_soon(now);
        }
    }

    /// Returns true if no scheduler code could be loaded, so that this node cannot schedule.
    pub fn is_refused(&self) -> bool {
        self.loaded.is_none() && self.shown.errors.contains_key(&ErrorSubject::SchedulerLoad)
    }

    /// Returns true if the files have changed and the errors and the schedule do not reflect the change yet.
    pub fn is_reloading(&self) -> bool {
        !self.looked || self.timing.has_unread_changes() || self.loading.is_some() || self.awaits_first_run
    }

    /// Returns true while a run is in progress. The result of that run is based on the input from its start.
    pub fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// Returns the queue of pending and rejected actions.
    pub fn actions(&self) -> &Actions {
        &self.actions
    }

    /// Returns the errors for the status report: `scheduler_load` for the code, `scheduler` for the last run,
    /// and `runtime` with one line per metadata file.
    pub fn errors(&self) -> impl Iterator<Item = (ErrorSubject, &str)> {
        self.shown
            .errors
            .iter()
            .map(|(name, text)| (*name, text.as_str()))
    }

    /// Returns the JSON input of the last run.
    pub fn input(&self) -> Option<&str> {
        self.shown.input.as_deref()
    }

    /// Returns the output of the last run, followed by its error if it failed.
    pub fn log(&self) -> &str {
        &self.shown.log
    }

    /// Returns statistics of the runs so far.
    pub fn counts(&self) -> Counts {
        self.shown.counts
    }

    /// Returns the monotonic time in milliseconds since which this leader has not produced a schedule, or
    /// `None` after a successful run. After a few minutes of failure, another node may have more success as
    /// the leader.
    pub fn failing_since(&self) -> Option<u64> {
        self.shown.failing
    }

    /// Returns the latest time at which `poll` must be called.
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

    /// Performs all pending work without blocking. `state` is called to build the input when a run starts.
    /// Call this repeatedly until it returns `None`.
    pub fn turn(&mut self, now: u64, state: &mut dyn FnMut() -> State) -> Option<Event> {
        if !self.looked {
            self.load(now);
        }
        // An inotify error is ignored, because it only delays the reload.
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
                // The worker crashed or could not be started.
                None => self.load(now),
            }
        }
        None
    }

    /// Starts a worker that loads the files. The previous worker stays in use until loading succeeds.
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
            // Append an extra field to the scheduler input, directly after the runtime metadata.
            Kind::Unread => {
                let runtime = &mut self.shown.runtime;
                runtime.extend([",\"", worker::unread::FIELD, "\":", &frame.text]);
            }
            Kind::Refused => {
                self.loading = None;
                self.shown.set(ErrorSubject::SchedulerLoad, Some(frame.text));
                // If the old code is still loaded, run it with the new metadata. Otherwise, wait for the
                // files to change.
                match self.loaded {
                    Some(_) => self.timing.hurry(now),
                    None => self.timing.begun(),
                }
            }
            Kind::Loaded => {
                let process = self.loading.take().map(|(process, _)| process);
                self.shown.set(ErrorSubject::SchedulerLoad, None);
                self.timing.forget_failures();
                // A follower only checks that the code loads.
                if self.leading {
                    self.loaded = process;
                    // Abandon any run of the old code and start a new run.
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

    /// Handles a load failure that may be transient.
    fn refused(&mut self, now: u64, why: String) {
        // Schedule a retry. The files did not cause the failure, so they will not change, and a follower has
        // no runs that would trigger a reload.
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
