//! The event loop of the container supervisor. It waits for signals, messages from `lithos_knot` (the
//! container launcher), process exits and timers. It passes these events to the container lifecycle state
//! machine and executes the resulting actions.
//!
//! Only a completed shutdown may terminate the process.

mod cgroup_placement;
mod jobs;
mod layers;
mod start;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use log::Level;

use self::start::AFTER_FAULT_ENV_VAR;
pub use self::start::{check, start};
use common::daemon::handover::{self, set_inheritable};
use common::daemon::journal::DaemonLogger;
use common::daemon::pid_file::PidFile;
use common::daemon::service_manager::ServiceWatchdog;
use common::lithos_config::log_markers::START_FAILURE_MARKER;
use sys::poll::{self, SignalReceiver};
use sys::process::{self, ChildWaitOptions};
use sys::time::MonotonicTime;
use sys::{crash, memory};

use super::configuration::read::LoadedNodeConfig;
use super::configuration::report::{self, ConfigReloadReport};
use super::configuration::{
    BackgroundConfigLoader, SupervisorConfigLoadParams, TimestampedNodeConfig, last_good,
};
use super::containers::{ContainerManager, ContainerPollEvent};
use super::finished_store::FinishedInstanceStore;
use super::job_store::JobRunStore;
use super::lifecycle::{
    ContainerLifecycleEvent, ContainerSupervisionStateMachine, ContainerSupervisorAction, split_name,
};
use super::metrics::SupervisorMetricsPublisher;
use super::options::{self, LoadedMasterConfigFile};
use super::output_logs::LogMaintenanceScheduler;
use super::takeover::handover::{STATE_FD, SupervisorReexecSnapshot};
use super::{restart_requests, switch_requests};
use crate::log::lines::OutputLineFormatter;
use crate::log::reopen;
use crate::tree::freeze_server::FreezeServer;
use crate::{history, init};

/// The state of the `lithos_tree` event loop.
#[derive(Debug)]
pub struct NodeContainerSupervisor {
    /// The state machine that decides which containers to start and stop.
    lifecycle: ContainerSupervisionStateMachine,
    /// Starts and stops containers as requested by the lifecycle state machine.
    containers: ContainerManager,
    /// The background loader for the configuration.
    config_loader: BackgroundConfigLoader,
    /// The time at which the configuration is loaded again, because a sandbox's boot delay ends.
    boot_delay_end: Option<MonotonicTime>,
    /// The `SANDBOX/PROCESS` keys of the entries that had layers when the configuration did not list them.
    removed_entries: BTreeSet<String>,
    freezes: FreezeServer,
    /// The latest run of each job.
    jobs: JobRunStore,
    next_timer_at: Option<MonotonicTime>,
    finished_instances: FinishedInstanceStore,
    /// Schedules the rotation and reopening of log files.
    logs: LogMaintenanceScheduler,
    /// The writer of the metrics files.
    publisher: SupervisorMetricsPublisher,
    master_file: LoadedMasterConfigFile,
    /// The path from which this executable was started.
    program: PathBuf,
    /// The locked PID file, which prevents a second supervisor from starting.
    pid_file: PidFile,
    /// The supervisor's own log.
    journal: DaemonLogger,
    /// The source of incoming signals.
    signals: SignalReceiver,
    /// Whether memory used by the last configuration reload has yet to be returned to the operating system.
    /// The memory is released once all containers started by that reload are ready.
    memory_release_pending: bool,
    /// Whether the shutdown is complete.
    finished: bool,
    /// The most recent signal that requested the shutdown.
    shutdown_signal: i32,
    /// Whether exited children may still be waiting to be reaped.
    has_unreaped_children: bool,
}

/// The maximum number of children reaped per loop iteration. Crashing services can exit faster than they are
/// reaped, and signals must still be handled.
const MAX_REAPED_PER_ITERATION: usize = 64;

/// The event source that woke up the supervisor's loop.
enum SupervisorWakeupReason {
    Container(String, ContainerPollEvent),
    Signal,
    ConfigLoader,
}

