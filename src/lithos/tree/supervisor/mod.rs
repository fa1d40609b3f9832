//! The supervisor's event loop. It waits for signals, `lithos_knot` messages, process exits and timers,
//! passes them to the lifecycle state machine, and executes the resulting actions.
//!
//! Only a completed shutdown may terminate the process.

mod start;

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use log::Level;

use self::start::AFTER_FAULT;
pub use self::start::{check, start};
use super::configuration::read::Configuration;
use super::configuration::report::{self, Report};
use super::configuration::{last_good, Read, Reader, Source};
use super::containers::{Containers, Sign};
use super::lifecycle::{Action, Event, Lifecycle};
use super::metrics::Publisher;
use super::options::{self, Loaded};
use super::output_logs::OutputLogs;
use super::takeover::handover::{State, STATE_FD};
use crate::daemon::handover::{self, pass};
use crate::daemon::journal::Journal;
use crate::daemon::pid_file::PidFile;
use crate::lithos::log::lines::Form;
use crate::lithos::log::renewal;
use crate::lithos::{history, init};
use crate::sys::poll::{self, Signals};
use crate::sys::process::{self, WaitOptions};
use crate::sys::{crash, memory, monotonic};

/// The state of the `lithos_tree` event loop.
#[derive(Debug)]
pub struct Supervisor {
    /// The state machine that decides which containers to start and stop.
    lifecycle: Lifecycle,
    /// The container manager that executes the state machine's actions.
    containers: Containers,
    /// The background loader for the configuration.
    reader: Reader,
    /// The rotation and reopening of log files.
    logs: OutputLogs,
    /// The writer of the metrics files.
    publisher: Publisher,
    loaded: Loaded,
    /// The path from which this executable was started.
    program: PathBuf,
    /// The locked PID file, which prevents a second supervisor from starting.
    pid_file: PidFile,
    /// The supervisor's own log.
    journal: Journal,
    /// The source of incoming signals.
    signals: Signals,
    /// Whether free memory should be released once the containers started by the last reload are ready.
    settling: bool,
    /// Whether the shutdown is complete.
    finished: bool,
    /// The most recent signal that requested the shutdown.
    asked: i32,
    /// Whether exited children may still be waiting to be reaped.
    more_ended: bool,
}

/// The maximum number of children reaped per loop iteration. Crashing services can exit faster than they are
/// reaped, and signals must still be handled.
const AT_ONCE: usize = 64;

/// The event source that woke up the supervisor's loop.
enum Ready {
    Container(String, Sign),
    Signal,
    Reader,
}

impl Supervisor {
    /// Runs the event loop until the shutdown is complete. Returns the signal that requested the shutdown.
    pub fn run(&mut self) -> i32 {
        while !self.finished {
            self.settle();
            let happened = self.wait();
            self.lifecycle.figures.turns += 1;
            for ready in happened {
                match ready {
                    Ready::Signal => self.take_signals(),
                    Ready::Container(name, Sign::Said) => self.hear(&name),
                    Ready::Container(name, Sign::Gone) => {
                        let events = self.containers.gone(&name, None, &self.journal);
                        self.tell(&name, events);
                    }
                    Ready::Reader => {
                        let read = self.reader.hear(&source(&self.loaded, &self.lifecycle));
                        self.apply(read);
                    }
                }
            }
            self.look();
        }
        self.asked
    }

    /// Runs the timer-driven tasks and publishes the metrics. Called after every loop iteration.
    fn look(&mut self) {
        let now = monotonic::millis();
        if self.reader.deadline().is_some_and(|until| until <= now) {
            let read = self.reader.skip(&source(&self.loaded, &self.lifecycle));
            self.apply(read);
        }
        for (name, event) in self.containers.awaited(now, &self.journal) {
            self.tell(&name, vec![event]);
        }
        let actions = self.lifecycle.tick(monotonic::millis());
        self.act(actions);
        self.log_start_failures();
        self.logs
            .look(&self.containers, &self.loaded.master, &self.journal);
        self.publish();
    }

