//! A simulated node, which applies roles as lithos does.
//!
//! The name of an image decides its behavior:
//!
//! | The name contains | Service | Job |
//! |---|---|---|
//! | `crashes`, `fails` | is in a crash loop | exits with code 3 |
//! | `hangs` | misses its readiness timeout | never exits |
//! | `errors` | is ready, but fails every request | |

use std::collections::{BTreeMap, BTreeSet};

use common::application::job_schedule::{JobSchedule, MAX_CLOCK_SKEW};
use common::lithos_config::ConfiguredProcessKind;
use common::metrics::job::JobState;
use sys::time::UnixTime;
use verwalter_model::application::data::DataReport;
use verwalter_model::application::input::{ReportedJobRun, ServiceInstanceCounts};
use verwalter_model::application::variables::ScheduledProcessEntry;

use super::data::DataDirectory;
use super::proxy::SimulatedProxy;
use crate::releases::input::ObservedNode;

const READINESS_TIMEOUT_STEPS: u32 = 5;

/// The behavior of the containers that does not depend on their release.
#[derive(Default)]
pub struct Conditions {
    /// The services and images that crash.
    pub crashing: BTreeSet<String>,
    /// Whether the other services crash while `db` is not ready.
    pub clients_need_database: bool,
    pub has_database: bool,
    /// The number of steps for which a job runs in addition to its first one.
    pub job_steps: u32,
    /// The number of steps that an instance needs to exit.
    pub stop_steps: u32,
}

impl Conditions {
    fn crashes(&self, entry: &ScheduledProcessEntry) -> bool {
        entry.image.contains("crashes")
            || entry.image.contains("fails")
            || self.crashing.contains(&entry.process)
            || self.crashing.contains(&entry.image)
    }
}

#[derive(Default)]
pub struct SimulatedService {
    pub entry: ScheduledProcessEntry,
    pub counts: ServiceInstanceCounts,
    /// The instances that a rolling update keeps until their replacement is ready.
    predecessor: Option<ScheduledProcessEntry>,
    age_steps: u32,
    remaining_stop_steps: u32,
    is_crashing: bool,
}

pub struct SimulatedJob {
    pub entry: ScheduledProcessEntry,
    pub state: JobState,
    age_steps: u32,
}

#[derive(Default)]
pub struct SimulatedNode {
    pub is_off: bool,
    pub is_isolated: bool,
    pub is_drained: bool,
    pub services: BTreeMap<String, SimulatedService>,
    pub jobs: BTreeMap<String, SimulatedJob>,
    pub directory: Option<DataDirectory>,
    pub data: DataReport,
    pub proxy: SimulatedProxy,
}

fn is_same_container(first: &ScheduledProcessEntry, second: &ScheduledProcessEntry) -> bool {
    (&first.image, &first.revision, &first.environ, &first.secrets)
        == (&second.image, &second.revision, &second.environ, &second.secrets)
        && first.recreation == second.recreation
}

impl SimulatedService {
    /// Returns the image that receives the requests.
    pub fn serving_image(&self) -> &str {
        &self.predecessor.as_ref().unwrap_or(&self.entry).image
    }

    /// Returns whether an instance has started.
    fn apply(&mut self, entry: &ScheduledProcessEntry, conditions: &Conditions) -> bool {
        let old = std::mem::replace(&mut self.entry, entry.clone());
        let is_replaced = old.instances == 0 || !is_same_container(&old, entry);
        if is_replaced {
            let serving = self
                .predecessor
                .take()
                .or((self.counts.ready > 0).then(|| old.clone()));
            self.predecessor = serving.filter(|_| entry.surge && entry.instances > 0);
            self.age_steps = 0;
        } else {
            self.age_steps += 1;
        }
        let is_resumed = self
            .predecessor
            .take_if(|kept| is_same_container(kept, entry))
            .is_some();
        self.age_steps += u32::from(is_resumed);

        let mut counts = ServiceInstanceCounts::default();
        if entry.instances < old.instances {
            (counts.stopping, self.remaining_stop_steps) =
                (old.instances - entry.instances, conditions.stop_steps);
        } else {
            counts.stopping = self.counts.stopping;
            self.remaining_stop_steps = self.remaining_stop_steps.saturating_sub(1);
        }
        if self.remaining_stop_steps == 0 {
            counts.stopping = 0;
        }

        let lacks_database =
            conditions.clients_need_database && !conditions.has_database && entry.process != "db";
        self.predecessor
            .take_if(|kept| lacks_database || conditions.crashes(kept));
        self.is_crashing = self.age_steps > 0 && (lacks_database || conditions.crashes(entry));
        let hangs = entry.image.contains("hangs");
        let (kept, new) = match self.predecessor {
            Some(_) => (entry.instances, 1),
            None => (0, entry.instances),
        };
        if self.is_crashing || hangs && self.age_steps >= READINESS_TIMEOUT_STEPS {
            (counts.ready, counts.failing) = (kept, new);
            counts.unready = if self.is_crashing { 0 } else { new };
        } else if hangs || self.age_steps == 0 {
            (counts.ready, counts.starting) = (kept, new);
        } else {
            counts.ready = entry.instances.min(old.instances);
            (counts.starting, self.predecessor) = (entry.instances - counts.ready, None);
        }
        self.counts = counts;
        entry.instances
            > if is_replaced && !is_resumed {
                0
            } else {
                old.instances
            }
    }
}

