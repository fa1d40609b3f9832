//! Delays the response to a rollback or restart in the web UI until a quorum has stored the new release.

use std::time::Duration;

use cluster::http::{HttpConnectionId, HttpResponse};
use serde_json::json;
use sys::time::MonotonicTime;

/// This is shorter than the timeout of the daemon, which forwards the request.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(12);

struct UnconfirmedRelease {
    client: HttpConnectionId,
    application: String,
    version: String,
    expires_at: MonotonicTime,
}

#[derive(Default)]
pub struct PendingAcknowledgements(Vec<UnconfirmedRelease>);

impl PendingAcknowledgements {
    pub fn add(&mut self, client: HttpConnectionId, application: &str, version: String, now: MonotonicTime) {
        self.0.push(UnconfirmedRelease {
            client,
            application: application.into(),
            version,
            expires_at: now + REPLICATION_TIMEOUT,
        });
    }

    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.0.first().map(|oldest| oldest.expires_at)
    }

    /// Returns the responses that are due. `has_quorum` takes the name `APPLICATION/VERSION`.
    pub fn poll(
        &mut self,
        has_quorum: impl Fn(&str) -> bool,
        now: MonotonicTime,
    ) -> Vec<(HttpConnectionId, HttpResponse)> {
        let mut responses = Vec::new();
        for release in std::mem::take(&mut self.0) {
            let version = &release.version;
            if has_quorum(&format!("{}/{version}", release.application)) {
                responses.push((release.client, HttpResponse::json(&json!({ "version": version }))));
            } else if now >= release.expires_at {
                let reason = format!(
                    "{version} has not reached a majority of the nodes, so it may take effect later or be lost; \
                     check `verwalter status`"
                );
                responses.push((release.client, HttpResponse::error(503, &reason)));
            } else {
                self.0.push(release);
            }
        }
        responses
    }
}
