//! The messages of the SSH session that accompanies a deployment to a copy. Each message is one line of JSON.
//!
//! 1. The client sends the [`RecentPages`] of the parent.
//! 2. The node fills the copy, requests the pages, and sends [`RehearsalEvent::Ready`].
//! 3. The client deploys, and then sends whether the release has been deployed.
//! 4. The node requests the pages again if it has, and sends [`RehearsalEvent::Finished`].
//! 5. If the report has a `production_release`, the client may roll back to it, and send `true`. The node then repeats step 4.

use std::collections::BTreeSet;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

/// URLs without their scheme, most recent first.
pub type RecentPages = Vec<String>;

/// The entries under `ignore` in the copy's deploy file.
pub type RehearsalExceptions = Vec<String>;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RehearsalEvent {
    Ready,
    Finished(Box<RehearsalReport>),
}

/// The backup with which a copy was filled.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CopiedBackup {
    pub id: String,
    pub time: UnixTime,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RehearsalReport {
    /// Whether the node has stopped and erased the copy meanwhile, which explains any other failure.
    #[serde(default)]
    pub is_evicted: bool,
    /// `None` if the parent has no volumes.
    pub backup: Option<CopiedBackup>,
    /// The number of home pages and of pages that were selected from the parent's request log.
    pub selected_count: usize,
    /// The number of selected pages that worked in the copy before the release, and were requested again after it.
    pub compared_count: usize,
    /// The number of compared home pages that are not in the request log.
    pub unvisited_count: usize,
    /// The patterns of which no page was compared.
    pub uncompared_patterns: BTreeSet<String>,
    /// The compared pages that fail after the release.
    pub changes: Vec<ChangedPage>,
    /// The copy's own domain, if it gets a client error for a page that works under the parent's.
    pub rejected_domain: Option<String>,
    /// A domain of the parent that has worked before the release, and whose page now works only under the copy's.
    pub rejected_parent_domain: Option<String>,
    pub production_link: Option<ProductionLink>,
    /// The copy's name for the parent's release, if the node waits to request the pages from that release too.
    pub production_release: Option<String>,
    /// The destinations to which the copy was refused a connection during the whole session.
    pub refused: BTreeSet<String>,
}

/// A page under the copy's own domain that redirects to a domain of the parent, or has a form that posts there.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct ProductionLink {
    pub url: String,
    pub domain: String,
    pub is_form: bool,
    /// The names of the copy's environment variables that contain `domain`.
    pub variables: BTreeSet<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct ChangedPage {
    pub url: String,
    /// The status of the second of two attempts. It is 502 or 504 if there was no response, as behind the proxy.
    pub status: u16,
    /// The destinations to which the copy was refused a connection during both attempts.
    pub refused: BTreeSet<String>,
}