impl NodeContainerSupervisor {
    /// Runs the event loop until the shutdown is complete. Returns the signal that requested the shutdown.
    pub fn run(&mut self) -> i32 {
        let mut watchdog = ServiceWatchdog::from_environment();
        while !self.finished {
            self.release_memory_when_idle();
            watchdog.ping_if_due(MonotonicTime::now());
            let wakeups = self.wait_for_events(watchdog.deadline());
            self.lifecycle.counters.turns += 1;
            for ready in wakeups {
                match ready {
                    SupervisorWakeupReason::Signal => self.handle_signals(),
                    SupervisorWakeupReason::Container(name, ContainerPollEvent::Message) => {
                        self.handle_messages(&name)
                    }
                    SupervisorWakeupReason::Container(name, ContainerPollEvent::Exited) => {
                        let events = self.containers.handle_exit(&name, None, &self.journal);
                        self.dispatch_events(&name, events);
                    }
                    SupervisorWakeupReason::ConfigLoader => {
                        let read = self
                            .config_loader
                            .read_output(&config_load_inputs(&self.master_file, &self.lifecycle));
                        self.apply_config(read);
                    }
                }
            }
            self.run_periodic_tasks();
        }
        self.freezes.interrupt_all(self.containers.cgroups());
        self.shutdown_signal
    }

    /// Runs the timer-driven tasks and publishes the metrics. Called after every loop iteration.
    fn run_periodic_tasks(&mut self) {
        self.freezes.poll(self.containers.cgroups(), &self.lifecycle);
        let now = MonotonicTime::now();
        if self.boot_delay_end.take_if(|end| *end <= now).is_some() {
            self.start_config_load();
        }
        if self.config_loader.deadline().is_some_and(|until| until <= now) {
            let read = self
                .config_loader
                .skip_hung_sandbox(&config_load_inputs(&self.master_file, &self.lifecycle));
            self.apply_config(read);
        }
        for (name, event) in self.containers.poll_adopted_readiness(now, &self.journal) {
            self.dispatch_events(&name, vec![event]);
        }
        self.containers.notify_unrouted(self.publisher.prefix(), now);
        self.run_job_timers(now);
        let actions = self.lifecycle.tick(MonotonicTime::now());
        self.execute_actions(actions);
        self.log_start_failures();
        self.logs
            .run_due_tasks(&self.containers, &self.master_file.master, &self.journal);
        self.publish_metrics();
    }

    /// Appends the reason for each failed container start to that container's output log. Users and verwalter
    /// (the cluster scheduler) look for the reason there.
    fn log_start_failures(&mut self) {
        for (name, reason) in self.containers.take_start_failures() {
            let Some(log) = self
                .lifecycle
                .desired_instance(&name)
                .and_then(|wanted| wanted.output_log.as_ref())
            else {
                continue;
            };
            let text = format!("{START_FAILURE_MARKER}{name:?}: {}", reason.replace('\n', "; "));
            let form = OutputLineFormatter {
                format: log.format,
                name,
            };
            let marker = form.marker(&form.timestamp(), &text);
            let path = self.master_file.master.stdio_log_dir.join(&log.name);
            // Ignore write errors, because the supervisor's own log already records why the container failed
            // to start.
            let _ = reopen::open_for_append(&path).and_then(|mut file| file.write_all(&marker));
        }
    }