    /// Copies the reason for each failed start to the container's output log, where users and verwalter look for it.
    fn log_start_failures(&mut self) {
        for (name, reason) in self.containers.take_start_failures() {
            let Some(log) = self
                .lifecycle
                .wanted(&name)
                .and_then(|wanted| wanted.output_log.as_ref())
            else {
                continue;
            };
            let text = format!("Cannot start {name:?}: {}", reason.replace('\n', "; "));
            let form = Form {
                format: log.format,
                name,
            };
            let marker = form.marker(&form.timestamp(), &text);
            let path = self.loaded.master.stdio_log_dir.join(&log.name);
            // Ignore write errors, because the supervisor's own log already contains the reason.
            let _ = renewal::append(&path).and_then(|mut file| file.write_all(&marker));
        }
    }

    /// Blocks until a descriptor is readable or the next deadline passes.
    fn wait(&mut self) -> Vec<Ready> {
        let mut fds = vec![self.signals.fd()];
        fds.extend(self.reader.fd());
        let before = fds.len();
        let (mut names, mut signs) = (Vec::new(), Vec::new());
        for (fd, name, sign) in self.containers.signs() {
            fds.push(fd);
            names.push(name);
            signs.push(sign);
        }
        // This descriptor only wakes the loop. The logs are checked after every iteration.
        fds.extend(self.logs.fd());
        let ready = match poll::wait(&fds, self.deadline()) {
            Ok(ready) => ready,
            Err(e) => {
                self.journal.error(&format!(
                    "the supervisor cannot wait for events (poll failed: {e}); containers keep \
                     running while it retries, but check the limits on open files and memory"
                ));
                // Sleep to avoid a busy loop if the error persists.
                std::thread::sleep(Duration::from_millis(100));
                return vec![Ready::Signal];
            }
        };
        let of_containers = names.iter().zip(signs).zip(ready.iter().skip(before));
        let ready_ones = of_containers.filter(|(_, ready)| **ready);
        let mut happened: Vec<(Sign, Ready)> = ready_ones
            .map(|((name, sign), _)| (sign, Ready::Container(name.to_string(), sign)))
            .collect();
        // Handle messages before exits and signals, so that a container's last messages are not lost.
        happened.sort_by_key(|(sign, _)| *sign);
        let mut happened: Vec<Ready> = happened.into_iter().map(|(_, ready)| ready).collect();
        if before == 2 && ready.get(1) == Some(&true) {
            happened.push(Ready::Reader);
        }
        if ready.first() == Some(&true) || self.more_ended {
            happened.push(Ready::Signal);
        }
        happened
    }

    fn deadline(&self) -> Option<Instant> {
        let due = [
            self.lifecycle.deadline(),
            self.reader.deadline(),
            self.containers.deadline(),
        ];
        let due = due.into_iter().flatten().min().and_then(|at| {
            let left = at.saturating_sub(monotonic::millis());
            // The state machine counts whole milliseconds. Add one so that the loop never wakes just before
            // the deadline.
            Instant::now().checked_add(Duration::from_millis(left + 1))
        });
        let at_once = self.more_ended.then(Instant::now);
        due.into_iter().chain(self.logs.deadline()).chain(at_once).min()
    }

    fn take_signals(&mut self) {
        let signals = self.signals.drain().unwrap_or_default();
        self.reap();
        for signal in &signals {
            if init::ends(*signal) {
                self.asked = *signal;
                self.journal.info("Stopping all containers");
                let actions = self.lifecycle.terminate(monotonic::millis());
                self.act(actions);
            }
        }
        let reload = [libc::SIGHUP, libc::SIGQUIT, libc::SIGUSR1, libc::SIGUSR2];
        let asks = |signal: &i32| reload.contains(signal) && !init::ends(*signal);
        if signals.iter().any(asks) {
            match self.lifecycle.is_stopping() {
                true => self
                    .journal
                    .info("Ignoring the reload request: the supervisor is shutting down"),
                false => self.reload(),
            }
        }
    }

    /// Reaps exited children, up to `MAX_REAPED_PER_ITERATION` at a time.
    fn reap(&mut self) {
        let nohang = WaitOptions {
            nohang: true,
            ..WaitOptions::default()
        };
        self.more_ended = false;
        for _ in 0..AT_ONCE {
            let Ok(Some((pid, status))) = process::wait(None, nohang) else {
                return;
            };
            if self.child_ended(pid, status) || self.helper_ended(pid) {
                continue;
            }
            // A container can exit before the message with its init PID has been read.
            for name in self.containers.starting() {
                self.hear(&name);
            }
            if !self.child_ended(pid, status) {
                self.journal.info(&init::reaped(pid, status));
            }
        }
        self.more_ended = true;
    }

