//! Starts, signals, reaps and cleans up the containers that `lithos_tree` supervises.
//!
//! This module reports each state change as an event for a named container. The lifecycle state machine
//! decides how to react.

pub mod launcher;
pub mod leftovers;
pub mod live;
pub mod records;
pub mod sockets;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use self::launcher::Launcher;
use self::leftovers::Leftovers;
use self::live::{end_of, Live};
use self::records::Records;
use self::sockets::{Key, Sockets};
use super::lifecycle::{Alive, Behind, Event, Instance};
use super::takeover::handover::Life;
use crate::daemon::journal::Journal;
use crate::lithos::instance::origin::Origin;
use crate::lithos::knot::message::{self, Living, Outcome};
use crate::sys::monotonic;
use crate::sys::process::{self, Status};

/// The interval for polling the status file of an adopted container that has not yet reported readiness.
const AWAITED: u64 = 1000;
/// The kill timeout for a container whose `lithos_knot` is too old to report one.
///
/// This is the largest allowed `kill-timeout`, so that no container is killed early.
const UNKNOWN: u64 = 86_400_000;

/// The reason why a container's file descriptor became readable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sign {
    /// The container's `lithos_knot` has sent a message.
    Said,
    /// The container has exited.
    Gone,
}

/// Manages the processes, sockets and records of all supervised containers, keyed by `SANDBOX/PROCESS.N`.
#[derive(Debug)]
pub struct Containers {
    lives: BTreeMap<String, Live>,
    launcher: Launcher,
    sockets: Sockets,
    records: Records,
    leftovers: Leftovers,
    /// The monotonic time in milliseconds of the next readiness poll of adopted containers. `None` if no
    /// adopted container has yet to report readiness.
    looks_at: Option<u64>,
    /// The container name and reason of each failed start that has not yet been written to the output logs.
    start_failures: Vec<(String, String)>,
}

impl Containers {
    /// Creates a manager without any containers.
    pub fn new(launcher: Launcher, records: Records, leftovers: Leftovers) -> Containers {
        Containers {
            lives: BTreeMap::new(),
            launcher,
            sockets: Sockets::default(),
            records,
            leftovers,
            looks_at: None,
            start_failures: Vec::new(),
        }
    }

    /// Returns the file descriptors to poll, each with its container's name and the event that it signals.
    pub fn signs(&self) -> impl Iterator<Item = (BorrowedFd<'_>, &str, Sign)> {
        self.lives.iter().flat_map(|(name, live)| {
            let said = live.voice().map(|fd| (fd, name.as_str(), Sign::Said));
            let gone = live.end().map(|fd| (fd, name.as_str(), Sign::Gone));
            said.into_iter().chain(gone)
        })
    }

    /// Returns the monotonic time in milliseconds at which to call `poll_adopted_readiness`.
    pub fn deadline(&self) -> Option<u64> {
        self.looks_at
    }

    /// Returns whether no container is still being set up.
    pub fn are_made(&self) -> bool {
        self.lives.values().all(|live| live.outer.is_none())
    }

    /// Returns the names of the containers whose init PID is not known yet.
    pub fn starting(&self) -> Vec<String> {
        let starting = self.lives.iter().filter(|(_, live)| live.inner.is_none());
        starting.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the name and init PID of each running container.
    pub fn running(&self) -> impl Iterator<Item = (&str, i32)> {
        let lives = self.lives.iter();
        lives.filter_map(|(name, live)| Some((name.as_str(), live.inner?)))
    }

    /// Reads the status that the `lithos_knot` of a running container has written to disk.
    pub fn living(&self, name: &str) -> Option<Living> {
        self.records.living(name)
    }

    /// Returns the fingerprints of the files and the image from which a container was started.
    pub fn origin(&self, name: &str) -> Option<Origin> {
        self.lives.get(name)?.origin
    }

    /// Spawns `lithos_knot` for `instance`. `in_use` lists the running instances. Returns a failure event if
    /// the start fails.
    pub fn start(&mut self, instance: &Instance, in_use: &[&Instance], journal: &Journal) -> Option<Event> {
        let name = &instance.name;
        self.sockets.renew(instance, in_use.iter().copied());
        let opened = self.sockets.open_for(instance);
        let own = match opened.and_then(|()| Sockets::open_own(instance)) {
            Ok(own) => own,
            Err(why) => {
                journal.error(&format!("{name}: {why}"));
                self.start_failures.push((name.clone(), why.to_string()));
                return Some(Event::Failed { counted: false });
            }
        };
        let mut sockets = self.sockets.of(instance);
        sockets.extend(own.iter().map(|(fd, number)| (fd.as_fd(), *number)));
        let prepared = self.records.prepare(name);
        match prepared.and_then(|()| self.launcher.start(instance, &sockets)) {
            Ok((knot, channel)) => {
                journal.info(&format!("Starting container {name:?}"));
                self.lives.insert(name.clone(), Live::started(knot, channel));
                None
            }
            Err(e) => Some(self.not_started(name, &e.to_string(), journal)),
        }
    }

    /// Logs that `instance` must wait for another container to exit.
    ///
    /// If both are in the same sandbox, also copies the shared listening sockets from the other container.
    /// They may have been opened by a supervisor that has since died.
    pub fn wait(&mut self, instance: &Instance, behind: &Behind, journal: &Journal) {
        let Behind { name, what } = behind;
        journal.info(&format!(
            "Container {:?} will start after {name:?} exits, because both use {what}",
            instance.name
        ));
        let sandbox = |name: &str| name.split_once('/').map(|(sandbox, _)| sandbox.to_string());
        let other = self.lives.get(name).and_then(|live| live.inner);
        if let Some(pid) = other.filter(|_| sandbox(name) == sandbox(&instance.name)) {
            self.sockets.recover(instance, pid);
        }
    }

    /// Closes the listening sockets that no instance in `in_use` needs.
    pub fn keep_sockets<'a>(&mut self, in_use: impl Iterator<Item = &'a Instance>) {
        self.sockets.keep_only(in_use);
    }

