//! Collects what the instances of troubled applications are waiting for, so that cantal can add it to their alerts.
//!
//! The states are not part of a node's report, so that no scheduler can act on them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use cluster::http::{HttpMethod, OutgoingHttpRequest};
use cluster::status_errors::{ReportedStatusError, StatusErrorKind, application_of_subject};
use sys::time::MonotonicTime;

use crate::daemon::VerwalterDaemon;
use crate::daemon::outgoing_requests::OutgoingRequestKind;

/// The error report waits for the responses.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A scan can fall between two slow requests, so an earlier result stays valid for a while.
const MAX_AGE: Duration = Duration::from_secs(20);
/// Limits the work during an outage of many applications.
const MAX_REQUESTS: usize = 30;
const MAX_LINES_PER_APPLICATION: usize = 5;

/// An application, and the daemon that reports on its instances.
pub type StateSource = (String, SocketAddr);

#[derive(Debug, Default)]
pub struct AlertStates(BTreeMap<StateSource, (MonotonicTime, Vec<String>)>);

impl AlertStates {
    /// A failure only leaves an alert without states.
    pub fn handle_response(
        &mut self,
        source: StateSource,
        body: Result<Vec<u8>, String>,
        now: MonotonicTime,
    ) {
        let waits: BTreeMap<String, Vec<String>> =
            serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_default();
        let sentences = waits
            .iter()
            .flat_map(|(instance, waits)| waits.iter().map(move |wait| format!("{instance} {wait}")));
        if !waits.is_empty() {
            self.0.insert(source, (now, sentences.collect()));
        }
    }

    pub(super) fn entries(&mut self, now: MonotonicTime) -> Vec<ReportedStatusError> {
        self.0.retain(|_, (time, _)| now < *time + MAX_AGE);
        let mut sentences: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
        for ((application, _), (_, found)) in &self.0 {
            let all = sentences.entry(application).or_default();
            all.extend(found.iter().map(String::as_str));
            all.truncate(MAX_LINES_PER_APPLICATION);
        }
        let entries = sentences
            .into_iter()
            .map(|(application, all)| ReportedStatusError {
                subject: application.clone(),
                text: all.join("; "),
                kind: StatusErrorKind::States,
                node: None,
            });
        entries.collect()
    }
}

impl VerwalterDaemon {
    /// Asks the nodes about each application that has one of `errors`, or a failing instance on this node.
    pub(super) fn request_alert_states(&mut self, errors: &[ReportedStatusError]) {
        let local = self.instances.local_instances().iter();
        let failing =
            local.filter(|(_, services)| services.values().flatten().any(|instance| instance.is_failing()));
        let mut troubled = BTreeSet::from_iter(failing.map(|(application, _)| application.as_str()));
        troubled.extend(
            errors
                .iter()
                .filter_map(|error| application_of_subject(&error.subject)),
        );
        let mut sources = Vec::new();
        for application in troubled {
            let peers = self.network.peers().values().filter_map(|peer| peer.address);
            let daemons = std::iter::once(self.options.address).chain(peers);
            sources.extend(daemons.map(|address| (application.to_owned(), address)));
        }
        for (application, address) in sources.into_iter().take(MAX_REQUESTS) {
            let path = format!("/v1/applications/{application}/waits");
            let call = OutgoingHttpRequest::new(HttpMethod::Get, address, &path).timeout(REQUEST_TIMEOUT);
            self.send_request(call, OutgoingRequestKind::AlertStates((application, address)));
        }
    }
}