    /// Handles the exit of the child process `pid`. Returns `false` if it belongs to no container.
    fn child_ended(&mut self, pid: i32, status: process::Status) -> bool {
        let ended = self.containers.child_ended(pid, status, &self.journal);
        let is_known = ended.is_some();
        if let Some((name, events)) = ended {
            self.tell(&name, events);
        }
        is_known
    }

    /// Handles the exit of the child process `pid`. Returns `false` if it is not a helper process.
    fn helper_ended(&mut self, pid: i32) -> bool {
        self.reader.is(pid)
            || self.containers.remover_ended(pid)
            || self
                .logs
                .helper_ended(pid, &self.loaded.master, &mut self.journal)
    }

    fn hear(&mut self, name: &str) {
        let events = self.containers.hear(name, &self.journal);
        self.tell(name, events);
    }

    /// Passes a container's events to the state machine and executes the resulting actions.
    fn tell(&mut self, name: &str, events: Vec<Event>) {
        for event in events {
            if let Event::Started(pid) = event {
                self.record(name, pid);
                let origin = self.containers.origin(name);
                self.lifecycle
                    .made_from(name, origin.and_then(|origin| origin.image));
            }
            let actions = self.lifecycle.handle(name, event, monotonic::millis());
            self.act(actions);
        }
    }

    /// Writes the on-disk record of a container that has started.
    fn record(&self, name: &str, pid: i32) {
        if let Some(state) = self.lifecycle.live(name) {
            self.containers.record(name, pid, state, &self.journal);
        }
    }

    /// Executes the state machine's actions, including any follow-up actions that they cause.
    fn act(&mut self, actions: Vec<Action>) {
        let mut queue = VecDeque::from(actions);
        while let Some(action) = queue.pop_front() {
            let now = monotonic::millis();
            match action {
                Action::Start(instance) => {
                    let others = match instance.ports.is_empty() {
                        true => Vec::new(),
                        false => self.lifecycle.in_use().collect(),
                    };
                    if let Some(failed) = self.containers.start(&instance, &others, &self.journal) {
                        queue.extend(self.lifecycle.handle(&instance.name, failed, now));
                    }
                }
                Action::Wait { instance, behind } => self.containers.wait(&instance, &behind, &self.journal),
                Action::Stop(name) => {
                    if let Some(time) = self.containers.stop(&name, &self.journal) {
                        self.lifecycle.told(&name, time, now);
                    }
                }
                Action::Kill(name) => {
                    if let Some(left) = self.containers.kill(&name, now, &self.journal) {
                        self.lifecycle.told(&name, left, now);
                    }
                }
                Action::Clean { name, for_good } => self.containers.clean(&name, for_good, &self.journal),
                Action::Finish => self.finished = true,
            }
        }
        self.containers.keep_sockets(self.lifecycle.in_use());
    }

    /// Starts loading the configuration, which is applied once it is complete.
    fn configure(&mut self) {
        let read = self.reader.begin(&source(&self.loaded, &self.lifecycle));
        self.apply(read);
    }

    /// Applies a loaded configuration. Does nothing if `read` is `None`, which means that loading is still in
    /// progress.
    fn apply(&mut self, read: Option<Read>) {
        let Some((read, begun)) = read else { return };
        self.settling = true;
        for problem in &read.problems {
            self.journal.error(&format!("configuration: {problem}"));
        }
        for remark in &read.remarks {
            self.journal.warn(&format!("configuration: {remark}"));
        }
        self.lifecycle.figures.sandboxes = read.sandboxes as u64;
        self.write_history(&read);
        let runtime = &self.loaded.master.runtime_dir;
        let (rules, e) = last_good::rotation(runtime, read.rotated, &read.readings);
        e.iter().for_each(|e| self.journal.warn(e));
        self.logs.set(rules, &self.loaded.master);
        let actions = self.lifecycle.configure(&read.readings, monotonic::millis());
        if let Err(e) = last_good::write(runtime, &self.lifecycle) {
            self.journal.error(&format!(
                "cannot save the last good configuration: {e}; the new configuration is active, \
                     but a restarted supervisor cannot fall back to it, so check free space and \
                     permissions in runtime-dir"
            ));
        }
        // `lithos_switch --wait` reads the instance states as soon as it sees the report.
        self.publish();
        self.answer(&report::of(&read.readings, begun));
        self.act(actions);
    }

