//! The kind and the options of an application's release. A manifest stores them as *markers* among its variables.

use std::collections::BTreeSet;

use common::application::origin::AUTHOR_VARIABLE;
use serde_derive::Deserialize;
use serde_json::{Map, Value, json};

use crate::application::variable_sets::processes_mut;

pub(super) const ROLLBACK_MARKER: &str = "rollback_of";
pub(super) const RESTART_MARKER: &str = "restart_of";
pub(super) const STOPPED_MARKER: &str = "stopped_services";
pub(super) const SKIP_JOBS_MARKER: &str = "skip_jobs";
pub(super) const SKIP_BACKUP_MARKER: &str = "skip_backup";
pub(super) const DOWNGRADE_MARKER: &str = "downgrade_data_stores";
pub(super) const CANCEL_MARKER: &str = "cancel";
pub(super) const CANCEL_JOB_MARKER: &str = "cancel_job";
pub(super) const AWAITS_DATA_MARKER: &str = "awaits_data";
/// Marks a release whose secrets a restore or a rebuild has chosen. It lists the replaced ones that the release still has.
pub const REPLACED_SECRETS_VARIABLE: &str = "replaced_secrets";
const INHERITED_MARKER: &str = "inherited_from";

/// Every kind but a deployment is a copy of the release whose version it names.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum ReleaseKind {
    #[default]
    Deployment,
    Rollback(String),
    /// Restarts, stops or starts services.
    Restart(String),
    /// Cancels the release in progress and its jobs.
    Cancellation(String),
    /// Stops the run of a job or scheduled command.
    JobCancellation {
        original: String,
        job: String,
    },
    /// A release of a copy's parent. Only a refill starts it.
    Inherited(String),
}

impl ReleaseKind {
    /// Returns the earlier release of the same application that this one repeats.
    pub fn repeated_version(&self) -> Option<&str> {
        self.restored_version().or(self.amended_version())
    }

    /// Returns the release to which a rollback returns.
    pub fn restored_version(&self) -> Option<&str> {
        match self {
            Self::Rollback(original) => Some(original),
            _ => None,
        }
    }

    /// Returns the release that continues to run after a restart or a cancellation.
    pub fn amended_version(&self) -> Option<&str> {
        match self {
            Self::Restart(original) | Self::Cancellation(original) => Some(original),
            Self::JobCancellation { original, .. } => Some(original),
            Self::Deployment | Self::Rollback(_) | Self::Inherited(_) => None,
        }
    }
}

/// The request that a release carries in addition to its processes.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(from = "Map<String, Value>")]
pub struct Release {
    pub kind: ReleaseKind,
    /// The services that get no instances. A deployment or a rollback has none.
    pub stopped_services: BTreeSet<String>,
    pub skips_jobs: bool,
    pub skips_backup: bool,
    /// Whether the images of data stores may be replaced with older ones.
    pub downgrades_data_stores: bool,
    /// Whether only a restore starts the release, together with its data.
    pub awaits_data: bool,
}

impl Release {
    /// Ignores a marker of the wrong type, which `release_rules::decode_processes` refuses.
    pub fn decode(variables: &Map<String, Value>) -> Release {
        let text = |name| variables.get(name)?.as_str().map(String::from);
        let is_set = |name| variables.get(name).is_some_and(|value| value == true);
        let kind = match (
            text(ROLLBACK_MARKER),
            text(RESTART_MARKER),
            text(CANCEL_JOB_MARKER),
        ) {
            (Some(original), _, _) => ReleaseKind::Rollback(original),
            (None, Some(original), _) if is_set(CANCEL_MARKER) => ReleaseKind::Cancellation(original),
            (None, Some(original), Some(job)) => ReleaseKind::JobCancellation { original, job },
            (None, Some(original), None) => ReleaseKind::Restart(original),
            (None, None, _) => text(INHERITED_MARKER).map_or(ReleaseKind::Deployment, ReleaseKind::Inherited),
        };
        let stopped = kind.amended_version().and(variables.get(STOPPED_MARKER));
        let stopped = stopped.and_then(Value::as_array).into_iter().flatten();
        Release {
            kind,
            stopped_services: stopped.filter_map(Value::as_str).map(String::from).collect(),
            skips_jobs: is_set(SKIP_JOBS_MARKER),
            skips_backup: is_set(SKIP_BACKUP_MARKER),
            downgrades_data_stores: is_set(DOWNGRADE_MARKER),
            awaits_data: is_set(AWAITS_DATA_MARKER),
        }
    }

