//! Silences, which suppress the notifications of matching alerts until an end time.

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertSilence {
    pub id: String,
    /// The values that an alert must have for `rule`, `node` or any of its labels. An empty map matches all
    /// alerts.
    pub matchers: BTreeMap<String, String>,
    pub until: UnixTime,
    pub comment: String,
    pub is_cancelled: bool,
}

impl AlertSilence {
    pub fn is_active(&self, now: UnixTime) -> bool {
        !self.is_cancelled && now < self.until
    }
}

/// The format of `silences.json` and of the requests in which agents exchange silences.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SilenceList {
    pub silences: Vec<AlertSilence>,
}

impl SilenceList {
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateSilenceRequest {
    pub duration: String,
    #[serde(default)]
    pub matchers: BTreeMap<String, String>,
    #[serde(default)]
    pub comment: String,
}
