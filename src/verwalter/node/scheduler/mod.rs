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
//! `None`. `poll` never blocks, regardless of what woke the loop.
//!
//! ```no_run
//! # use std::path::Path;
//! # use sys::time::MonotonicTime;
//! # use verwalter_node::scheduler::{SchedulerEvent, SchedulerClusterSnapshot, SchedulerResourceLimits, SchedulerRunner};
//! # fn input() -> SchedulerClusterSnapshot { todo!() }
//! # fn wait<P>(_: &P, _: Option<MonotonicTime>) -> MonotonicTime { todo!() }
//! # fn run() {
//! # let poller = todo!();
//! let (config, storage) = (Path::new("/etc/verwalter"), Path::new("/var/lib/verwalter"));
//! let mut scheduler = SchedulerRunner::new(config, storage, SchedulerResourceLimits::default(), &poller, 3);
//! let mut now = MonotonicTime::now();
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

mod actions;
mod frame;
mod input;
mod one_shot;
mod preview;
mod process;
pub(crate) mod query;
pub mod runtime;
pub mod standalone;
mod status;
mod timing;
pub mod worker;

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use cluster::MachineId;
use serde_json::Value;
use sys::inotify::InotifyWatcher;
use sys::poller::{EpollInterest, EpollPoller};
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::application::status::{
    has_application_state, has_change_in_progress, next_command_time,
};
use verwalter_model::error_subject::FailingDaemonComponent;
use verwalter_model::schedule::{ClusterSchedule, ScheduleIdentityStamp};

use self::actions::{RejectedOperatorAction, SchedulerActionQueue};
use self::frame::{SchedulerWorkerMessage, SchedulerWorkerMessageKind};
use self::process::{SchedulerWorkerCommand, SchedulerWorkerProcess};
use self::status::SchedulerDiagnostics;
use self::timing::SchedulerTimers;
use self::worker::SchedulerRunReport;

pub use self::input::{SchedulerClusterSnapshot, SchedulerSnapshotPeer};
pub use self::one_shot::OneShotSchedulerWorker;
pub use self::worker::SchedulerResourceLimits;

/// Grace period before an unresponsive worker process is killed. The wall-clock timeout is this period plus
/// the CPU time limit multiplied by `BUSY_NODE_SLOWDOWN`. Normally the interpreter reaches its CPU time limit
/// first and reports the current source line.
const KILL_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The assumed ratio of wall-clock time to CPU time on a busy node.
const BUSY_NODE_SLOWDOWN: u32 = 3;

/// Returns the wall-clock timeout for loading the scheduler or for one run.
fn timeout(limits: SchedulerResourceLimits) -> Duration {
    limits.time * BUSY_NODE_SLOWDOWN + KILL_GRACE_PERIOD
}

/// An event that the scheduler runner reports to the daemon.
#[derive(Debug, Clone, PartialEq)]
pub enum SchedulerEvent {
    /// A scheduler run succeeded.
    Scheduled {
        /// The new schedule, with the timestamp of its input. It often has the same hash as the previous
        /// schedule.
        schedule: Rc<ClusterSchedule>,
        /// The scheduler's response to each completed action, by action ID.
        responses: BTreeMap<u64, Option<Value>>,
    },
    /// An operator action made the scheduler fail twice and will not be retried.
    ActionRejected(RejectedOperatorAction),
}

/// Statistics of scheduler runs since the daemon started, for the status report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SchedulerRunStats {
    /// The number of runs that produced a schedule.
    pub succeeded: u64,
    /// The number of runs that failed.
    pub failed: u64,
    /// The duration of the last run.
    pub last_duration: Duration,
}

/// A scheduler run that is in progress.
#[derive(Debug)]
struct ActiveSchedulerRun {
    submitted_actions: BTreeMap<u64, Value>,
    timestamp: UnixTime,
    origin: MachineId,
    started_at: MonotonicTime,
}

/// Loads the operator's scheduler in a worker process and runs it while this node is the leader.
#[derive(Debug)]
pub struct SchedulerRunner {
    command: SchedulerWorkerCommand,
    limits: SchedulerResourceLimits,
    poller: EpollPoller,
    token: u64,
    is_leader: bool,
    /// True if a scheduler worker process has started or finished loading the current version of the
    /// scheduler's files.
    load_started: bool,
    watch: Option<InotifyWatcher>,
    timing: SchedulerTimers,
    actions: SchedulerActionQueue,
    /// The worker that is loading the files, and its start time.
    loading: Option<(SchedulerWorkerProcess, MonotonicTime)>,
    /// The worker process that has loaded the scheduler's files. It is either idle or running the scheduler.
    loaded: Option<SchedulerWorkerProcess>,
    run: Option<ActiveSchedulerRun>,
    /// True if this node is the leader and has loaded scheduler code that has not completed a run yet.
    awaits_first_run: bool,
    status: SchedulerDiagnostics,
}

