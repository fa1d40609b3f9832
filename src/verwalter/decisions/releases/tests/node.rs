//! A simulated node, which applies roles as lithos does.

use std::collections::BTreeMap;

use common::metrics::job::JobState;
use sys::time::UnixTime;
use verwalter_model::application::data::DataReport;
use verwalter_model::application::input::{ReportedJobRun, ServiceInstanceCounts};
use verwalter_model::application::variables::{ScheduledProcessEntry, ScheduledProcessKind};

use crate::releases::input::ObservedNode;

/// The name of an image decides its behavior: it may contain `crashes`, `fails` or `hangs`. The image `db.N`
/// upgrades its files to format N, and cannot read a newer format.
#[derive(Default)]
pub struct SimulatedNode {
    pub is_off: bool,
    pub is_isolated: bool,
    pub services: BTreeMap<String, (ScheduledProcessEntry, ServiceInstanceCounts)>,
    pub jobs: BTreeMap<String, (ScheduledProcessEntry, JobState)>,
    pub data_format: u32,
    pub data: Option<DataReport>,
    /// The image of the last migration of this node's database.
    pub migrated_by: Option<String>,
}

pub fn data_format(entry: &ScheduledProcessEntry) -> Option<u32> {
    entry.image.strip_prefix("db.")?.parse().ok()
}

impl SimulatedNode {
    pub fn is_reachable(&self) -> bool {
        !self.is_off && !self.is_isolated
    }

    pub fn is_ready(&self, service: &str) -> bool {
        self.services
            .get(service)
            .is_some_and(|(_, counts)| counts.ready > 0)
    }

    pub fn power_off(&mut self) {
        self.is_off = true;
        self.services.clear();
        for (_, state) in self
            .jobs
            .values_mut()
            .filter(|(_, state)| *state == JobState::Running)
        {
            *state = JobState::Interrupted;
        }
    }

    /// Returns the jobs that have started.
    pub fn apply(
        &mut self,
        entries: &BTreeMap<String, ScheduledProcessEntry>,
        is_database_down: bool,
    ) -> Vec<ScheduledProcessEntry> {
        self.services.retain(|name, _| entries.contains_key(name));
        self.jobs.retain(|name, (job, _)| entries.get(name) == Some(job));
        let mut started = Vec::new();
        for (name, entry) in entries {
            match (entry.kind, self.jobs.get_mut(name)) {
                (ScheduledProcessKind::Daemon, _) => self.run_service(entry, is_database_down),
                (ScheduledProcessKind::Job, None) => {
                    self.jobs.insert(name.clone(), (entry.clone(), JobState::Running));
                    started.push(entry.clone());
                }
                (ScheduledProcessKind::Job, Some((_, state @ JobState::Running)))
                    if !entry.image.contains("hangs") =>
                {
                    *state = if entry.image.contains("fails") {
                        JobState::Failed
                    } else {
                        JobState::Done
                    };
                }
                _ => {}
            }
        }
        started
    }

    fn run_service(&mut self, entry: &ScheduledProcessEntry, is_database_down: bool) {
        let mut counts = ServiceInstanceCounts::default();
        let format = data_format(entry).unwrap_or(self.data_format);
        if self
            .services
            .get(&entry.process)
            .is_none_or(|(old, _)| old.image != entry.image)
        {
            counts.starting = entry.instances;
        } else if is_database_down || entry.image.contains("crashes") || format < self.data_format {
            counts.failing = entry.instances;
        } else {
            (counts.ready, self.data_format) = (entry.instances, format);
        }
        self.services
            .insert(entry.process.clone(), (entry.clone(), counts));
    }

    pub fn report(&self, id: &str, is_applied: bool, now: UnixTime) -> ObservedNode {
        let errors = self
            .services
            .values()
            .filter(|(_, counts)| counts.failing > 0)
            .count() as u32;
        let jobs = self.jobs.iter().map(|(name, (entry, state))| {
            (
                name.clone(),
                ReportedJobRun {
                    revision: entry.revision.clone().unwrap(),
                    state: *state,
                    exit_code: None,
                    since: now,
                },
            )
        });
        ObservedNode {
            id: id.into(),
            is_up: true,
            is_applied,
            is_network_applied: is_applied,
            has_reported: true,
            errors,
            has_crash_loop: errors > 0,
            services: self
                .services
                .iter()
                .map(|(name, (_, counts))| (name.clone(), *counts))
                .collect(),
            jobs: jobs.collect(),
            data: self.data.clone(),
            ..ObservedNode::default()
        }
    }
}
