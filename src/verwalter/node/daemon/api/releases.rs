//! Builds the requests with which the daemon passes the web UI's release operations to this node's distribution
//! process, which owns the releases.
//!
//! The body of a rollback or restart has the `newest` version that the client knows, and optionally a target
//! `version` or a `service`. The status is 409 if a newer release exists, or if the rollback would detach a volume.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::http::{HttpMethod, HttpRequest, HttpResponse, OutgoingHttpRequest};
use cluster::{ClockReading, ClusterSecretKey, api_client, auth};
use serde_json::{Map, Value, json};

use crate::daemon::VerwalterDaemon;
use crate::daemon::api::logins::user_name;
use crate::daemon::deployment::distribution_supervisor::listen_address;
use crate::daemon::health::history::describe_action;

/// The timeout and signature lifetime of a request. The distribution process runs at a low priority.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

pub fn read_request(daemon: &VerwalterDaemon, path: &str) -> Result<OutgoingHttpRequest, HttpResponse> {
    let (address, key) = address_and_key(daemon)?;
    let call = OutgoingHttpRequest::new(HttpMethod::Get, address, path).timeout(REQUEST_TIMEOUT);
    Ok(api_client::sign_get(call, Some(key), path))
}

/// Builds the request for `action`, which is `rollback` or `restart`, and records it in the event history.
pub fn redeploy_request(
    daemon: &mut VerwalterDaemon,
    application: &str,
    action: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<OutgoingHttpRequest, HttpResponse> {
    let mut parameters: Map<String, Value> = request.json()?;
    let (address, key) = address_and_key(daemon)?;
    let path = format!("/v1/{action}/{application}");
    let parts = auth::SignedRequestParts {
        method: "POST",
        path: &path,
        body: &request.body,
    };
    let signature = auth::sign_request(key, parts, &(now.wall + REQUEST_TIMEOUT).as_secs().to_string());
    parameters.retain(|name, value| name != "newest" && !value.is_null());
    parameters.extend([
        ("role".into(), application.into()),
        ("action".into(), action.into()),
    ]);
    let event = describe_action(user_name(request), &json!({ "button": parameters }));
    daemon.history.add(now.wall, &event);
    let call = OutgoingHttpRequest::new(HttpMethod::Post, address, &path).timeout(REQUEST_TIMEOUT);
    Ok(call
        .header("Authorization", &signature)
        .body("application/json", &*request.body))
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