impl SchedulerRunner {
    /// Creates a runner for the scheduler code in `scheduler/v1/` and the application metadata in `runtime/`.
    /// Both directories are in `config`, which must be an absolute path. Nothing is started or read yet.
    ///
    /// `poller` reports `token` when `poll` has work to do. The application metadata is cached in `storage`.
    pub fn new(
        config: &Path,
        storage: &Path,
        limits: SchedulerResourceLimits,
        poller: &EpollPoller,
        token: u64,
    ) -> SchedulerRunner {
        let command = SchedulerWorkerCommand::current_exe(config, limits).with_metadata_cache(storage);
        SchedulerRunner::with_command(command, limits, poller, token)
    }

    fn with_command(
        command: SchedulerWorkerCommand,
        limits: SchedulerResourceLimits,
        poller: &EpollPoller,
        token: u64,
    ) -> SchedulerRunner {
        SchedulerRunner {
            command,
            limits,
            poller: poller.clone(),
            token,
            is_leader: false,
            load_started: false,
            watch: None,
            timing: SchedulerTimers::default(),
            actions: SchedulerActionQueue::default(),
            loading: None,
            loaded: None,
            run: None,
            awaits_first_run: false,
            status: SchedulerDiagnostics::default(),
        }
    }

    /// Sets whether the built-in scheduler replaces a missing `main.lua`. A change reloads the scheduler.
    pub fn allow_builtin(&mut self, is_allowed: bool, now: MonotonicTime) {
        if self.command.allow_builtin(is_allowed) && self.load_started {
            self.timing.files_changed(now);
        }
    }

    /// Starts scheduling on this node. Loads the files and runs the scheduler as soon as they are loaded.
    pub fn become_leader(&mut self, now: MonotonicTime) {
        if !self.is_leader {
            self.is_leader = true;
            self.status.failing_since = Some(now);
            if self.loading.is_none() {
                self.load(now);
            }
        }
    }

    /// Stops scheduling on this node. Kills the worker process, and discards the last input and all actions.
    /// Afterwards, the runner no longer runs the scheduler, and only checks that its files can be loaded.
    ///
    /// Returns the IDs of the actions that were pending.
    pub fn step_down(&mut self) -> Vec<u64> {
        let pending_ids = self.actions.clear();
        let load_started = self.load_started && self.loading.is_none() && self.timing.reload_at().is_none();
        let (watch, status) = (self.watch.take(), std::mem::take(&mut self.status));
        let poller = self.poller.clone();
        *self = SchedulerRunner::with_command(self.command.clone(), self.limits, &poller, self.token);
        (self.load_started, self.watch) = (load_started, watch);
        (self.status.stats, self.status.errors) = (status.stats, status.errors);
        self.status.errors.remove(&FailingDaemonComponent::Scheduler);
        pending_ids
    }

    /// Queues an operator action and returns its ID, which is `time` in milliseconds or slightly greater.
    /// Returns `None` if [`actions::MAX_PENDING`] actions are already queued.
    pub fn submit_action(&mut self, action: Value, now: MonotonicTime, time: UnixTime) -> Option<u64> {
        let id = self.actions.register(action, time)?;
        self.timing.request_run(now);
        Some(id)
    }

    /// Requests a run because a peer went up or down, or was added or removed.
    pub fn peers_changed(&mut self, now: MonotonicTime) {
        if self.is_leader {
            self.timing.request_run(now);
        }
    }

    /// Requests a run because a node applied its schedule or its errors changed.
    pub fn node_progressed(&mut self, now: MonotonicTime) {
        if self.is_leader {
            self.timing.request_batched_run(now);
        }
    }

    /// Returns true if no scheduler code could be loaded, so that this node cannot schedule.
    pub fn has_load_failed(&self) -> bool {
        self.loaded.is_none()
            && self
                .status
                .errors
                .contains_key(&FailingDaemonComponent::SchedulerLoad)
    }

