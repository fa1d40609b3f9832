//! Silences, which suppress the notifications of matching alerts until an end time.
//!
//! Every agent holds all silences of the cluster. A silence never changes, except that it can be cancelled,
//! so agents can merge each other's lists in any order. A cancelled silence stays in the list until its end
//! time. Otherwise an agent that missed the cancellation would bring the silence back.

use std::collections::BTreeMap;
use std::time::Duration;

pub use cluster::cantal::silences::{AlertSilence, SilenceList};
use sys::time::{MonotonicTime, UnixTime};

use super::MonitoringAlert;

pub const MAX_SILENCE_DURATION: Duration = Duration::from_secs(30 * 86_400);
/// A peer's clock may be ahead of the local clock by this much.
const MAX_PEER_CLOCK_LEAD: Duration = Duration::from_secs(86_400);
/// While there are silences, each agent sends them to one peer at this interval. A node that was down or has
/// just joined gets them this way.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Together, these two limits keep a [`SilenceList`] below the request size limit of the HTTP server.
const MAX_SILENCES: usize = 100;
const MAX_SILENCE_BYTES: usize = 600;

/// `node` selects the affected node. That is the local node, unless the alert is about another one.
fn matches(silence: &AlertSilence, alert: &MonitoringAlert, local_names: &[String]) -> bool {
    silence
        .matchers
        .iter()
        .all(|(name, value)| match (name.as_str(), alert.key.get("machine")) {
            ("node", Some(other_node)) => other_node == value,
            ("node", None) => local_names.contains(value),
            _ => alert.has_label(name, value),
        })
}

/// The silences that an agent knows, by ID.
#[derive(Debug, Default)]
pub struct SilenceStore {
    silences: BTreeMap<String, AlertSilence>,
    /// A counter that increases whenever the silences need to be saved again.
    pub change_count: u64,
    next_sync_at: MonotonicTime,
}

impl SilenceStore {
    /// Adds `silence`, or applies its cancellation. Fails if a limit is exceeded.
    pub fn merge(&mut self, silence: AlertSilence, now: UnixTime) -> Result<(), String> {
        self.remove_expired(now);
        if let Some(known) = self.silences.get_mut(&silence.id) {
            self.change_count += u64::from(silence.is_cancelled && !known.is_cancelled);
            known.is_cancelled |= silence.is_cancelled;
        } else if serde_json::json!(silence).to_string().len() > MAX_SILENCE_BYTES {
            return Err("the silence is too long; shorten its comment or use fewer labels".into());
        } else if silence.until > now + MAX_SILENCE_DURATION + MAX_PEER_CLOCK_LEAD {
            return Err("the silence ends in more than 30 days; check the clocks of the nodes".into());
        } else if self.silences.len() >= MAX_SILENCES {
            return Err(format!(
                "the limit of {MAX_SILENCES} silences is reached, including cancelled ones; wait for the end \
                 time of one, or use `ignore` in alerts.yaml"
            ));
        } else if now < silence.until {
            self.change_count += 1;
            self.silences.insert(silence.id.clone(), silence);
        }
        Ok(())
    }

    /// Merges all of `list`, also after a failure. Returns the last error.
    pub fn merge_all(&mut self, list: SilenceList, now: UnixTime) -> Result<(), String> {
        let mut result = Ok(());
        for silence in list.silences {
            result = self.merge(silence, now).and(result);
        }
        result
    }

    pub fn remove_expired(&mut self, now: UnixTime) {
        self.silences.retain(|_, silence| now < silence.until);
    }

    /// Returns all silences, including the cancelled ones.
    pub fn to_list(&self) -> SilenceList {
        SilenceList {
            silences: self.silences.values().cloned().collect(),
        }
    }

    /// Returns the list if it is time to send it to a peer.
    pub fn list_for_sync(&mut self, now: MonotonicTime) -> Option<SilenceList> {
        if self.silences.is_empty() || now < self.next_sync_at {
            return None;
        }
        self.next_sync_at = now + SYNC_INTERVAL;
        Some(self.to_list())
    }

    pub fn active(&self, now: UnixTime) -> impl Iterator<Item = &AlertSilence> {
        self.silences
            .values()
            .filter(move |silence| silence.is_active(now))
    }

    /// Returns the latest end time of the silences that match `alert`.
    pub fn silenced_until(
        &self,
        alert: &MonitoringAlert,
        local_names: &[String],
        now: UnixTime,
    ) -> Option<UnixTime> {
        let matching = self
            .active(now)
            .filter(|silence| matches(silence, alert, local_names));
        matching.map(|silence| silence.until).max()
    }
}