    /// Reads pending messages from a container's `lithos_knot` and returns the resulting events.
    pub fn hear(&mut self, name: &str, journal: &Journal) -> Vec<Event> {
        let Some(live) = self.lives.get_mut(name) else {
            return Vec::new();
        };
        let mut events = live.hear(name, journal);
        // The init process may have been killed and reaped before `lithos_knot` reported its PID.
        let is_gone = |event: &Event| matches!(event, Event::Started(pid) if is_reaped(*pid));
        if events.iter().any(is_gone) {
            events.extend(self.end(name, None, journal));
        } else if live.is_lost() {
            self.lives.remove(name);
            events.push(self.not_started(
                name,
                "the helper process that starts the container exited unexpectedly; check the \
                     sandbox's log, and the kernel log for the OOM killer",
                journal,
            ));
        }
        events
    }

    /// Handles a container's exit. Returns the events for any unread messages, followed by the exit event.
    pub fn gone(&mut self, name: &str, status: Option<Status>, journal: &Journal) -> Vec<Event> {
        let live = self.lives.get_mut(name);
        let mut events = live.map(|live| live.hear(name, journal)).unwrap_or_default();
        events.extend(self.end(name, status, journal));
        events
    }

    fn end(&mut self, name: &str, status: Option<Status>, journal: &Journal) -> Option<Event> {
        let live = self.lives.remove(name)?;
        if let Some(why) = &live.failure {
            return Some(self.not_started(name, why, journal));
        }
        let written = || Outcome::parse(&self.records.exit_text(name)?).map(Box::new);
        let mut outcome = live.outcome.or_else(written);
        // An outcome with `restarts` set describes an in-place process restart, not the container's exit.
        if outcome.as_ref().is_none_or(|outcome| outcome.restarts) {
            if self.was_oom_killed(name, status) {
                outcome = Some(Box::new(Outcome::INIT_OOM_KILLED));
                journal.warn(&format!(
                    "{name}: the OOM killer killed the whole container; files in !Tmpfs volumes and /dev/shm \
                     count against memory-limit, so store less in them or raise the limit"
                ));
            }
            // The container was killed as a whole, possibly with `cgroup.kill`, so its cgroup must not be
            // reused.
            self.leftovers.give_up_group(name);
        }
        let normal = match status {
            Some(status) => status == Status::Exited(0),
            None => outcome.as_ref().is_some_and(|outcome| outcome.knot_code() == 0),
        };
        let how = match (&outcome, status) {
            (Some(outcome), _) => format!("{outcome}{}", outcome.cause()),
            (None, Some(status)) => message::shown(status),
            (None, None) => "exited with an unknown status".into(),
        };
        let line = format!(
            "Container {name:?} (pid: {}) {how}",
            live.inner.unwrap_or_default()
        );
        match normal {
            true => journal.info(&line),
            false => journal.error(&line),
        }
        Some(Event::Ended(end_of(normal, outcome.as_deref(), status)))
    }