    /// Returns true if the scheduler's files have changed but have not taken effect yet. The reported errors
    /// and the schedule are then still based on the old files.
    pub fn is_reloading(&self) -> bool {
        !self.load_started
            || self.timing.has_unread_changes()
            || self.loading.is_some()
            || self.awaits_first_run
    }

    /// Returns true while a scheduler run is in progress. That run does not see input that has changed since
    /// it started.
    pub fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// Returns the queue of pending and rejected actions.
    pub fn actions(&self) -> &SchedulerActionQueue {
        &self.actions
    }

    /// Returns the scheduler's current errors by subject, for the status report:
    ///
    /// * `scheduler_load` if the scheduler script or module cannot be loaded.
    /// * `scheduler` if the last run failed.
    /// * `runtime` if metadata files cannot be read, with one line per file.
    pub fn errors(&self) -> impl Iterator<Item = (FailingDaemonComponent, &str)> {
        self.status
            .errors
            .iter()
            .map(|(name, text)| (*name, text.as_str()))
    }

    /// Returns the JSON input of the last run.
    pub fn input(&self) -> Option<&str> {
        self.status.input.as_deref()
    }

    /// Returns the log output of the last scheduler run. If the run failed, its error is appended.
    pub fn log(&self) -> &str {
        &self.status.log
    }

    /// Returns statistics of the runs so far.
    pub fn stats(&self) -> SchedulerRunStats {
        self.status.stats
    }

    /// Returns the time since which this leader has been failing to produce a schedule. Returns `None` if the
    /// last run succeeded.
    ///
    /// If the failure lasts a few minutes, this node should resign, because the scheduler may work on another
    /// node.
    pub fn failing_since(&self) -> Option<MonotonicTime> {
        self.status.failing_since
    }

