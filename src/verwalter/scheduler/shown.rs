//! The status of the scheduler, as reported by the HTTP API.

use std::collections::BTreeMap;

use super::Counts;
use crate::verwalter::error_subject::ErrorSubject;

/// The scheduler's errors, statistics, and last input and output.
#[derive(Debug, Default)]
pub struct Shown {
    pub errors: BTreeMap<ErrorSubject, String>,
    pub runtime: String,
    pub input: Option<String>,
    pub log: String,
    pub hash: String,
    pub counts: Counts,
    pub failing: Option<u64>,
}

impl Shown {
    /// Sets the error for `subject`. `None` or an empty message clears the error.
    pub fn set(&mut self, subject: ErrorSubject, error: Option<String>) {
        match error.filter(|text| !text.is_empty()) {
            Some(text) => drop(self.errors.insert(subject, text)),
            None => drop(self.errors.remove(&subject)),
        }
    }
}