    /// Returns the markers to add to a manifest's variables.
    pub fn encode(&self) -> Map<String, Value> {
        let specific = match &self.kind {
            ReleaseKind::Cancellation(_) => Some((CANCEL_MARKER, json!(true))),
            ReleaseKind::JobCancellation { job, .. } => Some((CANCEL_JOB_MARKER, json!(job))),
            ReleaseKind::Inherited(original) => Some((INHERITED_MARKER, json!(original))),
            ReleaseKind::Deployment | ReleaseKind::Rollback(_) | ReleaseKind::Restart(_) => None,
        };
        let markers = [
            (ROLLBACK_MARKER, json!(self.kind.restored_version())),
            (RESTART_MARKER, json!(self.kind.amended_version())),
            (STOPPED_MARKER, json!(self.stopped_services)),
            (SKIP_JOBS_MARKER, json!(self.skips_jobs)),
            (SKIP_BACKUP_MARKER, json!(self.skips_backup)),
            (DOWNGRADE_MARKER, json!(self.downgrades_data_stores)),
            (AWAITS_DATA_MARKER, json!(self.awaits_data)),
        ];
        let unset = [Value::Null, json!(false), json!([])];
        let markers = markers
            .into_iter()
            .chain(specific)
            .filter(|(_, value)| !unset.contains(value));
        markers.map(|(name, value)| (name.into(), value)).collect()
    }

    pub fn runs_jobs(&self) -> bool {
        self.kind.repeated_version().is_none() && !self.skips_jobs
    }
}

impl From<Map<String, Value>> for Release {
    fn from(variables: Map<String, Value>) -> Release {
        Release::decode(&variables)
    }
}

impl From<ReleaseKind> for Release {
    fn from(kind: ReleaseKind) -> Release {
        Release {
            kind,
            ..Release::default()
        }
    }
}

/// Returns the variables that a copy takes from the release that it repeats.
pub fn repeatable_variables(original: &Map<String, Value>) -> Map<String, Value> {
    let mut variables = original.clone();
    for name in [
        AUTHOR_VARIABLE,
        ROLLBACK_MARKER,
        RESTART_MARKER,
        STOPPED_MARKER,
        SKIP_JOBS_MARKER,
        SKIP_BACKUP_MARKER,
        DOWNGRADE_MARKER,
        CANCEL_MARKER,
        CANCEL_JOB_MARKER,
        INHERITED_MARKER,
        AWAITS_DATA_MARKER,
    ] {
        variables.remove(name);
    }
    for process in processes_mut(&mut variables) {
        process.remove("restart");
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::ReleaseKind::*;
    use super::*;

    #[test]
    fn each_kind_keeps_its_stored_markers() {
        let v1 = || "v1".to_string();
        let cancelled_job = JobCancellation {
            original: v1(),
            job: "report".into(),
        };
        for (kind, markers) in [
            (Deployment, json!({})),
            (Deployment, json!({"skip_jobs": true, "skip_backup": true})),
            (
                Rollback(v1()),
                json!({"rollback_of": "v1", "downgrade_data_stores": true}),
            ),
            (
                Restart(v1()),
                json!({"restart_of": "v1", "stopped_services": ["db"]}),
            ),
            (Cancellation(v1()), json!({"restart_of": "v1", "cancel": true})),
            (cancelled_job, json!({"restart_of": "v1", "cancel_job": "report"})),
            (Inherited(v1()), json!({"inherited_from": "v1"})),
        ] {
            let release = Release::decode(markers.as_object().unwrap());
            assert_eq!(release.kind, kind);
            assert_eq!(json!(release.encode()), markers);
            assert!(repeatable_variables(&release.encode()).is_empty());
        }
    }
}
