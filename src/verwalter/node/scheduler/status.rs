//! The status of the scheduler, as reported by the HTTP API.

use std::collections::BTreeMap;
use std::rc::Rc;

use sys::time::MonotonicTime;
use verwalter_model::error_subject::FailingDaemonComponent;
use verwalter_model::schedule::ClusterSchedule;

use super::SchedulerRunStats;

/// The scheduler's errors, statistics, and last input and output.
#[derive(Debug, Default)]
pub struct SchedulerDiagnostics {
    pub errors: BTreeMap<FailingDaemonComponent, String>,
    pub runtime: String,
    pub input: Option<String>,
    pub log: String,
    pub schedule: Option<Rc<ClusterSchedule>>,
    pub stats: SchedulerRunStats,
    pub failing_since: Option<MonotonicTime>,
}

impl SchedulerDiagnostics {
    /// Sets the error for `subject`. `None` or an empty message clears the error.
    pub fn set_error(&mut self, subject: FailingDaemonComponent, error: Option<String>) {
        match error.filter(|text| !text.is_empty()) {
            Some(text) => drop(self.errors.insert(subject, text)),
            None => drop(self.errors.remove(&subject)),
        }
    }
}
