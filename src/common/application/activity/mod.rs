//! The current activity of an application: the response of `GET /v1/activity/APPLICATION` for one node, and the
//! output of `vagga top --json` for a cluster or a workstation. `None` stands for an unknown value.

mod requests;
pub mod table;
pub mod waits;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

pub use self::requests::RequestActivity;
use self::waits::ObservedWait;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationActivity {
    pub requests: Option<RequestActivity>,
    pub instances: Vec<InstanceActivity>,
    /// The nodes without metrics. `requests` lacks their share.
    pub unknown_nodes: Vec<String>,
    /// The reasons why values are unknown.
    pub problems: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceActivity {
    pub service: String,
    pub number: Option<u32>,
    pub node: Option<String>,
    pub release: Option<String>,
    /// The lifecycle phase, such as `ready`.
    pub status: String,
    pub last_exit: Option<String>,
    /// 100 is one fully used core.
    pub cpu_percent: Option<f64>,
    pub memory_bytes: Option<u64>,
    /// If `memory_bytes` is known, `None` means that there is no limit.
    pub memory_limit_bytes: Option<u64>,
    pub restarts: Option<u32>,
    pub oom_kills: Option<u64>,
    pub states: Option<Vec<PublishedState>>,
    pub waits: Vec<ObservedWait>,
}

impl InstanceActivity {
    /// Returns `web.0` in a cluster, and `web` on a workstation.
    pub fn name(&self) -> String {
        match self.number {
            Some(number) => format!("{}.{number}", self.service),
            None => self.service.clone(),
        }
    }
}

/// A state metric of a service. Its name and text are untrusted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PublishedState {
    pub name: String,
    pub text: String,
    /// The publishing process, as the host numbers it.
    pub pid: Option<u32>,
    pub age_seconds: u64,
}

impl PublishedState {
    /// Returns `None` if the process has left the state, which sets `since` to zero.
    pub fn new(name: &str, text: &str, pid: Option<u32>, since: UnixTime, now: UnixTime) -> Option<Self> {
        if since == UnixTime::ZERO {
            return None;
        }
        Some(PublishedState {
            name: name.into(),
            text: text.into(),
            pid,
            age_seconds: now.duration_since(since).as_secs(),
        })
    }
}

impl ApplicationActivity {
    /// Adds the activity on another node.
    pub fn merge(&mut self, other: ApplicationActivity) {
        if let Some(requests) = &other.requests {
            self.requests.get_or_insert_default().merge(requests);
        }
        self.instances.extend(other.instances);
        self.unknown_nodes.extend(other.unknown_nodes);
        self.problems.extend(other.problems);
    }

    pub fn add_unknown_node(&mut self, node: &str, reason: &str) {
        self.unknown_nodes.push(node.into());
        self.problems
            .push(format!("the metrics of {node} are unknown: {reason}"));
    }
}
