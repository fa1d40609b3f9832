//! The request in which verwalter sends the errors of `verwalter status` to the cantal agent on its node.
//! The agent raises an alert for each error. The request body is a JSON array of [`ReportedStatusError`],
//! and replaces the previous one.

use serde_derive::{Deserialize, Serialize};

pub const REPORT_PATH: &str = "/v2/alerts/verwalter";

/// The subjects of the errors about an application are one of these prefixes, its name and optionally ` on NODE`.
pub const REQUESTS_SUBJECT_PREFIX: &str = "requests to ";
pub const APPLICATION_SUBJECT_PREFIX: &str = "application ";
pub const SLOW_PAGES_SUBJECT_PREFIX: &str = "pages of ";

pub fn application_of_subject(subject: &str) -> Option<&str> {
    let mut prefixes = [
        REQUESTS_SUBJECT_PREFIX,
        APPLICATION_SUBJECT_PREFIX,
        SLOW_PAGES_SUBJECT_PREFIX,
    ]
    .into_iter();
    prefixes
        .find_map(|prefix| subject.strip_prefix(prefix))?
        .split(' ')
        .next()
}

/// An error for which the sending node must raise an alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedStatusError {
    /// The error's key in `errors` of `/v1/status`.
    pub subject: String,
    pub text: String,
    pub kind: StatusErrorKind,
    /// The host name of the affected node, if the leader reports the error on behalf of that node.
    pub node: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StatusErrorKind {
    NoLeader,
    /// A problem in the schedule, such as instances that fit on no node.
    Scheduling,
    /// A single worker or a scheduled job waits for an unreachable node. The text names the command that moves it.
    AwaitsNode,
    /// An automatic rollback that no successful release has followed. It is not an error in the status.
    RolledBack,
    /// The same from a follower. It raises no alert, but keeps the alert of a former leader from resolving.
    StillRolledBack,
    /// Requests may fail because of the proxy, a certificate or the network of `node`.
    RequestPath,
    /// Requests fail, but only for pages that have never worked, such as those of a scanner.
    UnknownPages,
    /// An application is failing, and no other error explains it.
    ApplicationFailing,
    /// A page of an application has become slow. It is not an error in the status.
    SlowPage,
    /// The waits of the application that `subject` names. They raise no alert, but explain its other alerts.
    States,
    /// An application's backups fail, are stale or are damaged.
    Backup,
    /// The leader cannot reach `node`.
    NodeUnreachable,
    /// `node` has errors, which it reports to its own agent.
    NodeHasErrors,
    /// Any other error, including kinds that only a later version defines.
    #[serde(other)]
    Other,
}