    /// Blocks until a descriptor is readable or the next deadline passes.
    fn wait_for_events(&mut self, next_ping_at: Option<MonotonicTime>) -> Vec<SupervisorWakeupReason> {
        let mut fds = vec![self.signals.fd()];
        fds.extend(self.config_loader.fd());
        let first_container_fd = fds.len();
        let (mut names, mut poll_events) = (Vec::new(), Vec::new());
        for (fd, name, poll_event) in self.containers.poll_fds() {
            fds.push(fd);
            names.push(name);
            poll_events.push(poll_event);
        }
        // The descriptors of log maintenance and freezes are polled only to interrupt the wait. They need no
        // `SupervisorWakeupReason`, because both tasks run after every loop iteration anyway.
        fds.extend(self.logs.fd());
        fds.extend(self.freezes.fds());
        let ready = match poll::wait(&fds, self.deadline(next_ping_at)) {
            Ok(ready) => ready,
            Err(e) => {
                self.journal.error(&format!(
                    "the supervisor cannot wait for events (poll failed: {e}); containers keep \
                     running while it retries, but check the limits on open files and memory"
                ));
                // Sleep to avoid a busy loop if the error persists.
                std::thread::sleep(Duration::from_millis(100));
                return vec![SupervisorWakeupReason::Signal];
            }
        };
        let container_results = names
            .iter()
            .zip(poll_events)
            .zip(ready.iter().skip(first_container_fd));
        let readable = container_results.filter(|(_, ready)| **ready);
        let mut wakeups: Vec<(ContainerPollEvent, SupervisorWakeupReason)> = readable
            .map(|((name, poll_event), _)| {
                (
                    poll_event,
                    SupervisorWakeupReason::Container(name.to_string(), poll_event),
                )
            })
            .collect();
        // Handle messages from containers before process exits and signals, so that the last messages of an
        // exited container are not lost.
        wakeups.sort_by_key(|(poll_event, _)| *poll_event);
        let mut wakeups: Vec<SupervisorWakeupReason> = wakeups.into_iter().map(|(_, ready)| ready).collect();
        if first_container_fd == 2 && ready.get(1) == Some(&true) {
            wakeups.push(SupervisorWakeupReason::ConfigLoader);
        }
        if ready.first() == Some(&true) || self.has_unreaped_children {
            wakeups.push(SupervisorWakeupReason::Signal);
        }
        wakeups
    }

    fn deadline(&self, next_ping_at: Option<MonotonicTime>) -> Option<Instant> {
        let due = [
            next_ping_at,
            self.lifecycle.deadline(),
            self.config_loader.deadline(),
            self.containers.deadline(),
            self.next_timer_at,
            self.boot_delay_end,
        ];
        let due = due.into_iter().flatten().min().and_then(|at| {
            let left = at.duration_since(MonotonicTime::now());
            // The lifecycle state machine counts whole milliseconds. Wait one extra millisecond so that the
            // event loop never wakes up just before the deadline.
            Instant::now().checked_add(left + Duration::from_millis(1))
        });
        let at_once = self.has_unreaped_children.then(Instant::now);
        due.into_iter()
            .chain(self.logs.deadline())
            .chain(self.freezes.deadline())
            .chain(at_once)
            .min()
    }

    fn handle_signals(&mut self) {
        let signals = self.signals.drain().unwrap_or_default();
        self.reap();
        for signal in &signals {
            if init::is_shutdown_signal(*signal) {
                self.shutdown_signal = *signal;
                self.journal.info("Stopping all containers");
                let actions = self.lifecycle.terminate(MonotonicTime::now());
                self.execute_actions(actions);
            }
        }
        if signals.contains(&restart_requests::SIGNAL) {
            self.handle_restart_requests();
            self.freezes.connect(&self.master_file.master.runtime_dir);
        }
        let reload = [libc::SIGHUP, libc::SIGQUIT, libc::SIGUSR1, libc::SIGUSR2];
        let requests_reload = |signal: &i32| reload.contains(signal) && !init::is_shutdown_signal(*signal);
        let is_full_reload = signals.iter().any(requests_reload);
        if is_full_reload || signals.contains(&switch_requests::SIGNAL) {
            if self.lifecycle.is_stopping() {
                self.journal
                    .info("Ignoring the reload request: the supervisor is shutting down")
            } else {
                self.reload(is_full_reload)
            }
        }
    }

    fn handle_restart_requests(&mut self) {
        for (path, names) in restart_requests::read_all(&self.master_file.master.runtime_dir) {
            self.journal
                .info(&format!("Restarting containers on request: {names:?}"));
            let actions = self.lifecycle.restart(&names, MonotonicTime::now());
            self.execute_actions(actions);
            // The client reads the metrics as soon as its request is gone.
            self.publish_metrics();
            let _ = std::fs::remove_file(path);
        }
    }