    /// Returns whether the OOM killer killed the container's init process. `status` is `None` for an adopted
    /// container.
    fn was_oom_killed(&self, name: &str, status: Option<Status>) -> bool {
        let earlier_kills = || self.records.living(name)?.earlier_oom_kills;
        status.is_none_or(|status| status == Status::Signaled(libc::SIGKILL))
            && self.leftovers.oom_kills(name) > earlier_kills().unwrap_or(0)
    }

    /// Handles the exit of the child process `pid`. Returns the container's name and the resulting events, or
    /// `None` if the process belongs to no container.
    pub fn child_ended(
        &mut self,
        pid: i32,
        status: Status,
        journal: &Journal,
    ) -> Option<(String, Vec<Event>)> {
        let sets_up = |live: &Live| live.outer.as_ref().is_some_and(|child| child.pid == pid);
        let mut lives = self.lives.iter();
        let (name, live) = lives.find(|(_, live)| sets_up(live) || live.inner == Some(pid))?;
        let (name, is_knot) = (name.clone(), sets_up(live));
        let events = match is_knot {
            true => self.set_up(&name, status, journal),
            false => self.gone(&name, Some(status), journal),
        };
        Some((name, events))
    }

    /// Handles the exit of the `lithos_knot` process that set up a container, whether or not the setup
    /// succeeded.
    fn set_up(&mut self, name: &str, status: Status, journal: &Journal) -> Vec<Event> {
        let mut events = self.hear(name, journal);
        if let Some(live) = self.lives.get_mut(name) {
            live.outer = None;
            if live.inner.is_none() {
                let why = live.failure.take().unwrap_or_else(|| message::shown(status));
                self.lives.remove(name);
                events.push(self.not_started(name, &why, journal));
            }
        }
        events
    }

    /// Polls the status files of containers that were adopted before they reported readiness.
    ///
    /// Such containers have no channel to this supervisor. They write a result at the latest when
    /// `ready.timeout` expires.
    pub fn awaited(&mut self, now: u64, journal: &Journal) -> Vec<(String, Event)> {
        if self.looks_at.is_none_or(|at| at > now) {
            return Vec::new();
        }
        let mut told = Vec::new();
        for (name, live) in self.lives.iter_mut().filter(|(_, live)| live.awaited) {
            if let Some(is) = self.records.living(name).and_then(|living| living.ready) {
                live.awaited = false;
                told.push((name.clone(), live::ready(name, is, journal)));
            }
        }
        self.await_others(now + AWAITED);
        told
    }

    fn await_others(&mut self, at: u64) {
        self.looks_at = self.lives.values().any(|live| live.awaited).then_some(at);
    }

    /// Sends SIGTERM to a container and returns its kill timeout in milliseconds.
    pub fn stop(&self, name: &str, journal: &Journal) -> Option<u64> {
        let live = self.lives.get(name)?;
        journal.info(&format!("Stopping container {name:?}"));
        // Also send SIGCONT and thaw the cgroup. A stopped or frozen init process can neither handle SIGTERM
        // nor enforce the kill timeout.
        let sent = live
            .signal(libc::SIGTERM)
            .and_then(|()| live.signal(libc::SIGCONT));
        self.after_signal(name, sent, journal);
        let living = self.records.living(name);
        Some(living.map_or(UNKNOWN, |living| living.kill_timeout))
    }

    /// Sends SIGKILL to the init process of a container that has not exited in time, which kills the whole
    /// container.
    ///
    /// If the container's process has extended its stop timeout, sends nothing and returns the remaining time
    /// in milliseconds.
    pub fn kill(&self, name: &str, now: u64, journal: &Journal) -> Option<u64> {
        let live = self.lives.get(name)?;
        let until = self.records.living(name).and_then(|living| living.stops_until);
        if let Some(until) = until.filter(|until| *until > now) {
            return Some(until - now);
        }
        let pid = live.inner.unwrap_or_default();
        journal.warn(&format!(
            "Container {name:?} (pid: {pid}) is still running long after its kill-timeout; killing its \
             unresponsive init process"
        ));
        self.after_signal(name, live.signal(libc::SIGKILL), journal);
        None
    }

    fn after_signal(&self, name: &str, sent: io::Result<()>, journal: &Journal) {
        match sent {
            Err(e) if e.raw_os_error() != Some(libc::ESRCH) => {
                journal.error(&format!(
                    "cannot stop {name}: {e}; the container may still be running, so check with lithos ps"
                ));
            }
            _ => self.leftovers.thaw(name),
        }
    }

