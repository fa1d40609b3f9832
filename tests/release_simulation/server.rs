//! A simulated server, which runs the entries of a role as lithos does, and knows the truth about its data.

use std::collections::{BTreeMap, BTreeSet};

use common::daemon::page_request::{PageState, is_response};
use common::lithos_config::ConfiguredProcessKind;
use common::metrics::job::JobState;
use verwalter_model::application::input::{ReportedJobRun, ServiceInstanceCounts};
use verwalter_model::application::variables::ScheduledProcessEntry;

use super::Violation;
use super::project::{Code, Flaw, Lock, Program, ReleasedProgram, ReleasedPrograms};

const BOOT_SECS: u64 = 2;
const LOCK_SECS: u64 = 45;
const STOP_SECS: u64 = 4;
const READINESS_TIMEOUT_SECS: u64 = 60;
const REFUSAL_TIMEOUT_SECS: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Page {
    Root,
    /// This page needs the payment provider.
    Checkout,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum InstanceState {
    Starting,
    Ready,
    Unready,
    CrashLoop,
    StoppingUntil(u64),
}

#[derive(Clone)]
struct Instance {
    service: String,
    /// The entry at the start of the container.
    entry: ScheduledProcessEntry,
    released: ReleasedProgram,
    state: InstanceState,
    started_at: u64,
    is_listening: bool,
    has_refused_schema: bool,
    refused_since: Option<u64>,
}

impl Instance {
    fn is_stopping(&self) -> bool {
        matches!(self.state, InstanceState::StoppingUntil(_))
    }

    fn matches(&self, entry: &ScheduledProcessEntry) -> bool {
        (&self.entry.image, &self.entry.revision) == (&entry.image, &entry.revision)
    }
}

#[derive(Default)]
pub struct Server {
    pub now_secs: u64,
    pub programs: ReleasedPrograms,
    pub is_provider_down: bool,
    pub volumes: BTreeSet<String>,
    pub jobs: BTreeMap<String, ReportedJobRun>,
    pub violations: BTreeSet<Violation>,
    instances: Vec<Instance>,
    /// The schema and the file format by database volume. An empty name stands for the data outside a database.
    schemas: BTreeMap<String, u32>,
    formats: BTreeMap<String, u32>,
    /// The builds that have completed their slow first start.
    started_builds: BTreeSet<u32>,
    /// The time for which the newest server has been running during an upgrade of its database.
    pub upgrade_overlap_secs: u64,
    setup_count: u32,
    /// The time at which the running job releases its lock.
    locked_until: Option<u64>,
}

impl Server {
    pub fn apply(&mut self, entries: &BTreeMap<String, ScheduledProcessEntry>) {
        let now = self.now_secs;
        self.instances
            .retain(|instance| !matches!(instance.state, InstanceState::StoppingUntil(end) if end <= now));
        for index in 0..self.instances.len() {
            let instance = &self.instances[index];
            let entry = entries.get(&instance.service).filter(|entry| entry.instances > 0);
            let is_kept = entry.is_some_and(|entry| {
                let is_replaced = self.instances.iter().any(|other| {
                    other.service == instance.service
                        && other.matches(entry)
                        && other.state == InstanceState::Ready
                });
                instance.matches(entry)
                    || entry.surge && instance.state == InstanceState::Ready && !is_replaced
            });
            if !is_kept && !instance.is_stopping() {
                self.stop(index);
            }
        }
        self.jobs.retain(|name, _| entries.contains_key(name));
        for (name, entry) in entries {
            let released = self.programs[&(entry.image.clone(), entry.process.clone())].clone();
            match entry.kind {
                ConfiguredProcessKind::Daemon if entry.instances > 0 => self.start(name, entry, released),
                ConfiguredProcessKind::Job => self.run_job(name, entry, released),
                _ => {}
            }
        }
        for index in 0..self.instances.len() {
            let mut instance = self.instances[index].clone();
            if !instance.is_stopping() {
                self.advance(&mut instance);
                self.instances[index] = instance;
            }
        }
    }

    fn stop(&mut self, index: usize) {
        let instance = &mut self.instances[index];
        let is_migrating = match &instance.released.program {
            Program::Server(code) => code.flaw.is_none() && !self.started_builds.contains(&code.build),
            Program::Database(database) => self.formats.get(&database.volume) < Some(&database.version),
            _ => false,
        };
        if is_migrating && !instance.released.volumes.is_empty() && instance.state != InstanceState::CrashLoop
        {
            self.violations.insert(Violation::KilledMigration);
        }
        instance.state = InstanceState::StoppingUntil(self.now_secs + STOP_SECS);
    }

    fn start(&mut self, name: &str, entry: &ScheduledProcessEntry, released: ReleasedProgram) {
        let shares_volume = |other: &Instance| {
            released
                .volumes
                .iter()
                .any(|own| other.released.volumes.contains(own))
        };
        let must_wait = self.instances.iter().any(|other| match other.service == name {
            true => other.matches(entry) && !other.is_stopping() || !entry.surge,
            // lithos waits for a container that will exit, but not for one that stays configured.
            false => other.is_stopping() && shares_volume(other),
        });
        if must_wait {
            return;
        }
        if self.instances.iter().any(shares_volume) {
            self.violations.insert(Violation::SecondWriter);
        }
        if let Program::Database(database) = &released.program {
            if self.formats.get(&database.volume) > Some(&database.version) {
                self.violations.insert(Violation::DowngradedDatabase);
            }
            // The names of the volumes sort by their age.
            if self.formats.keys().any(|volume| *volume > database.volume) {
                self.violations.insert(Violation::DetachedVolumeReturned);
            }
        }
        self.volumes.extend(released.volumes.iter().cloned());
        self.instances.push(Instance {
            service: name.into(),
            entry: entry.clone(),
            released,
            state: InstanceState::Starting,
            started_at: self.now_secs,
            is_listening: false,
            has_refused_schema: false,
            refused_since: None,
        });
    }

    fn run_job(&mut self, name: &str, entry: &ScheduledProcessEntry, released: ReleasedProgram) {
        let revision = entry.revision.clone().unwrap();
        let run = self.jobs.get(name);
        if run.is_some_and(|run| run.revision == revision && run.state != JobState::Running) {
            return;
        }
        self.volumes.extend(released.volumes);
        let mut state = JobState::Done;
        if let Program::Migration(code) = &released.program {
            let unlock_at = code
                .lock
                .map(|_| self.locked_until.unwrap_or(self.now_secs + LOCK_SECS));
            self.locked_until = unlock_at.filter(|at| self.now_secs < *at);
            match self.store_of(code) {
                _ if self.locked_until.is_some() => state = JobState::Running,
                _ if code.lock == Some(Lock::ThenFails) => state = JobState::Failed,
                Some(store) => drop(self.schemas.insert(store, code.schema)),
                None => state = JobState::Failed,
            }
        } else {
            self.setup_count += 1;
            if self.setup_count > 1 && !self.volumes.is_empty() {
                self.violations.insert(Violation::RepeatedSetup);
            }
        }
        let run = ReportedJobRun {
            revision,
            state,
            exit_code: (state != JobState::Running).then_some(i32::from(state == JobState::Failed)),
            since: Default::default(),
        };
        self.jobs.insert(name.into(), run);
    }

    /// Returns the key of the schema that `code` uses, or `None` if its database is down.
    fn store_of(&self, code: &Code) -> Option<String> {
        let Some(name) = code.database else {
            return Some(String::new());
        };
        let database = self.backend(name).filter(|instance| instance.is_listening)?;
        database.released.volumes.first().cloned()
    }

    fn schema_of(&self, code: &Code) -> Option<u32> {
        Some(
            self.schemas
                .get(&self.store_of(code)?)
                .copied()
                .unwrap_or_default(),
        )
    }

    fn crashes(&self, instance: &Instance) -> bool {
        let cannot_start = |code: &Code| match self.schema_of(code) {
            Some(schema) => code.migrates_at_start && schema > code.schema,
            None => true,
        };
        match &instance.released.program {
            Program::Server(code) => {
                code.flaw == Some(Flaw::Crashes)
                    || code.exits_without_database && !instance.is_listening && cannot_start(code)
            }
            Program::Worker(code) => {
                code.flaw == Some(Flaw::WorkerCrashes)
                    && self.now_secs >= instance.started_at + code.worker_crash_secs
            }
            _ => false,
        }
    }

    /// Returns whether the program has finished its start, which may include a migration or an upgrade.
    fn finish_start(&mut self, instance: &Instance) -> bool {
        let age = self.now_secs - instance.started_at;
        match &instance.released.program {
            Program::Server(code) => {
                let is_first = !self.started_builds.contains(&code.build);
                let store = self.store_of(code).filter(|_| code.flaw != Some(Flaw::Hangs));
                let Some(store) = store.filter(|_| age >= if is_first { code.start_secs } else { BOOT_SECS })
                else {
                    return false;
                };
                self.started_builds.insert(code.build);
                let schema = self.schemas.entry(store).or_default();
                if code.migrates_at_start {
                    *schema = code.schema.max(*schema);
                }
                true
            }
            Program::Database(database) => {
                let is_upgrade = self
                    .formats
                    .get(&database.volume)
                    .is_some_and(|old| *old < database.version);
                let has_finished = age
                    >= if is_upgrade {
                        database.upgrade_secs
                    } else {
                        BOOT_SECS
                    };
                if has_finished && is_upgrade {
                    let is_server = |other: &&Instance| matches!(other.released.program, Program::Server(_));
                    let server =
                        self.instances.iter().rfind(is_server).filter(|server| {
                            !server.is_listening && server.state != InstanceState::CrashLoop
                        });
                    self.upgrade_overlap_secs = server.map_or(0, |server| self.now_secs - server.started_at);
                }
                if has_finished {
                    self.formats.insert(database.volume.clone(), database.version);
                }
                has_finished
            }
            _ => age >= BOOT_SECS,
        }
    }

    fn advance(&mut self, instance: &mut Instance) {
        let now = self.now_secs;
        if now > instance.started_at && self.crashes(instance) {
            instance.state = InstanceState::CrashLoop;
            return;
        }
        if instance.state == InstanceState::CrashLoop {
            (instance.state, instance.started_at) = (InstanceState::Starting, now);
        }
        if !instance.is_listening && self.finish_start(instance) {
            instance.is_listening = true;
            instance.has_refused_schema = matches!(&instance.released.program, Program::Server(code)
                if code.migrates_at_start && code.hangs_on_newer_schema && self.schema_of(code) > Some(code.schema));
        }
        if instance.state == InstanceState::Ready {
            return;
        }
        let check = instance.entry.start_check.clone().unwrap_or_default();
        let page = match instance.is_listening {
            _ if !instance.released.has_readiness_check && now > instance.started_at => PageState::Working,
            true if check.urls.is_empty() => PageState::Working,
            true if check.accepts_any_status && is_response(self.respond(instance, Page::Root)) => {
                PageState::Working
            }
            true if check.served_urls.is_empty() => PageState::of(self.respond(instance, Page::Root)),
            true => PageState::after_success(self.respond(instance, Page::Root)),
            false => PageState::Starting,
        };
        instance.refused_since = (page == PageState::Failing).then(|| instance.refused_since.unwrap_or(now));
        let has_timed_out = match instance.refused_since {
            Some(since) => now >= since + REFUSAL_TIMEOUT_SECS,
            None => !check.awaits_response && now >= instance.started_at + READINESS_TIMEOUT_SECS,
        };
        if page == PageState::Working {
            instance.state = InstanceState::Ready;
        } else if has_timed_out {
            instance.state = InstanceState::Unready;
        }
    }

    /// Returns the instance to which the load balancer sends connections.
    fn backend(&self, service: &str) -> Option<&Instance> {
        let instances = self
            .instances
            .iter()
            .filter(|instance| instance.service == service);
        let running = instances.filter(|instance| !instance.is_stopping());
        running.max_by_key(|instance| (instance.state == InstanceState::Ready, instance.is_listening))
    }

    fn respond(&self, instance: &Instance, page: Page) -> u16 {
        match &instance.released.program {
            _ if !instance.is_listening => 502,
            _ if instance.has_refused_schema => 0,
            Program::Server(code) => {
                let is_page_broken = match page {
                    Page::Root => {
                        code.flaw == Some(Flaw::FailsHomePage)
                            || self.is_provider_down && code.home_page_needs_provider
                    }
                    Page::Checkout => code.flaw == Some(Flaw::FailsOnePage) || self.is_provider_down,
                };
                let fails = self.schema_of(code) != Some(code.schema)
                    || self.locked_until.is_some()
                    || code.flaw == Some(Flaw::FailsAllPages)
                    || is_page_broken;
                if fails { 500 } else { 200 }
            }
            _ => self.request("app", page),
        }
    }

    pub fn request(&self, service: &str, page: Page) -> u16 {
        self.backend(service)
            .map_or(502, |instance| self.respond(instance, page))
    }

    /// Returns whether a server of this build has not exited yet.
    pub fn runs_build(&self, build: u32) -> bool {
        let mut programs = self.instances.iter().map(|instance| &instance.released.program);
        programs.any(|program| matches!(program, Program::Server(code) if code.build == build))
    }

    /// Returns whether the visitors' requests go to a server of this build.
    pub fn serves_build(&self, build: u32) -> bool {
        let program = self.backend("app").map(|instance| &instance.released.program);
        matches!(program, Some(Program::Server(code)) if code.build == build)
    }

    /// Returns whether an outage of the provider would fail the home page that the visitors get now.
    pub fn home_page_needs_provider(&self) -> bool {
        let program = self.backend("app").map(|instance| &instance.released.program);
        matches!(program, Some(Program::Server(code)) if code.home_page_needs_provider)
    }

    pub fn has_crash_loop(&self) -> bool {
        self.instances
            .iter()
            .any(|instance| instance.state == InstanceState::CrashLoop)
    }

    pub fn counts(&self) -> BTreeMap<String, ServiceInstanceCounts> {
        let mut all = BTreeMap::<_, ServiceInstanceCounts>::new();
        for instance in &self.instances {
            let counts = all.entry(instance.service.clone()).or_default();
            let is_blocked =
                self.locked_until.is_some() && matches!(instance.released.program, Program::Server(_));
            match instance.state {
                InstanceState::Starting => {
                    counts.starting += 1;
                    counts.starting_secs = (self.now_secs - instance.started_at) as u32;
                }
                InstanceState::Ready if is_blocked => counts.failing += 1,
                InstanceState::Ready => counts.ready += 1,
                InstanceState::Unready | InstanceState::CrashLoop => counts.failing += 1,
                InstanceState::StoppingUntil(_) => counts.stopping += 1,
            }
            counts.unready += u32::from(instance.state == InstanceState::Unready);
        }
        all
    }
}
