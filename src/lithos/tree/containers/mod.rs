//! The containers of a machine as the tree sees them: starts, signals, ends, and what is left. What happens
//! to them is told as [`Event`]s by name; what to do about that, the machine decides.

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

/// Time between two looks at what a container that was taken over says of itself, milliseconds.
const AWAITED: u64 = 1000;
/// Time to end for a container whose own is unknown, since its knot is of an older version, milliseconds: the
/// longest `kill-timeout` there is, so that nothing is killed before its time.
const UNKNOWN: u64 = 86_400_000;

/// What became ready of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sign {
    /// Its knot has said something.
    Said,
    /// It has ended.
    Gone,
}

/// All of them, by name `SB/PROC.N`.
#[derive(Debug)]
pub struct Containers {
    lives: BTreeMap<String, Live>,
    launcher: Launcher,
    sockets: Sockets,
    records: Records,
    leftovers: Leftovers,
    /// When the records of those are looked at next that were taken over before they were ready, milliseconds
    /// of the monotonic clock; `None` = there are none.
    looks_at: Option<u64>,
    /// Failed starts, by name and with the reason, that are not yet in the output logs.
    start_failures: Vec<(String, String)>,
}

impl Containers {
    /// None yet.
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

    /// What to wait for.
    pub fn signs(&self) -> impl Iterator<Item = (BorrowedFd<'_>, &str, Sign)> {
        self.lives.iter().flat_map(|(name, live)| {
            let said = live.voice().map(|fd| (fd, name.as_str(), Sign::Said));
            let gone = live.end().map(|fd| (fd, name.as_str(), Sign::Gone));
            said.into_iter().chain(gone)
        })
    }

    /// When to look at those that [`awaited`](Containers::awaited) tells about, milliseconds of the monotonic
    /// clock.
    pub fn deadline(&self) -> Option<u64> {
        self.looks_at
    }

    /// None is being set up.
    pub fn are_made(&self) -> bool {
        self.lives.values().all(|live| live.outer.is_none())
    }

    /// Names of the containers whose init is not known yet.
    pub fn starting(&self) -> Vec<String> {
        let starting = self.lives.iter().filter(|(_, live)| live.inner.is_none());
        starting.map(|(name, _)| name.clone()).collect()
    }

    /// Names and inits of those that run.
    pub fn running(&self) -> impl Iterator<Item = (&str, i32)> {
        let lives = self.lives.iter();
        lives.filter_map(|(name, live)| Some((name.as_str(), live.inner?)))
    }

    /// What the knot of a container that runs says of itself.
    pub fn living(&self, name: &str) -> Option<Living> {
        self.records.living(name)
    }

    /// What a container was made from.
    pub fn origin(&self, name: &str) -> Option<Origin> {
        self.lives.get(name)?.origin
    }

    /// Starts a knot. `in_use` are the instances that run. `Some`: it was impossible.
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

    /// Logs which other container a container waits for. Sockets of its sandbox that the other one has are for
    /// it, also if a tree that died had opened them.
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