    /// Writes the on-disk record of a running container.
    pub fn record(&self, name: &str, pid: i32, state: Alive<'_>, journal: &Journal) {
        let in_group = self.leftovers.cgroups.is_some();
        let record = records::Record::of(name, pid, state, &self.launcher.master, in_group);
        let record = records::Record {
            origin: self.origin(name),
            ..record
        };
        if let Err(e) = self.records.write(&record) {
            journal.error(&format!(
                "cannot write the container record of {name}: {e}; the container keeps running, but a \
                 restarted supervisor uses this file to find it, so check free space and permissions \
                 in runtime-dir"
            ));
        }
    }

    /// Removes the record and state directory of an exited container. If `permanently` is set, also removes
    /// its cgroup.
    pub fn clean(&mut self, name: &str, for_good: bool, journal: &Journal) {
        if let Err(e) = self.records.remove(name) {
            journal.warn(&format!(
                "cannot remove the container record of {name}: {e}; the container has exited; check that \
                 runtime-dir is writable, then delete knots/{name}.json in it"
            ));
        }
        if let Err(e) = self.leftovers.clean(name, for_good) {
            journal.warn(&e);
        }
    }

    /// Removes the records, state directories and cgroups that belong neither to a container in `alive` nor
    /// to a running command.
    pub fn sweep(&mut self, alive: &BTreeSet<String>, journal: &Journal) {
        for name in self.leftovers.states_without(alive) {
            let _ = self.records.remove(&name);
        }
        let remarks = self.leftovers.sweep(alive);
        remarks.iter().for_each(|remark| journal.warn(remark));
    }

    /// Handles the exit of the child process `pid`. Returns `false` if it is not a cleanup helper.
    pub fn remover_ended(&mut self, pid: i32) -> bool {
        self.leftovers.remover_ended(pid)
    }

    /// Sets whether the containers' descriptors and the listening sockets survive `exec`, and returns their
    /// description for the new program.
    pub fn pass(&self, on: bool) -> (BTreeMap<String, Life>, Vec<(Key, i32)>) {
        let lives = self.lives.iter();
        let lives = lives.map(|(name, live)| (name.clone(), live.pass(on)));
        (lives.collect(), self.sockets.pass(on))
    }

    /// Takes over the containers and sockets that the previous program passed across `exec`.
    ///
    /// Returns the name and init PID of each container without a record. Records can be missing because they
    /// were deleted or because `runtime-dir` has changed.
    pub fn inherit(
        &mut self,
        lives: BTreeMap<String, Life>,
        sockets: Vec<(Key, i32)>,
        journal: &Journal,
    ) -> Vec<(String, i32)> {
        self.sockets.inherit(sockets);
        let lives = lives.into_iter();
        self.lives = lives.map(|(name, life)| (name, Live::inherited(life))).collect();
        self.await_others(monotonic::millis());
        let inits = self.lives.iter();
        let inits = inits.filter_map(|(name, live)| Some((name.clone(), live.inner?)));
        let lost: Vec<(String, i32)> = inits.filter(|(name, _)| !self.records.has(name)).collect();
        for (name, _) in &lost {
            if let Err(e) = self.records.prepare(name) {
                journal.error(&format!(
                    "cannot create the container record of {name}: {e}; the container keeps running, \
                     but a restarted supervisor uses this file to find it, so check free space and \
                     permissions in runtime-dir"
                ));
            }
        }
        lost
    }

    /// Starts supervising a container that was already running.
    pub fn adopt(&mut self, name: &str, live: Live) {
        self.lives.insert(name.to_string(), live);
        self.await_others(monotonic::millis());
    }

    /// Copies the listening sockets of adopted containers into this process.
    pub fn recover_sockets<'a>(&mut self, in_use: impl Iterator<Item = &'a Instance>) {
        for instance in in_use {
            if let Some(pid) = self.lives.get(&instance.name).and_then(|live| live.inner) {
                self.sockets.recover(instance, pid);
            }
        }
    }

    /// Returns the store of container records, which is used to find running containers.
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// Logs a failed start, queues the reason for the container's output log, and returns the failure event.
    fn not_started(&mut self, name: &str, why: &str, journal: &Journal) -> Event {
        journal.error(&format!("Container {name:?} could not be started: {why}"));
        self.start_failures.push((name.to_string(), why.to_string()));
        Event::Failed { counted: true }
    }

    /// Returns the name and reason of each start that has failed since the last call.
    pub fn take_start_failures(&mut self) -> Vec<(String, String)> {
        std::mem::take(&mut self.start_failures)
    }

    /// Returns the parent directory of the containers' state directories.
    pub fn states(&self) -> &std::path::Path {
        &self.leftovers.state
    }
}

fn is_reaped(pid: i32) -> bool {
    process::kill(pid, 0).is_err_and(|e| e.raw_os_error() == Some(libc::ESRCH))
}