    /// Reaps exited children, up to `MAX_REAPED_PER_ITERATION` at a time.
    fn reap(&mut self) {
        let nohang = ChildWaitOptions {
            nohang: true,
            ..ChildWaitOptions::default()
        };
        self.has_unreaped_children = false;
        for _ in 0..MAX_REAPED_PER_ITERATION {
            let Ok(Some((pid, status))) = process::wait(None, nohang) else {
                return;
            };
            if self.handle_container_exit(pid, status) || self.handle_helper_exit(pid) {
                continue;
            }
            // Read the pending messages of starting containers. A container can exit before the supervisor
            // has read the message that reports the PID of its init process.
            for name in self.containers.starting() {
                self.handle_messages(&name);
            }
            if !self.handle_container_exit(pid, status) {
                self.journal.info(&init::orphan_exit_message(pid, status));
            }
        }
        self.has_unreaped_children = true;
    }

    /// Handles the exit of the child process `pid`. Returns `false` if it belongs to no container.
    fn handle_container_exit(&mut self, pid: i32, status: process::ChildWaitStatus) -> bool {
        let ended = self.containers.handle_child_exit(pid, status, &self.journal);
        let is_known = ended.is_some();
        if let Some((name, events)) = ended {
            self.dispatch_events(&name, events);
        }
        is_known
    }

    /// Handles the exit of the child process `pid`. Returns `false` if it is not one of the supervisor's
    /// helper processes, such as the configuration loader or the log rotation process.
    fn handle_helper_exit(&mut self, pid: i32) -> bool {
        self.config_loader.is_helper(pid)
            || self.containers.handle_remover_exit(pid, &self.journal)
            || self
                .logs
                .handle_helper_exit(pid, &self.master_file.master, &mut self.journal)
    }

    fn handle_messages(&mut self, name: &str) {
        let events = self.containers.read_messages(name, &self.journal);
        self.dispatch_events(name, events);
    }

    /// Passes a container's events to the state machine and executes the resulting actions.
    fn dispatch_events(&mut self, name: &str, events: Vec<ContainerLifecycleEvent>) {
        for event in events {
            if let ContainerLifecycleEvent::Started(pid) = event {
                self.write_record(name, pid);
                let origin = self.containers.origin(name);
                self.lifecycle
                    .record_image(name, origin.and_then(|origin| origin.image));
            }
            self.record_job_event(name, &event);
            let now = MonotonicTime::now();
            let was_crash_looping = self.lifecycle.crash_loop_status(name, now).is_some();
            let may_free_layer = matches!(
                event,
                ContainerLifecycleEvent::Ready(true) | ContainerLifecycleEvent::Exited(_)
            );
            let actions = self.lifecycle.handle(name, event, now);
            if let Some(status) = self
                .lifecycle
                .crash_loop_status(name, now)
                .filter(|_| !was_crash_looping)
            {
                self.journal.error(&format!(
                    "{name} is in a crash loop ({status}); see `lithos logs {name}`"
                ));
            }
            self.execute_actions(actions);
            if let Some((key, _)) = split_name(name).filter(|_| may_free_layer) {
                self.remove_unused_layers(key);
            }
        }
    }

    /// Writes the record file of a container that has started. The file lets a restarted supervisor find and
    /// adopt the container.
    fn write_record(&self, name: &str, pid: i32) {
        if let Some(state) = self.lifecycle.live_container(name) {
            self.containers.write_record(name, pid, state, &self.journal);
        }
    }

    /// Executes the state machine's actions, including any follow-up actions that they cause.
    fn execute_actions(&mut self, actions: Vec<ContainerSupervisorAction>) {
        let mut queue = VecDeque::from(actions);
        while let Some(action) = queue.pop_front() {
            let now = MonotonicTime::now();
            match action {
                ContainerSupervisorAction::Start(mut instance) => {
                    self.lifecycle.add_layer_siblings(&mut instance);
                    let refused = self.record_job_start(&instance);
                    let others = if instance.ports.is_empty() {
                        Vec::new()
                    } else {
                        self.lifecycle.socket_users().collect()
                    };
                    if let Some(failed) =
                        refused.or_else(|| self.containers.start(&instance, &others, &self.journal))
                    {
                        self.record_job_event(&instance.name, &failed);
                        queue.extend(self.lifecycle.handle(&instance.name, failed, now));
                    }
                }
                ContainerSupervisorAction::Wait {
                    instance,
                    blocker: behind,
                } => self.containers.defer_start(&instance, &behind, &self.journal),
                ContainerSupervisorAction::Stop(name) => {
                    self.freezes.interrupt(self.containers.cgroups(), &name);
                    if let Some(time) = self.containers.stop(&name, &self.journal) {
                        self.lifecycle.record_stop_request(&name, time, now);
                    }
                }
                ContainerSupervisorAction::Kill(name) => {
                    self.freezes.interrupt(self.containers.cgroups(), &name);
                    if let Some(left) = self.containers.kill(&name, now, &self.journal) {
                        self.lifecycle.record_stop_request(&name, left, now);
                    }
                }
                ContainerSupervisorAction::RestartUnhealthy(name) => {
                    self.containers.restart_unhealthy(&name, &self.journal)
                }
                ContainerSupervisorAction::Clean { name, permanently } => {
                    self.containers.clean(&name, permanently, &self.journal)
                }
                ContainerSupervisorAction::Finish => self.finished = true,
            }
        }
        self.containers.keep_sockets(self.lifecycle.socket_users());
    }