    fn write_history(&self, read: &Configuration) {
        let Some(dir) = &self.loaded.master.config_log_dir else {
            return;
        };
        for (sandbox, line) in &read.history {
            if let Err(e) = history::append(dir, sandbox, line) {
                self.journal.error(&format!(
                    "cannot write the deployment history of {sandbox}: {e}; lithos clean uses \
                         this history to decide which images to keep, so check free space and \
                         permissions in config-log-dir"
                ));
            }
        }
    }

    /// Writes the reload report that `lithos_switch` and `lithos_tree --reload` wait for.
    fn answer(&self, answer: &Report) {
        if let Err(e) = report::write(&self.loaded.master.runtime_dir, answer) {
            self.journal.warn(&format!(
                "cannot report the result of this reload to lithos switch: {e}; that command may \
                     time out, so check free space and permissions in runtime-dir"
            ));
        }
    }

    /// Reloads or upgrades the supervisor by re-executing its program with the same PID. The new program
    /// inherits the containers, sockets, PID file lock and state.
    ///
    /// This function returns only on failure. If the master file is unusable, nothing changes. If `exec`
    /// fails, the current program reloads the configuration itself.
    fn reload(&mut self) {
        // Check the new program's prerequisites now, while the reload can still be aborted.
        let usable = |(master, text)| options::make_directories(&master).map(|_| text);
        match options::read_master(&self.loaded.path).and_then(usable) {
            Ok(text) => self.loaded.text = text,
            Err(e) => {
                let why = format!("cannot reload, nothing was changed: {e}");
                self.journal.error(&why);
                return self.answer(&Report {
                    begun: monotonic::millis(),
                    problems: BTreeMap::from([(String::new(), vec![why])]),
                });
            }
        }
        self.reader.end();
        let why = self.replace_program();
        self.pass(false);
        self.journal.error(&format!(
            "cannot execute {}: {why}; the old lithos_tree keeps running with the new configuration",
            self.program.display()
        ));
        self.configure();
    }

    /// Re-executes the supervisor. Returns only on failure, with the reason.
    fn replace_program(&self) -> String {
        let Some(state) = self.pass(true) else {
            return "cannot pass the PID file lock to the new program".into();
        };
        let _ = crash::hold(true);
        let name = c"lithos_tree state";
        let why = handover::replace(&self.program, STATE_FD, name, &state, &[AFTER_FAULT]);
        let _ = crash::hold(false);
        why
    }

    /// Sets whether the supervisor's descriptors survive `exec`, and returns the state for the new program.
    fn pass(&self, on: bool) -> Option<State> {
        let (lives, sockets) = self.containers.pass(on);
        Some(State {
            pid: std::process::id(),
            master: self.loaded.path.clone(),
            master_text: self.loaded.text.clone(),
            lifecycle: self.lifecycle.clone(),
            lives,
            sockets,
            log_watch: self.logs.growth.pass(on),
            standbys: BTreeMap::new(),
            pid_file: pass(self.pid_file.fd(), on)?,
        })
    }

    /// Returns the memory used for loading the configuration to the system once all containers have started.
    fn settle(&mut self) {
        let is_quiet = || self.reader.is_idle() && self.containers.are_made() && self.lifecycle.is_settled();
        if self.settling && is_quiet() {
            self.settling = false;
            if let Err(e) = memory::give_back() {
                self.journal.say(
                    Level::Debug,
                    &format!("cannot return free memory to the system: {e}"),
                );
            }
        }
    }

    fn publish(&mut self) {
        self.lifecycle.figures.queue = self.lifecycle.queue() as u64;
        let published = self.publisher.publish(
            &self.lifecycle.figures,
            self.lifecycle.fares(),
            monotonic::millis(),
        );
        if let Err(e) = published {
            self.journal.error(&e);
        }
    }

    /// Stops the configuration loader and deletes the metrics files after a completed shutdown.
    pub fn leave(&mut self) {
        self.reader.end();
        self.publisher.remove();
    }
}

/// Returns the master file and the active entries as inputs for loading the configuration.
fn source<'a>(loaded: &'a Loaded, lifecycle: &'a Lifecycle) -> Source<'a> {
    Source {
        master: &loaded.master,
        path: &loaded.path,
        in_force: lifecycle.last_good(),
    }
}