    /// Returns the latest time at which `poll` must be called.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        let loading = self
            .loading
            .as_ref()
            .map(|(_, started_at)| *started_at + timeout(self.limits));
        let running = self.run.as_ref().map(|run| run.started_at + timeout(self.limits));
        let next = match (&self.loading, &self.run) {
            (None, None) => self.timing.run_at(),
            _ => None,
        };
        let reading = self.timing.reload_at().filter(|_| self.loading.is_none());
        let initial_load = (!self.load_started).then_some(MonotonicTime::ZERO);
        let deadlines = [loading, running, next, reading, initial_load].into_iter();
        deadlines.flatten().min()
    }

    /// Performs all pending work without blocking. `state` is called to build the input when a run starts.
    /// Call this repeatedly until it returns `None`.
    pub fn poll(
        &mut self,
        now: MonotonicTime,
        state: &mut dyn FnMut() -> SchedulerClusterSnapshot,
    ) -> Option<SchedulerEvent> {
        if !self.load_started {
            self.load(now);
        }
        // Ignore an inotify error, because it only delays the reload of the scheduler's files.
        if self
            .watch
            .as_mut()
            .is_some_and(|watch| watch.drain().unwrap_or(false))
        {
            self.timing.files_changed(now);
        }
        self.poll_loading(now);
        let event = self.poll_run(now);
        if event.is_some() {
            return event;
        }
        if self.loading.is_none() && self.timing.reload_at().is_some_and(|at| at <= now) {
            self.load(now);
        }
        let idle = self.loading.is_none() && self.run.is_none();
        if idle && self.timing.run_at().is_some_and(|at| at <= now) {
            match self.loaded {
                Some(_) => self.start_run(now, &state()),
                // The worker crashed or could not be started.
                None => self.load(now),
            }
        }
        None
    }

    /// Starts a new worker process that loads the scheduler's files. The previous worker process stays in use
    /// until loading succeeds.
    fn load(&mut self, now: MonotonicTime) {
        self.load_started = true;
        self.timing.reload_started();
        let watch = self.watch.take().map_or_else(|| self.create_watch(), Ok);
        let started = watch.and_then(|watch| {
            let process =
                SchedulerWorkerProcess::start(&self.command, watch.as_fd(), &self.poller, self.token);
            self.watch = Some(watch);
            process
        });
        match started {
            Ok(process) => self.loading = Some((process, now)),
            Err(e) => self.handle_load_failure(
                now,
                format!(
                    "cannot start the scheduler process: {e}; verwalter will try again, but check the \
                 limits on processes, open files and memory"
                ),
            ),
        }
    }

    fn create_watch(&self) -> std::io::Result<InotifyWatcher> {
        let watch = InotifyWatcher::new()?;
        self.poller.add(&watch, self.token, EpollInterest::Read)?;
        Ok(watch)
    }

    fn poll_loading(&mut self, now: MonotonicTime) {
        while let Some((process, started_at)) = &mut self.loading {
            let started_at = *started_at;
            let message = process.next_message();
            let timed_out = now >= started_at + timeout(self.limits);
            match message {
                Ok(Some(frame)) => self.handle_load_message(now, frame),
                Ok(None) if timed_out => {
                    let limit = timeout(self.limits).as_secs_f64();
                    self.handle_load_failure(
                        now,
                        format!(
                            "loading the scheduler and the runtime metadata timed out after {limit} \
                             s; check for an endless loop in the scheduler, or a file system that \
                             does not respond"
                        ),
                    );
                }
                Ok(None) => return,
                Err(error) => self.handle_load_failure(now, error),
            }
        }
    }

    fn handle_load_message(&mut self, now: MonotonicTime, frame: SchedulerWorkerMessage) {
        match frame.kind {
            SchedulerWorkerMessageKind::Problems => {
                if !frame.text.is_empty() {
                    self.timing.schedule_reload_retry(now);
                }
                self.status
                    .set_error(FailingDaemonComponent::Runtime, Some(frame.text));
            }
            SchedulerWorkerMessageKind::Runtime => self.status.runtime = frame.text,
            // The list of unreadable metadata files becomes an extra field of the scheduler input. Append it
            // to the JSON text of the runtime metadata.
            SchedulerWorkerMessageKind::Unread => {
                let runtime = &mut self.status.runtime;
                runtime.extend([",\"", worker::unread::UNREAD_FIELD, "\":", &frame.text]);
            }
            SchedulerWorkerMessageKind::Failed => {
                self.loading = None;
                self.status
                    .set_error(FailingDaemonComponent::SchedulerLoad, Some(frame.text));
                // The new scheduler code cannot be loaded. If the old code is still loaded, run it with the
                // newly read application metadata. Otherwise, wait for the files to change.
                match self.loaded {
                    Some(_) => self.timing.request_run(now),
                    None => self.timing.clear_run_request(),
                }
            }
            SchedulerWorkerMessageKind::Loaded => {
                let process = self.loading.take().map(|(process, _)| process);
                self.status.set_error(FailingDaemonComponent::SchedulerLoad, None);
                self.timing.reset_backoff();
                // Keep the worker process only on the leader. A follower only checks that the scheduler code
                // can be loaded.
                if self.is_leader {
                    self.loaded = process;
                    // Abandon any run of the old scheduler code, and start a new run with the code that was
                    // just loaded.
                    self.run = None;
                    self.awaits_first_run = true;
                    self.timing.request_run(now);
                } else {
                    self.timing.clear_run_request();
                    self.status.runtime = String::new();
                }
            }
            SchedulerWorkerMessageKind::Run
            | SchedulerWorkerMessageKind::Preview
            | SchedulerWorkerMessageKind::Result => self.handle_load_failure(
                now,
                "unexpected message from the scheduler process; restart verwalter if it was \
                     upgraded, otherwise report this as a bug"
                    .into(),
            ),
        }
    }

    /// Handles a failure to load the scheduler that may be transient, because the scheduler's files did not
    /// cause it.
    fn handle_load_failure(&mut self, now: MonotonicTime, error: String) {
        // Schedule another attempt to load the scheduler, because nothing else would trigger one. The
        // scheduler's files did not cause the failure, so no file change can be expected. On a follower,
        // there are also no scheduler runs that would trigger a reload.
        self.timing.schedule_reload_retry(now);
        self.loading = None;
        self.status
            .set_error(FailingDaemonComponent::SchedulerLoad, Some(error));
        self.timing.record_failure(now);
    }

    fn start_run(&mut self, now: MonotonicTime, state: &SchedulerClusterSnapshot) {
        let Some(process) = &mut self.loaded else { return };
        let submitted_actions = self.actions.next_batch();
        let text = state.to_json(&submitted_actions, &self.status.runtime);
        self.timing.clear_run_request();
        self.status.log.clear();
        let sent = process.send(SchedulerWorkerMessageKind::Run, &text);
        self.status.input = Some(text);
        self.run = Some(ActiveSchedulerRun {
            submitted_actions,
            timestamp: state.now,
            origin: state.current_id,
            started_at: now,
        });
        if let Err(e) = sent {
            self.handle_run_failure(now, &e.to_string());
        }
    }

    fn poll_run(&mut self, now: MonotonicTime) -> Option<SchedulerEvent> {
        let process = self.loaded.as_mut()?;
        let message = process.next_message();
        let started_at = self.run.as_ref().map(|run| run.started_at);
        let error = match message {
            Ok(Some(frame)) => return self.handle_run_result(now, &frame),
            Ok(None) if started_at.is_some_and(|started_at| now >= started_at + timeout(self.limits)) => {
                let limit = timeout(self.limits).as_secs_f64();
                format!(
                    "the scheduler timed out after {limit} s and was killed; check it for an infinite loop"
                )
            }
            Ok(None) => return None,
            Err(error) => error,
        };
        self.loaded = None;
        let event = self.handle_run_failure(now, &error);
        self.load(now);
        event
    }

    fn handle_run_result(
        &mut self,
        now: MonotonicTime,
        frame: &SchedulerWorkerMessage,
    ) -> Option<SchedulerEvent> {
        const START: &str = r#"{"schedule":"#;
        // Many runs repeat the previous schedule, which need not be parsed and hashed again.
        let repeated = self.status.schedule.clone().and_then(|previous| {
            let rest = frame.text.strip_prefix(START)?.strip_prefix(previous.text())?;
            Some((format!("{START}{{}}{rest}"), previous))
        });
        let text = repeated.as_ref().map_or(&frame.text, |(text, _)| text);
        let report: SchedulerRunReport = match serde_json::from_str(text) {
            Ok(report) => report,
            Err(e) => {
                return self.handle_run_failure(
                    now,
                    &format!(
                        "invalid response from the scheduler process: {e}; restart verwalter if it was \
                 upgraded, otherwise report this as a bug"
                    ),
                );
            }
        };
        self.status.log = report.log;
        let Some(data) = report.schedule else {
            return self.handle_run_failure(now, &report.error.unwrap_or_default());
        };
        let run = self.run.take()?;
        self.awaits_first_run = false;
        self.status.stats.succeeded += 1;
        self.status.failing_since = None;
        self.status.stats.last_duration = now.duration_since(run.started_at);
        self.status.set_error(FailingDaemonComponent::Scheduler, None);
        let changed = repeated.is_none();
        let schedule = match repeated {
            Some((_, previous)) => previous.restamped(ScheduleIdentityStamp {
                timestamp: run.timestamp,
                ..previous.stamp().clone()
            }),
            None => Rc::new(ClusterSchedule::new(data, run.timestamp, run.origin)),
        };
        self.status.schedule = Some(Rc::clone(&schedule));
        let run_again = self.actions.record_success(&run.submitted_actions);
        let has_newer_input = self.timing.run_at().is_some();
        self.timing.record_success(now, changed);
        if has_change_in_progress(schedule.data()) {
            self.timing.follow_release(self.status.stats.last_duration);
        }
        if has_newer_input {
            self.timing.request_batched_run(now);
        }
        if has_application_state(schedule.data()) {
            let next_command = next_command_time(schedule.data()).map(|at| at.duration_since(run.timestamp));
            self.timing.follow_closely(now, next_command);
        }
        if run_again {
            self.timing.request_run(now);
        }
        let mut responses_by_id = report.answers;
        let responses = run
            .submitted_actions
            .into_keys()
            .map(|id| (id, responses_by_id.remove(&id.to_string())));
        Some(SchedulerEvent::Scheduled {
            responses: responses.collect(),
            schedule,
        })
    }

    fn handle_run_failure(&mut self, now: MonotonicTime, error: &str) -> Option<SchedulerEvent> {
        let run = self.run.take()?;
        self.awaits_first_run = false;
        self.status.stats.failed += 1;
        self.status.failing_since.get_or_insert(now);
        self.status.stats.last_duration = now.duration_since(run.started_at);
        self.status
            .set_error(FailingDaemonComponent::Scheduler, Some(error.to_string()));
        self.status.log.push_str(error);
        self.status.log.push('\n');
        let (rejected, run_again) = self.actions.record_failure(&run.submitted_actions, error);
        self.timing.record_failure(now);
        if run_again {
            self.timing.request_run(now);
        }
        rejected.map(SchedulerEvent::ActionRejected)
    }
}

#[cfg(test)]
mod tests;