    /// Starts loading the configuration, which is applied once it is complete.
    fn start_config_load(&mut self) {
        let read = self
            .config_loader
            .start(&config_load_inputs(&self.master_file, &self.lifecycle));
        self.apply_config(read);
    }

    /// Applies a loaded configuration. Does nothing if `read` is `None`, which means that loading is still in
    /// progress.
    fn apply_config(&mut self, read: Option<TimestampedNodeConfig>) {
        let Some((read, begun)) = read else { return };
        self.memory_release_pending = true;
        self.boot_delay_end = read.boot_delay_end;
        for problem in &read.problems {
            self.journal.error(&format!("configuration: {problem}"));
        }
        for warning in &read.warnings {
            self.journal.warn(&format!("configuration: {warning}"));
        }
        self.lifecycle.counters.sandboxes = read.sandboxes as u64;
        self.write_history(&read);
        let runtime = &self.master_file.master.runtime_dir;
        let (rules, e) = last_good::merge_rotation_rules(runtime, read.rotation_rules, &read.readings);
        e.iter().for_each(|e| self.journal.warn(e));
        self.logs.configure(rules, &self.master_file.master);
        let actions = self.lifecycle.configure(&read.readings, MonotonicTime::now());
        if let Err(e) = last_good::write(runtime, &self.lifecycle) {
            self.journal.error(&format!(
                "cannot save the last good configuration (the fallback for invalid files after a supervisor \
                 restart): {e}; check free space and permissions in runtime-dir (default /run/lithos)"
            ));
        }
        // Publish the metrics before writing the report of the configuration reload. `lithos_switch --wait`
        // reads the instance states from the metrics as soon as it sees the report.
        self.publish_metrics();
        let report = report::from_read_results(&read.readings, begun);
        self.write_reload_report(&report);
        // Each switch also retries the rejected sandboxes. It may free an address for them, and its report replaces this
        // one, for which another switch may still be waiting.
        let is_complete = self.boot_delay_end.is_none() && !report.problems.contains_key("");
        self.config_loader
            .select(is_complete.then(|| report.problems.into_keys().collect()));
        self.execute_actions(actions);
        self.remove_all_unused_layers(&read.readings);
    }

