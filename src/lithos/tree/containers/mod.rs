//! Starts, signals, reaps and cleans up the containers that `lithos_tree` supervises.
//!
//! This module reports each state change as an event for a named container. The lifecycle state machine
//! decides how to react.

pub mod cleanup;
pub mod container_handle;
mod draining;
pub mod launcher;
pub mod records;
pub mod sockets;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::daemon::journal::DaemonLogger;
use sys::cgroup::CgroupManager;
use sys::process::{self, ChildWaitStatus};
use sys::time::MonotonicTime;

use self::cleanup::ContainerCleaner;
use self::container_handle::{ContainerHandle, container_exit};
use self::draining::DrainingContainers;
use self::launcher::LithosKnotLauncher;
use self::records::ContainerRecordStore;
use self::sockets::{ListenSocketKey, ListenSocketPool};
use super::lifecycle::{
    ContainerLifecycleEvent, DesiredContainerInstance, RunningContainerRecordFields, StartBlockingContainer,
};
use super::takeover::handover::ContainerReexecSnapshot;
use crate::instance::origin::ContainerConfigFingerprints;
use crate::knot::message::{self, ContainerExitStatus, RunningContainerStatusRecord};

/// The interval for polling the status file of an adopted container that has not yet reported readiness.
const READINESS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The kill timeout for a container whose `lithos_knot` is too old to report one.
///
/// This is the largest allowed `kill-timeout`, so that no container is killed early.
const FALLBACK_KILL_TIMEOUT: Duration = Duration::from_secs(86_400);

/// The reason why a container's file descriptor became readable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ContainerPollEvent {
    /// The container's `lithos_knot` has sent a message.
    Message,
    /// The container has exited.
    Exited,
}

/// Manages the processes, listening sockets and on-disk records of all supervised containers, keyed by
/// `SANDBOX/PROCESS.N`.
#[derive(Debug)]
pub struct ContainerManager {
    handles: BTreeMap<String, ContainerHandle>,
    launcher: LithosKnotLauncher,
    sockets: ListenSocketPool,
    records: ContainerRecordStore,
    cleaner: ContainerCleaner,
    draining: DrainingContainers,
    /// The time of the next readiness poll of adopted containers. `None` if no
    /// adopted container has readiness or health to report.
    next_readiness_poll: Option<MonotonicTime>,
    /// The container name and reason of each failed start that has not yet been written to the output logs.
    start_failures: Vec<(String, String)>,
}

impl ContainerManager {
    /// Creates a manager without any containers.
    pub fn new(
        launcher: LithosKnotLauncher,
        records: ContainerRecordStore,
        cleaner: ContainerCleaner,
    ) -> ContainerManager {
        ContainerManager {
            handles: BTreeMap::new(),
            launcher,
            sockets: ListenSocketPool::default(),
            records,
            cleaner,
            draining: DrainingContainers::default(),
            next_readiness_poll: None,
            start_failures: Vec::new(),
        }
    }

    /// Returns the file descriptors to poll, each with its container's name and the event that it signals.
    pub fn poll_fds(&self) -> impl Iterator<Item = (BorrowedFd<'_>, &str, ContainerPollEvent)> {
        self.handles.iter().flat_map(|(name, live)| {
            let messages = live
                .message_fd()
                .map(|fd| (fd, name.as_str(), ContainerPollEvent::Message));
            let exit = live
                .exit_fd()
                .map(|fd| (fd, name.as_str(), ContainerPollEvent::Exited));
            messages.into_iter().chain(exit)
        })
    }

