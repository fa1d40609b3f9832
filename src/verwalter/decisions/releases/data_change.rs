//! Records that a release job has run, and explains what that means for the data.

use serde_derive::{Deserialize, Serialize};
use verwalter_model::application::status::ApplicationJobState::{Done, Interrupted};

use super::ReleaseMachine;

/// The first job that has run since the last release with a verdict. That release may not fit the data any more.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DataChange {
    job: String,
    /// The ID of the backup from before the job.
    backup: Option<String>,
}

impl ReleaseMachine<'_> {
    pub(super) fn record_data_change(&mut self) {
        // The next deployment replaces the data of a copy.
        if self.is_copy() {
            return;
        }
        let (state, records) = (&self.state, &mut self.records);
        let job = records.runs.iter().find(|(name, run)| {
            let has_run =
                run.has_started || run.exit_code.is_some() || matches!(run.state, Done | Interrupted);
            let is_current = run.is_active() || run.version == state.candidate && !run.is_outdated;
            let has_predecessor = state.watch.is_some() || !["", &*run.version].contains(&&*state.running);
            run.entry == **name && has_run && is_current && has_predecessor
        });
        if let Some((name, run)) = job {
            records.data_change.get_or_insert_with(|| DataChange {
                job: name.clone(),
                backup: records.backups.before_releases.get(&run.version).cloned(),
            });
        }
    }

    /// Returns the sentences that end the reason of each failure after a job.
    pub(super) fn data_warning(&self) -> String {
        let Some(DataChange { job, backup }) = &self.records.data_change else {
            return String::new();
        };
        let next_step = match backup {
            Some(id) => format!("; {}", self.restore_hint(id)),
            None if self.records.data.is_some() => "; no backup was taken before it".into(),
            None => String::new(),
        };
        format!(". Job {job} may have changed the data{next_step}")
    }

    /// Like `data_warning`, for a failure that also suggests a migration by one of the services of `version`.
    pub(super) fn migration_warning(&self, version: &str) -> String {
        match self.records.backups.before_releases.get(version) {
            Some(id) if self.records.data_change.is_none() => {
                format!(
                    ". {version} may have migrated the data; {}",
                    self.restore_hint(id)
                )
            }
            _ => self.data_warning(),
        }
    }

    fn restore_hint(&self, backup: &str) -> String {
        format!(
            "to return to the backup from before it, run `vagga restore --on {} {backup} --with-release`, which \
             discards later writes",
            self.input.name
        )
    }
}