    /// Closes the sockets that none of these instances needs.
    pub fn keep_sockets<'a>(&mut self, in_use: impl Iterator<Item = &'a Instance>) {
        self.sockets.keep_only(in_use);
    }

    /// What a knot has said.
    pub fn hear(&mut self, name: &str, journal: &Journal) -> Vec<Event> {
        let Some(live) = self.lives.get_mut(name) else {
            return Vec::new();
        };
        let mut events = live.hear(name, journal);
        // It was killed at once, and reaped before the knot had told us whose it was.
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

    /// A container has ended: what its knot has said before, and the end.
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
        // The record of a process that was to be restarted in place does not describe the exit of the container.
        if outcome.as_ref().is_none_or(|outcome| outcome.restarts) {
            if self.was_oom_killed(name, status) {
                outcome = Some(Box::new(Outcome::INIT_OOM_KILLED));
                journal.warn(&format!(
                    "{name}: the OOM killer killed the whole container; files in !Tmpfs volumes and /dev/shm \
                     count against memory-limit, so store less in them or raise the limit"
                ));
            }
            // Killed as a whole.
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

    /// Whether the OOM killer ended the init of a container. An adopted container has no exit status.
    fn was_oom_killed(&self, name: &str, status: Option<Status>) -> bool {
        let earlier_kills = || self.records.living(name)?.earlier_oom_kills;
        status.is_none_or(|status| status == Status::Signaled(libc::SIGKILL))
            && self.leftovers.oom_kills(name) > earlier_kills().unwrap_or(0)
    }

    /// A child has ended: whose it was, and what there is to tell. `None`: it is of no container.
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

    /// The knot that set a container up has ended, with or without success.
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

    /// Reads the records of containers that were taken over before they were ready: they have no other way to
    /// report that. They do so at the latest after their `ready.timeout`.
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

    /// Asks a container to end. The result: how long it has for that, milliseconds.
    pub fn stop(&self, name: &str, journal: &Journal) -> Option<u64> {
        let live = self.lives.get(name)?;
        journal.info(&format!("Stopping container {name:?}"));
        // A stopped or frozen process does not handle the signal, and no other process knows when it is time
        // to kill.
        let sent = live
            .signal(libc::SIGTERM)
            .and_then(|()| live.signal(libc::SIGCONT));
        self.after_signal(name, sent, journal);
        let living = self.records.living(name);
        Some(living.map_or(UNKNOWN, |living| living.kill_timeout))
    }

    /// Kills the init of a container, and with it everything inside: it should have done that itself by now.
    /// `Some`: its process has asked for more time since, and has it, milliseconds.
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

    /// Writes the record of a container that runs.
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

    /// Removes what is left of a container.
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

    /// Removes what belongs neither to these names nor to a running command.
    pub fn sweep(&mut self, alive: &BTreeSet<String>, journal: &Journal) {
        for name in self.leftovers.states_without(alive) {
            let _ = self.records.remove(&name);
        }
        let remarks = self.leftovers.sweep(alive);
        remarks.iter().for_each(|remark| journal.warn(remark));
    }

    /// A child ended. `false`: it has not removed anything.
    pub fn remover_ended(&mut self, pid: i32) -> bool {
        self.leftovers.remover_ended(pid)
    }

    /// Marks what goes through the exec (or takes that back), and describes it: containers, and sockets by
    /// number.
    pub fn pass(&self, on: bool) -> (BTreeMap<String, Life>, Vec<(Key, i32)>) {
        let lives = self.lives.iter();
        let lives = lives.map(|(name, live)| (name.clone(), live.pass(on)));
        (lives.collect(), self.sockets.pass(on))
    }

    /// Takes over those of the former program. The result: names and inits of those without a record, since
    /// the records may have been removed, or the runtime directory is another one.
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

    /// Takes over one that was found running.
    pub fn adopt(&mut self, name: &str, live: Live) {
        self.lives.insert(name.to_string(), live);
        self.await_others(monotonic::millis());
    }

    /// Takes back the sockets of those that were found running.
    pub fn recover_sockets<'a>(&mut self, in_use: impl Iterator<Item = &'a Instance>) {
        for instance in in_use {
            if let Some(pid) = self.lives.get(&instance.name).and_then(|live| live.inner) {
                self.sockets.recover(instance, pid);
            }
        }
    }

    /// The directory of records, for those who look for running containers.
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// Logs a container whose process has never run.
    fn not_started(&mut self, name: &str, why: &str, journal: &Journal) -> Event {
        journal.error(&format!("Container {name:?} could not be started: {why}"));
        self.start_failures.push((name.to_string(), why.to_string()));
        Event::Failed { counted: true }
    }

    /// Returns the name and reason of each start that has failed since the last call.
    pub fn take_start_failures(&mut self) -> Vec<(String, String)> {
        std::mem::take(&mut self.start_failures)
    }

    /// Base of the state directories.
    pub fn states(&self) -> &std::path::Path {
        &self.leftovers.state
    }
}

fn is_reaped(pid: i32) -> bool {
    process::kill(pid, 0).is_err_and(|e| e.raw_os_error() == Some(libc::ESRCH))
}