    fn write_history(&self, read: &LoadedNodeConfig) {
        let Some(dir) = &self.master_file.master.config_log_dir else {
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

    /// Writes the report with the outcome of a configuration reload. `lithos_switch` and `lithos_tree
    /// --reload` wait for this report.
    fn write_reload_report(&self, write_reload_report: &ConfigReloadReport) {
        if let Err(e) = report::write(&self.master_file.master.runtime_dir, write_reload_report) {
            self.journal.warn(&format!(
                "cannot report the result of this reload to lithos switch: {e}; that command may \
                     time out, so check free space and permissions in runtime-dir"
            ));
        }
    }

    /// Reloads or upgrades the supervisor by re-executing its program with the same PID. The new program
    /// inherits the containers, sockets, PID file lock and state.
    ///
    /// Without `is_full`, the current program only loads the switched sandboxes, unless the master configuration file has
    /// changed. If that file is unusable, nothing changes. If `exec` fails, the current program loads all sandboxes.
    fn reload(&mut self, is_full: bool) {
        // Read the master configuration file and create its directories before re-executing the supervisor,
        // while the reload can still be aborted.
        let usable = |(master, text)| options::make_directories(&master).map(|_| text);
        match options::read_master(&self.master_file.path).and_then(usable) {
            Ok(text) if !is_full && text == self.master_file.text => return self.start_config_load(),
            Ok(text) => self.master_file.text = text,
            Err(e) => {
                let reason = format!("cannot reload, nothing was changed: {e}");
                self.journal.error(&reason);
                return self.write_reload_report(&ConfigReloadReport {
                    started_at: MonotonicTime::now(),
                    problems: BTreeMap::from([(String::new(), vec![reason])]),
                });
            }
        }
        self.config_loader.cancel();
        self.freezes.interrupt_all(self.containers.cgroups());
        let reason = self.replace_program();
        self.prepare_handover(false);
        self.journal.error(&format!(
            "cannot execute {}: {reason}; the old lithos_tree keeps running with the new configuration",
            self.program.display()
        ));
        self.config_loader.select(None);
        self.start_config_load();
    }

    /// Re-executes the supervisor. Returns only on failure, with the reason.
    fn replace_program(&self) -> String {
        let Some(state) = self.prepare_handover(true) else {
            return "cannot pass the PID file lock to the new program".into();
        };
        let _ = crash::set_fatal_signals_blocked(true);
        let name = c"lithos_tree state";
        let reason = handover::reexec(&self.program, STATE_FD, name, &state, &[AFTER_FAULT_ENV_VAR]);
        let _ = crash::set_fatal_signals_blocked(false);
        reason
    }

    /// Sets whether the supervisor's file descriptors stay open across `exec`. Returns the state to pass to
    /// the re-executed supervisor.
    fn prepare_handover(&self, inheritable: bool) -> Option<SupervisorReexecSnapshot> {
        let (lives, sockets) = self.containers.prepare_handover(inheritable);
        Some(SupervisorReexecSnapshot {
            pid: std::process::id(),
            master: self.master_file.path.clone(),
            master_text: self.master_file.text.clone(),
            lifecycle: self.lifecycle.clone(),
            containers: lives,
            sockets,
            jobs: self.jobs.runs_for_handover(),
            log_watch: self.logs.growth.set_inheritable(inheritable),
            pid_file: set_inheritable(self.pid_file.fd(), inheritable)?,
        })
    }

    /// Releases the memory that was needed for loading the configuration, once all containers have started.
    fn release_memory_when_idle(&mut self) {
        let is_quiet = || {
            self.config_loader.is_idle() && self.containers.is_setup_finished() && self.lifecycle.is_settled()
        };
        if self.memory_release_pending && is_quiet() {
            self.memory_release_pending = false;
            if let Err(e) = memory::release_unused() {
                self.journal.log(
                    Level::Debug,
                    &format!("cannot return free memory to the system: {e}"),
                );
            }
        }
    }

    fn publish_metrics(&mut self) {
        self.publish_jobs();
        if let Err(e) = self.finished_instances.save(self.lifecycle.finished_instances()) {
            self.journal.error(&e);
        }
        if let Err(e) = self.publisher.publish_checks(self.lifecycle.failing_checks()) {
            self.journal.error(&e);
        }
        self.lifecycle.counters.queue = self.lifecycle.delayed_start_count() as u64;
        self.publisher.set_releases(self.lifecycle.instance_releases());
        let published = self.publisher.publish(
            &self.lifecycle.counters,
            self.lifecycle.instance_statuses(),
            MonotonicTime::now(),
        );
        if let Err(e) = published {
            self.journal.error(&e);
        }
    }

    /// Stops the configuration loader and deletes the metrics files after a completed shutdown.
    pub fn clean_up(&mut self) {
        self.config_loader.cancel();
        self.publisher.remove();
    }
}

/// Returns the inputs for a configuration reload: the master configuration file and the last valid
/// configuration of each service.
fn config_load_inputs<'a>(
    loaded: &'a LoadedMasterConfigFile,
    lifecycle: &'a ContainerSupervisionStateMachine,
) -> SupervisorConfigLoadParams<'a> {
    SupervisorConfigLoadParams {
        master: &loaded.master,
        path: &loaded.path,
        active_entries: lifecycle.last_good(),
    }
}
