//! What the scheduler shows of itself.

use std::collections::BTreeMap;

use super::Counts;
use crate::verwalter::error_subject::ErrorSubject;

/// What the status and the API show.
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
    /// Replaces or removes an error.
    pub fn set(&mut self, subject: ErrorSubject, error: Option<String>) {
        match error.filter(|text| !text.is_empty()) {
            Some(text) => drop(self.errors.insert(subject, text)),
            None => drop(self.errors.remove(&subject)),
        }
    }
}
