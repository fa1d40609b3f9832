//! Builds the requests with which the daemon passes the web UI's release operations to this node's distribution
//! process, which owns the releases.
//!
//! The body of a rollback or restart has the `newest` version that the client knows, and optionally a target
//! `version` or a `service`. The status is 409 if a newer release exists, or if the rollback would detach a volume.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::http::{HttpMethod, HttpRequest, HttpResponse, OutgoingHttpRequest};
use cluster::{ClusterSecretKey, api_client, auth};
use sys::time::UnixTime;
use verwalter_model::distribution::release_request::ConsoleRedeployRequest;
use verwalter_model::ssh::login::{USER_HEADER, user_name};

use super::handlers::{ApiCall, ApiResult};
use crate::daemon::VerwalterDaemon;
use crate::daemon::deployment::distribution_supervisor::listen_address;
use crate::daemon::health::history::ClusterEventRecorder;

/// The timeout and signature lifetime of a request. The distribution process runs at a low priority.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A rollback or restart that the event history records when its result is known.
pub struct PendingReleaseEvent {
    time: UnixTime,
    text: String,
}

impl PendingReleaseEvent {
    fn new(
        application: &str,
        action: &str,
        request: &HttpRequest,
        time: UnixTime,
    ) -> Result<Self, HttpResponse> {
        // The distribution process refuses other JSON, and that refusal is recorded too.
        let body: ConsoleRedeployRequest = serde_json::from_value(request.json()?).unwrap_or_default();
        let service = body.service.map(|service| format!("/{service}"));
        let version = body.version.map(|version| format!(" to {version}"));
        let text = format!(
            "{} requested a {action} of {application}{}",
            user_name(request),
            service.or(version).unwrap_or_default()
        );
        Ok(PendingReleaseEvent { time, text })
    }

    pub fn record(self, history: &mut ClusterEventRecorder, response: &HttpResponse) {
        let outcome = match response.status() {
            ..400 => return history.add(self.time, &self.text),
            400..500 => "was refused",
            _ => "failed",
        };
        let reason = api_client::error_in_body(response.status(), response.body());
        history.add(self.time, &format!("{}, which {outcome}: {reason}", self.text));
    }
}

/// Responds with the distribution process's response for `/v1/ROUTE/APPLICATION`, followed by `suffix`.
pub fn relay_read(call: ApiCall<'_>, route: &str, suffix: &str) -> ApiResult {
    let path = format!("/v1/{route}/{}{suffix}", call.application()?);
    let (address, key) = address_and_key(call.daemon)?;
    let request = OutgoingHttpRequest::new(HttpMethod::Get, address, &path).timeout(REQUEST_TIMEOUT);
    let request = api_client::sign_get(request, Some(key), &path);
    call.daemon.relay(request, call.client).map(|()| None)
}

/// Passes on `action`, which is `rollback` or `restart`.
pub fn redeploy(call: ApiCall<'_>, action: &str) -> ApiResult {
    let (application, request, now) = (call.application()?, call.request, call.now);
    let event = PendingReleaseEvent::new(application, action, request, now.wall)?;
    let (address, key) = address_and_key(call.daemon)?;
    let path = format!("/v1/{action}/{application}");
    let parts = auth::SignedRequestParts {
        method: "POST",
        path: &path,
        body: &request.body,
    };
    let signature = auth::sign_request(key, parts, &(now.wall + REQUEST_TIMEOUT).as_secs().to_string());
    let signed = OutgoingHttpRequest::new(HttpMethod::Post, address, &path)
        .timeout(REQUEST_TIMEOUT)
        .header("Authorization", &signature)
        .header(USER_HEADER, user_name(request))
        .body("application/json", &*request.body);
    call.daemon
        .forward(signed, call.client, Some(event))
        .map(|()| None)
}

fn address_and_key(daemon: &VerwalterDaemon) -> Result<(SocketAddr, &ClusterSecretKey), HttpResponse> {
    match daemon.options.keys.all().first() {
        Some(key) if daemon.distribution.has_reported() => Ok((listen_address(&daemon.options), key)),
        _ => {
            let node = &daemon.options.hostname;
            let reason = format!("the image distribution process of {node} is not running; use another node");
            Err(HttpResponse::error(503, &reason))
        }
    }
}
