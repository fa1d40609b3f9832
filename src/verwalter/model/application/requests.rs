//! The reports in which a node's proxy describes the results of an application's requests to the release machine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::{UnixTime, duration_as_millis};

/// Asks the nodes to compare the requests of a release with those before it.
///
/// The times only identify an observation. A node acts when a value changes, so its clock may differ.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestWatch {
    /// The start of the rollout. The requests before it are the baseline.
    pub baseline_at: UnixTime,
    /// The start of the count, which restarts after an outage that the release has not caused.
    pub since: UnixTime,
}

/// Asks one node to request the root of each route, and to repeat that until the root works.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootCheckRequest {
    pub node: String,
    /// Identifies the request.
    pub since: UnixTime,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RootCheckReport {
    /// The `since` of the request.
    pub since: UnixTime,
    /// The latest result of each route that has one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub routes: BTreeMap<String, RootResult>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RootResult {
    /// The URL after the redirects.
    pub url: String,
    /// 0 if there was no response.
    pub status: u16,
    /// The URL of the page's first style sheet, if that has the status 404.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_style_sheet: Option<String>,
    /// Whether the application's own proxy publishes port 443, but listens only on port 80.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_tls: bool,
}

impl RootResult {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

/// The requests of one application on one node. It stays the same while they succeed, so traffic causes no new reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestReport {
    /// The public services whose requests keep failing, for any reason.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failing_services: BTreeSet<String>,
    /// Whether the node's proxy, certificates, tunnel or forwarding keep visitors from the application.
    pub is_path_broken: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseRequests>,
    /// At most one page for each baseline.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub broken_pages: Vec<BrokenPage>,
    /// Whether a significant share of the latest requests has failed, on any page. This precedes `failing_services`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_recent_errors: bool,
    /// The method and the path that fail most, with `:id` in place of IDs. The pages in `release` take precedence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_page: Option<String>,
    /// The public services that have recently completed requests. Reported only while an instance is failing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub serving_services: BTreeSet<String>,
    /// Set in every report. A leader sends a [`RootCheckRequest`] only to a node that has set it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub checks_roots: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roots: Option<RootCheckReport>,
    /// Only raises a warning.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_page: Option<SlowPage>,
}

/// A page that has become much slower than it usually is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowPage {
    pub page: String,
    #[serde(with = "duration_as_millis")]
    pub mean: Duration,
    #[serde(with = "duration_as_millis")]
    pub usual_mean: Duration,
}

/// Stands for the pages that worked before a release, and now mostly fail.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokenPage {
    /// The watch during which the pages began to fail.
    pub watch: RequestWatch,
    /// The method and the path that fail most, with `:id` in place of IDs.
    pub page: String,
    /// 0 if there was no response.
    pub status: u16,
    /// `false` while the failures are too few or too recent to be sure.
    pub is_conclusive: bool,
}

/// The requests on one node since they began to fail during a [`RequestWatch`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleaseRequests {
    pub watch: RequestWatch,
    pub before: RequestCounts,
    pub after: RequestCounts,
    /// The time between the first and the last failure.
    pub failing_secs: u64,
    /// The total time for which the failed requests have waited.
    pub waited_secs: u64,
    /// Whether a request has failed in the last seconds, or steady traffic has just stopped getting responses. This
    /// outlasts a restart of the count.
    pub is_ongoing: bool,
    /// Whether neither a single client nor the application's own maintenance mode explains the failures.
    pub is_conclusive: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestCounts {
    pub requests: u64,
    pub failures: u64,
}

impl RequestCounts {
    pub fn add(&mut self, other: RequestCounts) {
        self.requests = self.requests.saturating_add(other.requests);
        self.failures = self.failures.saturating_add(other.failures);
    }

    pub fn failure_percent(self) -> u64 {
        self.failures.saturating_mul(100) / self.requests.max(1)
    }
}