impl SimulatedNode {
    pub fn is_reachable(&self) -> bool {
        !self.is_off && !self.is_isolated
    }

    pub fn counts(&self, service: &str) -> ServiceInstanceCounts {
        self.services
            .get(service)
            .map(|service| service.counts)
            .unwrap_or_default()
    }

    pub fn is_ready(&self, service: &str) -> bool {
        self.counts(service).ready > 0
    }

    pub fn power_off(&mut self) {
        self.is_off = true;
        self.services.clear();
        for job in self
            .jobs
            .values_mut()
            .filter(|job| job.state == JobState::Running)
        {
            job.state = JobState::Interrupted;
        }
    }

    /// Returns the names of the entries that have started a container.
    pub fn apply(
        &mut self,
        entries: &BTreeMap<String, ScheduledProcessEntry>,
        conditions: &Conditions,
        now: UnixTime,
    ) -> Vec<String> {
        self.jobs.retain(|name, job| {
            let entry = entries.get(name);
            entry.is_some_and(|entry| *entry == job.entry || entry.timer.is_some())
        });
        self.services.retain(|name, service| {
            if entries.contains_key(name) {
                return true;
            }
            let removed = ScheduledProcessEntry {
                instances: 0,
                ..service.entry.clone()
            };
            service.apply(&removed, conditions);
            service.counts.stopping > 0
        });
        let started = entries.iter().filter(|(name, entry)| match entry.kind {
            ConfiguredProcessKind::Daemon => self
                .services
                .entry(name.to_string())
                .or_default()
                .apply(entry, conditions),
            ConfiguredProcessKind::Job if entry.timer.is_some() => {
                self.run_timer(name, entry, conditions, now)
            }
            ConfiguredProcessKind::Job => self.run_job(name, entry, conditions),
            ConfiguredProcessKind::Command => false,
        });
        started.map(|(name, _)| name.clone()).collect()
    }

    fn run_timer(
        &mut self,
        name: &str,
        entry: &ScheduledProcessEntry,
        conditions: &Conditions,
        now: UnixTime,
    ) -> bool {
        let timer = entry.timer.as_ref().unwrap();
        let mut since = UnixTime::from_secs(timer.since);
        if let Some(job) = self.jobs.get_mut(name) {
            let start = UnixTime::from_millis(job.entry.revision.as_ref().unwrap().parse().unwrap());
            if start <= now + MAX_CLOCK_SKEW {
                since = since.max(start);
            }
            if job.state == JobState::Running && entry.instances == 0 {
                job.state = JobState::Interrupted;
            } else if job.state == JobState::Running {
                let started = job.entry.clone();
                return self.run_job(name, &started, conditions);
            }
        }
        let schedule = JobSchedule::parse(&timer.schedule, timer.time_zone.as_deref()).unwrap();
        if entry.instances == 0 || schedule.next_after(since) > now {
            return false;
        }
        self.jobs.remove(name);
        let run = ScheduledProcessEntry {
            revision: Some(now.as_millis().to_string()),
            ..entry.clone()
        };
        self.run_job(name, &run, conditions)
    }

    fn run_job(&mut self, name: &str, entry: &ScheduledProcessEntry, conditions: &Conditions) -> bool {
        let Some(job) = self.jobs.get_mut(name) else {
            let job = SimulatedJob {
                entry: entry.clone(),
                state: JobState::Running,
                age_steps: 0,
            };
            self.jobs.insert(name.into(), job);
            return true;
        };
        job.age_steps += 1;
        if job.state == JobState::Running
            && job.age_steps > conditions.job_steps
            && !entry.image.contains("hangs")
        {
            job.state = if conditions.crashes(entry) {
                JobState::Failed
            } else {
                JobState::Done
            };
        }
        false
    }

    pub fn report(&self, id: &str, is_applied: bool, now: UnixTime) -> ObservedNode {
        let failing = || {
            self.services
                .values()
                .filter(|service| service.counts.failing > 0)
        };
        let jobs = self.jobs.iter().map(|(name, job)| {
            let run = ReportedJobRun {
                revision: job.entry.revision.clone().unwrap(),
                state: job.state,
                exit_code: (job.state == JobState::Failed).then_some(3),
                since: now,
            };
            (name.clone(), run)
        });
        let services = self
            .services
            .iter()
            .map(|(name, service)| (name.clone(), service.counts));
        ObservedNode {
            id: id.into(),
            is_up: true,
            is_drained: self.is_drained,
            is_applied,
            is_network_applied: is_applied,
            has_reported: true,
            errors: failing().count() as u32,
            has_crash_loop: failing().any(|service| service.is_crashing),
            services: services.collect(),
            jobs: jobs.collect(),
            data: Some(self.data.clone()),
            requests: self.proxy.report(),
            ..ObservedNode::default()
        }
    }
}
