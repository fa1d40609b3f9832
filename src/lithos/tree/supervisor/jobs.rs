//! Connects the supervisor's event loop to the stored and published runs of jobs.

use super::NodeContainerSupervisor;
use crate::instance::ContainerInstanceConfig;
use crate::tree::lifecycle::{ContainerLifecycleEvent, DesiredContainerInstance, split_name};

impl NodeContainerSupervisor {
    /// Records the start of `instance` if it is a job. Returns a failure event if the job must not start.
    pub(super) fn record_job_start(
        &mut self,
        instance: &DesiredContainerInstance,
    ) -> Option<ContainerLifecycleEvent> {
        let (key, _) =
            split_name(&instance.name).filter(|_| ContainerInstanceConfig::is_job(&instance.json))?;
        let reason = self.jobs.record_start(key, &instance.json).err()?;
        Some(
            self.containers
                .report_start_failure(&instance.name, &reason, &self.journal),
        )
    }

    /// Records the result if `event` ends a job. Call this before the state machine handles the event, because it
    /// may start the next run.
    pub(super) fn record_job_event(&mut self, name: &str, event: &ContainerLifecycleEvent) {
        if let Some((key, 0)) = split_name(name) {
            self.jobs
                .record_event(key, event, self.lifecycle.is_stop_requested(name));
            self.save_jobs();
        }
    }

    /// Drops the runs of removed jobs, and publishes the others.
    pub(super) fn publish_jobs(&mut self) {
        self.jobs.retain(|key| self.lifecycle.has_started_job(key));
        self.save_jobs();
        if let Err(e) = self.publisher.publish_jobs(self.jobs.statuses()) {
            self.journal.error(&e);
        }
    }

    fn save_jobs(&mut self) {
        if let Err(e) = self.jobs.save() {
            self.journal.error(&e);
        }
    }
}
