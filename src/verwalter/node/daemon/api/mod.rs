//! Handlers of the daemon's HTTP API.
//!
//! If the cluster has a key, requests that modify state or return secrets require it (see [`access`]), and the read
//! token allows the rest.

mod access;
pub mod alert_states;
mod application_logs;
mod application_variables;
mod applications;
mod audit_actions;
mod charts;
pub mod error_report;
mod files;
pub mod forward;
mod frontend;
pub mod graphql;
mod handlers;
pub mod logins;
pub mod logouts;
pub mod port_checks;
pub mod releases;
pub mod routes;
mod status;

use std::net::SocketAddr;

use cluster::ClockReading;
use cluster::http::{self, CachedHttpBody, HttpConnectionId, HttpRequest, HttpResponse, protect};
use sys::poller::EpollEventBuffer;
use verwalter_model::schedule::{ClusterSchedule, ScheduleIdentityStamp};

use self::handlers::{ApiCall, ApiResult, not_found};
use self::routes::{ROUTES, VerwalterEndpoint};
use super::{VerwalterDaemon, web_ui};

/// Caches the serialized schedule, because all followers fetch it at the same time.
#[derive(Default)]
pub struct ScheduleResponseCache(Option<(ScheduleIdentityStamp, CachedHttpBody)>);

impl ScheduleResponseCache {
    fn get(&mut self, schedule: &ClusterSchedule) -> &CachedHttpBody {
        let cached = self.0.take().filter(|(stamp, _)| stamp == schedule.stamp());
        let make = || {
            let text = schedule.to_json().into_bytes();
            let ready = CachedHttpBody::new("application/json", text).with_gzip();
            (schedule.stamp().clone(), ready)
        };
        &self.0.insert(cached.unwrap_or_else(make)).1
    }
}

/// Handles the requests, WebSocket messages and disconnects of all HTTP clients.
pub fn serve_clients(daemon: &mut VerwalterDaemon, events: &EpollEventBuffer, now: ClockReading) {
    daemon.server.process_events(events);
    while let Some((id, event)) = daemon.server.next_event() {
        match event {
            http::HttpServerEvent::Request(request) => handle_request(daemon, id, request, now),
            http::HttpServerEvent::Closed => {
                daemon.scheduling.remove_client(id);
                daemon.subscriptions.remove_client(id);
            }
            http::HttpServerEvent::Message(message) => graphql::handle_message(daemon, id, &message, now),
        }
    }
}

/// Handles an HTTP request. The response is deferred if it depends on the scheduler or on another node.
fn handle_request(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    mut request: HttpRequest,
    now: ClockReading,
) {
    let result = logins::identify(daemon, client, &mut request, now)
        .and_then(|()| respond(daemon, client, &request, now));
    if let Some(response) = result.unwrap_or_else(Some) {
        daemon.server.respond(client, response);
    }
}

fn respond(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    request: &HttpRequest,
    now: ClockReading,
) -> ApiResult {
    if let Some(asset) = web_ui::asset(request) {
        return Ok(Some(asset));
    }
    protect(request, &daemon.options.all_names)?;
    if let Some(target) = forward::ForwardingTarget::parse(&request.path) {
        return forward::start(daemon, client, request, target, now).map(|()| None);
    }
    if request.path == "/v1/graphql" && request.wants_websocket() {
        access::check_read_access(daemon, request, now)?;
        daemon
            .subscriptions
            .accept_client(&mut daemon.server, client, request);
        return Ok(None);
    }
    let matched = ROUTES.find(request);
    if let Some(page) = custom_frontend(daemon, request, matched.is_ok()) {
        return Ok(Some(page));
    }
    let matched = matched.map_err(|error| web_ui::redirect_without_slash(request).unwrap_or(error))?;
    let handler = match *matched.handler {
        // Pages contain no data, and they show the login form.
        VerwalterEndpoint::Page => return Ok(Some(web_ui::page_for_path(&request.path))),
        VerwalterEndpoint::Logout => return logouts::log_out(daemon, request, now).map(Some),
        // GraphQL queries use POST but do not modify anything.
        VerwalterEndpoint::Graphql => {
            access::check_read_access(daemon, request, now)?;
            let may_read_secrets = access::check_secret_access(daemon, request, now).is_ok();
            let snapshot = graphql::GraphqlStatusSnapshot::new(daemon, may_read_secrets, now);
            return Ok(Some(graphql::SCHEMA.respond(request, &snapshot)));
        }
        VerwalterEndpoint::Public(handler) | VerwalterEndpoint::Secret(handler) => handler,
    };
    access::check_read_access(daemon, request, now)?;
    access::authorize(daemon, request, *matched.handler, now)?;
    handler(ApiCall {
        daemon,
        client,
        request,
        route: matched,
        now,
    })
}

/// Returns a parameter of the query string, without percent-decoding.
pub fn query_parameter<'a>(request: &'a HttpRequest, name: &str) -> Option<&'a str> {
    let mut pairs = request.query.split('&');
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Serves the operator's custom web UI. If the daemon runs with `--default-frontend`, the custom UI is also
/// served for `/` and for unknown paths outside `/v1/`.
fn custom_frontend(daemon: &VerwalterDaemon, request: &HttpRequest, has_route: bool) -> Option<HttpResponse> {
    let config = &daemon.options.config;
    let is_unrouted = request.path == "/" || !has_route && !request.path.starts_with("/v1/");
    let default_frontend = daemon.options.frontend.as_ref();
    let default_frontend = default_frontend.filter(|_| is_unrouted && request.method.is_safe());
    frontend::serve(config, request).or_else(|| Some(frontend::index(config, default_frontend?)))
}

/// Returns the address of the verwalter daemon on the node `hostname`.
fn peer_address(daemon: &VerwalterDaemon, hostname: &str) -> Result<SocketAddr, HttpResponse> {
    let mut peers = daemon.network.peers().iter();
    let found = peers.find(|(_, peer)| peer.hostname == hostname);
    let address = found.and_then(|(id, _)| daemon.network.address(*id));
    address.ok_or_else(|| not_found("no peer has this name; `verwalter nodes` lists the nodes"))
}

pub(super) fn too_many_requests() -> HttpResponse {
    HttpResponse::error(429, "too many concurrent requests; try again in a few seconds")
}
