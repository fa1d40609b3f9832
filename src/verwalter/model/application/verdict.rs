//! The reason for which a release has failed. The release machine records it, and [`ReleaseVerdict::sentences`]
//! displays it.

use std::time::Duration;

use common::application::process::BROKEN_HOME_PAGE_ENTRY;
use common::cli::units;
use common::daemon::page_request::describe_status;
use serde_derive::{Deserialize, Serialize};

use super::requests::RequestCounts;
use super::status::ApplicationReleaseOutcome;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleaseVerdict {
    pub cause: FailureCause,
    /// The URL of a home page, or the method and path of a visitor's request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub veto: Option<RollbackVeto>,
    /// The ID of the backup from before the release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum FailureCause {
    CrashLoop(FailingInstance),
    /// The verdict has a page if the readiness check includes the home page.
    NotReady(FailingInstance),
    SlowStart {
        instance: FailingInstance,
        timeout_secs: u32,
    },
    NoInstances {
        service: String,
    },
    /// The node cannot apply the role, or cannot determine the state of an instance.
    NodeErrors {
        node: String,
    },
    /// `status` is 0 if there was no response.
    HomePage {
        status: u16,
        #[serde(default)]
        worked_before: bool,
    },
    /// A page that worked before the release mostly returns this status, or 0 for no response.
    BrokenPage {
        status: u16,
    },
    FailureRate {
        before: RequestCounts,
        after: RequestCounts,
    },
    /// Requests have begun to fail or hang, and the nodes have no rate for them.
    FailingRequests,
    Stalled {
        minutes: u32,
        obstacle: String,
    },
    /// A step before the rollout has failed, such as a job or the backup. The text is for display only.
    Preparation {
        problem: String,
    },
    /// A person has restored a backup together with this earlier release.
    Restore {
        release: String,
    },
    /// A cause from a newer scheduler.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FailingInstance {
    pub service: String,
    pub node: String,
    /// The readiness check that the instance fails. For display only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<String>,
}

/// The reason why a failing release is not rolled back.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum RollbackVeto {
    /// Only a person can decide whether the previous release still fits the data.
    ChangedData,
    /// The home page was already failing, so nothing suggests that a rollback would help.
    EarlierFailure,
    Migration {
        service: String,
    },
    DataStore {
        service: String,
    },
    DetachedVolume {
        volume: String,
    },
    Copy,
    /// A veto from a newer scheduler.
    #[serde(other)]
    Unknown,
}

impl FailureCause {
    pub fn instance(&self) -> Option<&FailingInstance> {
        match self {
            Self::CrashLoop(instance) | Self::NotReady(instance) | Self::SlowStart { instance, .. } => {
                Some(instance)
            }
            _ => None,
        }
    }
}

impl From<FailureCause> for ReleaseVerdict {
    fn from(cause: FailureCause) -> ReleaseVerdict {
        ReleaseVerdict {
            cause,
            page: None,
            veto: None,
            backup: None,
        }
    }
}

impl ReleaseVerdict {
    /// Returns the failure without any advice.
    pub fn describe_cause(&self, application: &str) -> String {
        let page = self.page.as_deref().unwrap_or("a page");
        let response = |status| match status {
            0 => format!("{page} does not respond"),
            _ => describe_status(&page, status),
        };
        let worst_page = self
            .page
            .as_ref()
            .map(|page| format!("; {page} fails most often"));
        let worst_page = worst_page.unwrap_or_default();
        let failure = match &self.cause {
            FailureCause::CrashLoop(FailingInstance { service, node, .. }) => {
                format!("{service} is in a crash loop on {node}")
            }
            FailureCause::NotReady(FailingInstance { service, node, .. }) => {
                format!("{service} does not become ready on {node}")
            }
            FailureCause::SlowStart {
                instance,
                timeout_secs,
            } => format!(
                "{} has not responded on {} within {}",
                instance.service,
                instance.node,
                units::duration(Duration::from_secs((*timeout_secs).into()))
            ),
            FailureCause::NoInstances { service } => format!("{service} does not run on any reachable node"),
            FailureCause::NodeErrors { node } => {
                format!("new errors appeared on {node}; see `verwalter logs --node {node} {application}`")
            }
            FailureCause::HomePage {
                status,
                worked_before: false,
            } => response(*status),
            FailureCause::HomePage { status, .. } | FailureCause::BrokenPage { status } => {
                format!("{}, but worked before", response(*status))
            }
            FailureCause::FailureRate { before, after } => format!(
                "{}% of the requests fail ({} of {}), compared with {}% before{worst_page}",
                after.failure_percent(),
                after.failures,
                after.requests,
                before.failure_percent(),
            ),
            FailureCause::FailingRequests => {
                format!("visitors have begun to get server errors or no response{worst_page}")
            }
            FailureCause::Stalled { minutes, obstacle } => {
                format!("it made no progress for {minutes} minutes; {obstacle}")
            }
            FailureCause::Preparation { problem } => problem.clone(),
            FailureCause::Restore { release } => format!("a restore has returned to {release}"),
            FailureCause::Unknown => format!("it has failed; see `vagga releases --on {application}`"),
        };
        match self.cause.instance().and_then(|instance| instance.check.as_ref()) {
            Some(check) => format!("{failure}; {check}"),
            None => failure,
        }
    }

    /// Returns the failure with its veto, followed by the next steps. The sentences have no full stop.
    pub fn sentences(&self, application: &str, outcome: ApplicationReleaseOutcome) -> Vec<String> {
        let mut failure = self.describe_cause(application);
        if let Some(veto) = &self.veto {
            failure = format!("{failure}; it keeps running, because {}", veto.describe());
        }
        let next_step = match (&self.veto, &self.cause) {
            (Some(RollbackVeto::ChangedData), _) => Some(format!(
                "To return to the previous release anyway, run `vagga rollback --on {application}`"
            )),
            (
                None,
                FailureCause::HomePage {
                    worked_before: true, ..
                }
                | FailureCause::NotReady(_),
            ) if self.page.is_some() && outcome == ApplicationReleaseOutcome::RolledBack => Some(format!(
                "If only its home page fails and you want this release anyway, run `vagga deploy --on {application} --accept {BROKEN_HOME_PAGE_ENTRY}`"
            )),
            _ => None,
        };
        let restore = self.backup.as_ref().map(|backup| {
            format!(
                "If the data is damaged, {}",
                describe_restore(application, backup)
            )
        });
        [failure].into_iter().chain(next_step).chain(restore).collect()
    }
}

pub fn describe_restore(application: &str, backup: &str) -> String {
    format!(
        "`vagga restore --on {application} {backup} --with-release` returns to the backup from before the deployment, \
         and discards later writes"
    )
}

impl RollbackVeto {
    fn describe(&self) -> String {
        match self {
            Self::ChangedData => "older code may not fit the data".into(),
            Self::EarlierFailure => "that page failed with the previous release too".into(),
            Self::Migration { service } => format!("{service} may be migrating the data in its volume"),
            Self::DataStore { service } => {
                format!("a rollback would keep {service}, which counts as a data store (see `data-stores`)")
            }
            Self::DetachedVolume { volume } => {
                format!("a rollback would return to the detached volume {volume}, whose data may be outdated")
            }
            Self::Copy => "a copy is not rolled back".into(),
            Self::Unknown => "a rollback is not safe".into(),
        }
    }
}