    /// Returns the time at which to call `poll_adopted_readiness` and `notify_unrouted`.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.next_readiness_poll
            .into_iter()
            .chain(self.draining.deadline())
            .min()
    }

    /// Returns whether no container is still being set up.
    pub fn is_setup_finished(&self) -> bool {
        self.handles.values().all(|live| live.setup_process.is_none())
    }

    /// Returns the names of the containers whose init PID is not known yet.
    pub fn starting(&self) -> Vec<String> {
        let starting = self.handles.iter().filter(|(_, live)| live.init_pid.is_none());
        starting.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the name and init PID of each running container.
    pub fn running(&self) -> impl Iterator<Item = (&str, i32)> {
        let handles = self.handles.iter();
        handles.filter_map(|(name, live)| Some((name.as_str(), live.init_pid?)))
    }

    /// Reads the status that the `lithos_knot` of a running container has written to disk.
    pub fn knot_status(&self, name: &str) -> Option<RunningContainerStatusRecord> {
        self.records.knot_status(name)
    }

    /// Returns the hashes of the configuration files, and the identity of the image, from which the container
    /// `name` was started.
    pub fn origin(&self, name: &str) -> Option<ContainerConfigFingerprints> {
        self.handles.get(name)?.origin
    }

    /// Spawns `lithos_knot` for `instance`. `in_use` lists the running instances. Returns a failure event if
    /// the start fails.
    pub fn start(
        &mut self,
        instance: &DesiredContainerInstance,
        in_use: &[&DesiredContainerInstance],
        journal: &DaemonLogger,
    ) -> Option<ContainerLifecycleEvent> {
        let name = &instance.name;
        self.sockets.reset_blocking_mode(instance, in_use.iter().copied());
        let opened = self.sockets.open_for(instance);
        let private_sockets = match opened.and_then(|()| ListenSocketPool::open_private(instance)) {
            Ok(own) => own,
            Err(reason) => {
                journal.error(&format!("{name}: {reason}"));
                self.start_failures.push((name.clone(), reason.to_string()));
                return Some(ContainerLifecycleEvent::Failed { counted: false });
            }
        };
        let mut sockets = self.sockets.fds_for(instance);
        sockets.extend(private_sockets.iter().map(|(fd, number)| (fd.as_fd(), *number)));
        let prepared = self.records.prepare(name);
        match prepared.and_then(|()| self.launcher.start(instance, &sockets)) {
            Ok((knot, channel)) => {
                journal.info(&format!("Starting container {name:?}"));
                self.handles
                    .insert(name.clone(), ContainerHandle::started(knot, channel));
                None
            }
            Err(e) => Some(self.report_start_failure(name, &e.to_string(), journal)),
        }
    }

    /// Logs that `instance` must wait for another container.
    ///
    /// If both containers are in the same sandbox, this also duplicates the listening sockets that `instance`
    /// needs from the other container's process. The current `lithos_tree` process may not hold those
    /// sockets, because an earlier `lithos_tree` process may have opened them.
    pub fn defer_start(
        &mut self,
        instance: &DesiredContainerInstance,
        blocker: &StartBlockingContainer,
        journal: &DaemonLogger,
    ) {
        let (name, event) = (&blocker.name, blocker.awaited_event());
        journal.info(&format!(
            "Container {:?} will start after {name:?} {event}",
            instance.name
        ));
        let sandbox = |name: &str| name.split_once('/').map(|(sandbox, _)| sandbox.to_string());
        let other = self.handles.get(name).and_then(|live| live.init_pid);
        if let Some(pid) = other.filter(|_| sandbox(name) == sandbox(&instance.name)) {
            self.sockets.recover(instance, pid);
        }
    }

    /// Closes the listening sockets that no instance in `in_use` needs.
    pub fn keep_sockets<'a>(&mut self, in_use: impl Iterator<Item = &'a DesiredContainerInstance>) {
        self.sockets.keep_only(in_use);
    }

    /// Reads pending messages from a container's `lithos_knot` and returns the resulting events.
    pub fn read_messages(&mut self, name: &str, journal: &DaemonLogger) -> Vec<ContainerLifecycleEvent> {
        let Some(live) = self.handles.get_mut(name) else {
            return Vec::new();
        };
        let mut events = live.read_messages(name, journal);
        // The init process may have been killed and reaped before `lithos_knot` reported its PID.
        let is_gone = |event: &ContainerLifecycleEvent| matches!(event, ContainerLifecycleEvent::Started(pid) if is_reaped(*pid));
        if events.iter().any(is_gone) {
            events.extend(self.remove_exited(name, None, journal));
        } else if live.is_lost() {
            self.handles.remove(name);
            events.push(self.report_start_failure(
                name,
                "the helper process that starts the container exited unexpectedly; check the \
                     sandbox's log, and the kernel log for the OOM killer",
                journal,
            ));
        }
        events
    }

    /// Handles a container's exit. Returns the events for any unread messages, followed by the exit event.
    pub fn handle_exit(
        &mut self,
        name: &str,
        status: Option<ChildWaitStatus>,
        journal: &DaemonLogger,
    ) -> Vec<ContainerLifecycleEvent> {
        let live = self.handles.get_mut(name);
        let mut events = live
            .map(|live| live.read_messages(name, journal))
            .unwrap_or_default();
        events.extend(self.remove_exited(name, status, journal));
        events
    }

    fn remove_exited(
        &mut self,
        name: &str,
        status: Option<ChildWaitStatus>,
        journal: &DaemonLogger,
    ) -> Option<ContainerLifecycleEvent> {
        let live = self.handles.remove(name)?;
        if let Some(reason) = &live.failure {
            return Some(self.report_start_failure(name, reason, journal));
        }
        let written = || ContainerExitStatus::parse(&self.records.exit_text(name)?).map(Box::new);
        let mut outcome = live.outcome.or_else(written);
        // If `restarts` is set, the stored exit status belongs to an earlier run of the main process, which
        // was then restarted inside the container. It does not describe this exit of the container.
        if outcome.as_ref().is_none_or(|outcome| outcome.restarts) {
            if self.was_oom_killed(name, status) {
                outcome = Some(Box::new(ContainerExitStatus::INIT_OOM_KILLED));
                journal.warn(&format!("{name}: {}", message::INIT_OOM_KILLED_MESSAGE));
            }
            // The container was killed as a whole, possibly with `cgroup.kill`, so its cgroup must not be
            // reused.
            self.cleaner.discard_cgroup(name);
        }
        let normal = match status {
            Some(status) => status == ChildWaitStatus::Exited(0),
            None => outcome
                .as_ref()
                .is_some_and(|outcome| outcome.knot_exit_code() == 0),
        };
        let description = match (&outcome, status) {
            (Some(outcome), _) => format!("{outcome}{}", outcome.cause()),
            (None, Some(status)) => message::describe_status(status),
            (None, None) => "exited with an unknown status".into(),
        };
        let line = format!(
            "Container {name:?} (pid: {}) {description}",
            live.init_pid.unwrap_or_default()
        );
        if normal {
            journal.info(&line)
        } else {
            journal.error(&line)
        }
        Some(ContainerLifecycleEvent::Exited(container_exit(
            normal,
            outcome.as_deref(),
            status,
        )))
    }

    /// Returns whether the OOM killer killed the container's init process. `status` is `None` if a previous
    /// supervisor started the container, because its wait status is then unavailable.
    fn was_oom_killed(&self, name: &str, status: Option<ChildWaitStatus>) -> bool {
        let earlier_kills = || self.records.knot_status(name)?.earlier_oom_kills;
        status.is_none_or(|status| status == ChildWaitStatus::Signaled(libc::SIGKILL))
            && self.cleaner.oom_kills(name) > earlier_kills().unwrap_or(0)
    }

    /// Handles the exit of the child process `pid`. Returns the container's name and the resulting events, or
    /// `None` if the process belongs to no container.
    pub fn handle_child_exit(
        &mut self,
        pid: i32,
        status: ChildWaitStatus,
        journal: &DaemonLogger,
    ) -> Option<(String, Vec<ContainerLifecycleEvent>)> {
        let is_setup_process =
            |live: &ContainerHandle| live.setup_process.as_ref().is_some_and(|child| child.pid == pid);
        let mut handles = self.handles.iter();
        let (name, live) = handles.find(|(_, live)| is_setup_process(live) || live.init_pid == Some(pid))?;
        let (name, is_knot) = (name.clone(), is_setup_process(live));
        let events = if is_knot {
            self.handle_setup_exit(&name, status, journal)
        } else {
            self.handle_exit(&name, Some(status), journal)
        };
        Some((name, events))
    }

    /// Handles the exit of the `lithos_knot` process that set up a container, whether or not the setup
    /// succeeded.
    fn handle_setup_exit(
        &mut self,
        name: &str,
        status: ChildWaitStatus,
        journal: &DaemonLogger,
    ) -> Vec<ContainerLifecycleEvent> {
        let mut events = self.read_messages(name, journal);
        if let Some(live) = self.handles.get_mut(name) {
            live.setup_process = None;
            if live.init_pid.is_none() {
                let reason = live
                    .failure
                    .take()
                    .unwrap_or_else(|| message::describe_status(status));
                self.handles.remove(name);
                events.push(self.report_start_failure(name, &reason, journal));
            }
        }
        events
    }

    /// Polls the readiness and health of containers that this supervisor took over from a previous supervisor.
    ///
    /// Such containers have no socket to this supervisor, so their status files are read instead. Polling
    /// continues after a readiness timeout, because a container can still become ready.
    pub fn poll_adopted_readiness(
        &mut self,
        now: MonotonicTime,
        journal: &DaemonLogger,
    ) -> Vec<(String, ContainerLifecycleEvent)> {
        if self.next_readiness_poll.is_none_or(|at| at > now) {
            return Vec::new();
        }
        let mut events = Vec::new();
        for (name, live) in self.handles.iter_mut().filter(|(_, live)| live.needs_polling()) {
            let Some(status) = self.records.knot_status(name) else {
                continue;
            };
            events.push((name.clone(), ContainerLifecycleEvent::Check(status.check)));
            let readiness = status.ready.filter(|_| live.readiness_pending);
            if let Some(is_ready) = readiness.filter(|is_ready| *is_ready || !live.has_polled_timeout) {
                (live.readiness_pending, live.has_polled_timeout) = (!is_ready, !is_ready);
                events.push((
                    name.clone(),
                    container_handle::readiness_event(name, is_ready, journal),
                ));
            }
        }
        self.schedule_readiness_poll(now + READINESS_POLL_INTERVAL);
        events
    }

    fn schedule_readiness_poll(&mut self, at: MonotonicTime) {
        self.next_readiness_poll = self
            .handles
            .values()
            .any(ContainerHandle::needs_polling)
            .then_some(at);
    }

    /// Returns `None` if cgroups are disabled.
    pub fn cgroups(&self) -> Option<&CgroupManager> {
        self.cleaner.cgroups.as_ref()
    }

    /// Sends SIGTERM to a container and returns its kill timeout.
    pub fn stop(&mut self, name: &str, journal: &DaemonLogger) -> Option<Duration> {
        let live = self.handles.get(name)?;
        journal.info(&format!("Stopping container {name:?}"));
        // Also send SIGCONT and thaw the cgroup. A stopped or frozen init process can neither handle SIGTERM
        // nor enforce the kill timeout.
        let sent = live
            .signal(libc::SIGTERM)
            .and_then(|()| live.signal(libc::SIGCONT));
        self.after_signal(name, sent, journal);
        let living = self.records.knot_status(name);
        if living.as_ref().is_some_and(|living| living.drains_requests) {
            self.draining.add(name, MonotonicTime::now());
        }
        Some(living.map_or(FALLBACK_KILL_TIMEOUT, |living| living.kill_timeout))
    }

    /// Notifies the draining containers that the load balancer has removed.
    pub fn notify_unrouted(&mut self, metrics_prefix: &Path, now: MonotonicTime) {
        for name in self.draining.take_unrouted(metrics_prefix, now) {
            // Without the signal, the container waits for its whole drain timeout.
            let _ = self
                .handles
                .get(&name)
                .map(|live| live.signal(message::UNROUTED_SIGNAL));
        }
    }

    pub fn restart_unhealthy(&self, name: &str, journal: &DaemonLogger) {
        journal.warn(&format!("Restarting the unhealthy container {name:?}"));
        // The request is repeated while the container stays unhealthy. A frozen container must not be thawed for it.
        let _ = self
            .handles
            .get(name)
            .map(|live| live.signal(message::RESTART_UNHEALTHY_SIGNAL));
    }

    /// Sends SIGKILL to the init process of a container that has not exited in time, which kills the whole
    /// container.
    ///
    /// If the container's process has extended its stop timeout, sends nothing and returns the remaining time.
    pub fn kill(&self, name: &str, now: MonotonicTime, journal: &DaemonLogger) -> Option<Duration> {
        let live = self.handles.get(name)?;
        let until = self
            .records
            .knot_status(name)
            .and_then(|living| living.stops_until);
        if let Some(until) = until.filter(|until| *until > now) {
            return Some(until.duration_since(now));
        }
        let pid = live.init_pid.unwrap_or_default();
        journal.warn(&format!(
            "Container {name:?} (pid: {pid}) is still running long after its kill-timeout; killing its \
             unresponsive init process"
        ));
        self.after_signal(name, live.signal(libc::SIGKILL), journal);
        None
    }

    fn after_signal(&self, name: &str, sent: io::Result<()>, journal: &DaemonLogger) {
        match sent {
            Err(e) if e.raw_os_error() != Some(libc::ESRCH) => {
                journal.error(&format!(
                    "cannot stop {name}: {e}; the container may still be running, so check with lithos ps"
                ));
            }
            _ => self.cleaner.thaw(name),
        }
    }

    /// Writes the on-disk record of a running container.
    pub fn write_record(
        &self,
        name: &str,
        pid: i32,
        state: RunningContainerRecordFields<'_>,
        journal: &DaemonLogger,
    ) {
        let uses_cgroup = self.cleaner.cgroups.is_some();
        let record = records::ContainerRecord::new(name, pid, state, &self.launcher.master, uses_cgroup);
        let record = records::ContainerRecord {
            origin: self.origin(name),
            ..record
        };
        if let Err(e) = self.records.write(&record) {
            journal.error(&format!(
                "cannot write the container record of {name} (used to find the container after a supervisor \
                 restart): {e}; check free space and permissions in runtime-dir (default /run/lithos)"
            ));
        }
    }

    /// Removes the record and state directory of an exited container. If `permanently` is set, also removes
    /// its cgroup.
    pub fn clean(&mut self, name: &str, permanently: bool, journal: &DaemonLogger) {
        if let Err(e) = self.records.remove(name) {
            journal.warn(&format!(
                "cannot remove the record of the exited container {name}: {e}; delete knots/{name}.json in \
                 runtime-dir (default /run/lithos)"
            ));
        }
        if let Err(e) = self.cleaner.clean(name, permanently) {
            journal.warn(&e);
        }
    }

    /// Removes the `layers` that no container uses.
    pub fn remove_layers(&mut self, layers: &[PathBuf], journal: &DaemonLogger) {
        if let Err(e) = self.cleaner.remove_unused_scratch(layers) {
            journal.warn(&e);
        }
    }

    /// Removes leftover on-disk records, state directories and cgroups. Keeps those of the containers in
    /// `alive` and of running one-off commands.
    pub fn remove_orphans(&mut self, alive: &BTreeSet<String>, journal: &DaemonLogger) {
        for name in self.cleaner.orphaned_state_dirs(alive) {
            let _ = self.records.remove(&name);
        }
        let warnings = self.cleaner.remove_orphans(alive);
        warnings.iter().for_each(|warning| journal.warn(warning));
    }

    /// Handles the exit of the child process `pid`. Returns `false` if that process is not one of the helper
    /// processes that remove directories.
    pub fn handle_remover_exit(&mut self, pid: i32, journal: &DaemonLogger) -> bool {
        let result = self.cleaner.handle_remover_exit(pid);
        if let Some(Err(reason)) = &result {
            journal.warn(reason);
        }
        result.is_some()
    }

    /// Sets whether the containers' descriptors and the listening sockets stay open when `lithos_tree`
    /// re-executes itself. Returns the data from which the new program restores them.
    pub fn prepare_handover(
        &self,
        inheritable: bool,
    ) -> (
        BTreeMap<String, ContainerReexecSnapshot>,
        Vec<(ListenSocketKey, i32)>,
    ) {
        let handles = self.handles.iter();
        let handles = handles.map(|(name, live)| (name.clone(), live.prepare_handover(inheritable)));
        (handles.collect(), self.sockets.prepare_handover(inheritable))
    }

    /// Takes over the containers and sockets that `lithos_tree` saved before it re-executed itself.
    ///
    /// Returns the name and init PID of each container that has no on-disk record. A record can be missing
    /// because it was deleted or because the `runtime-dir` setting has changed.
    pub fn inherit(
        &mut self,
        handles: BTreeMap<String, ContainerReexecSnapshot>,
        sockets: Vec<(ListenSocketKey, i32)>,
        journal: &DaemonLogger,
    ) -> Vec<(String, i32)> {
        self.sockets.inherit(sockets);
        for (name, snapshot) in handles {
            self.insert_running(name, ContainerHandle::inherited(snapshot));
        }
        self.schedule_readiness_poll(MonotonicTime::now());
        let inits = self.handles.iter();
        let inits = inits.filter_map(|(name, live)| Some((name.clone(), live.init_pid?)));
        let unrecorded: Vec<(String, i32)> = inits.filter(|(name, _)| !self.records.has(name)).collect();
        for (name, _) in &unrecorded {
            if let Err(e) = self.records.prepare(name) {
                journal.error(&format!(
                    "cannot create the container record of {name} (used to find the container after a \
                     supervisor restart): {e}; check free space and permissions in runtime-dir (default \
                     /run/lithos)"
                ));
            }
        }
        unrecorded
    }

    fn insert_running(&mut self, name: String, mut live: ContainerHandle) {
        live.polls_health = live.is_adopted()
            && self
                .knot_status(&name)
                .is_some_and(|status| status.reports_health);
        self.handles.insert(name, live);
    }

    /// Starts supervising a container that was already running.
    pub fn adopt(&mut self, name: &str, live: ContainerHandle) {
        self.insert_running(name.to_string(), live);
        self.schedule_readiness_poll(MonotonicTime::now());
    }

    /// Duplicates the listening sockets of containers that a previous supervisor started into this process,
    /// so that the sockets stay open when those containers restart.
    pub fn recover_sockets<'a>(&mut self, in_use: impl Iterator<Item = &'a DesiredContainerInstance>) {
        for instance in in_use {
            if let Some(pid) = self.handles.get(&instance.name).and_then(|live| live.init_pid) {
                self.sockets.recover(instance, pid);
            }
        }
    }

    /// Returns the store of container records, which is used to find running containers.
    pub fn records(&self) -> &ContainerRecordStore {
        &self.records
    }

    /// Logs a failed start, queues the reason for the container's output log, and returns the failure event.
    pub fn report_start_failure(
        &mut self,
        name: &str,
        reason: &str,
        journal: &DaemonLogger,
    ) -> ContainerLifecycleEvent {
        journal.error(&format!("Container {name:?} could not be started: {reason}"));
        self.start_failures.push((name.to_string(), reason.to_string()));
        ContainerLifecycleEvent::Failed { counted: true }
    }

    /// Returns the name and reason of each start that has failed since the last call.
    pub fn take_start_failures(&mut self) -> Vec<(String, String)> {
        std::mem::take(&mut self.start_failures)
    }
}

fn is_reaped(pid: i32) -> bool {
    process::kill(pid, 0).is_err_and(|e| e.raw_os_error() == Some(libc::ESRCH))
}
