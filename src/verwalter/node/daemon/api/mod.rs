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
pub mod logins;
pub mod logouts;
pub mod port_checks;
pub mod releases;
pub mod routes;
mod status;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;

use cluster::http::{
    self, CachedHttpBody, HttpConnectionId, HttpMethod, HttpRequest, HttpResponse, HttpRouteMatch, protect,
};
use cluster::{ClockReading, api_client};
use common::lithos_config::master::LithosDirectories;
use serde_json::{Value, json};
use sys::path::ConfinedRootDir;
use sys::poller::EpollEventBuffer;
use verwalter_model::application::variables::{is_application, restore_refusal};
use verwalter_model::audit;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::schedule::{ClusterSchedule, ScheduleIdentityStamp};
use verwalter_model::ssh::login::user_name;

use self::routes::{ROUTES, VerwalterEndpoint};
use super::health::history;
use super::{VerwalterDaemon, web_ui};
use crate::deployment_logs::external::ExternalLogDirs;
use crate::deployment_logs::reader::{self, RequestedLogStream};
use crate::mesh::SignedMemberList;
use crate::schedule_store::backup;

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

/// Computes the response to `request`. Returns `Ok(None)` if the response will be sent later. An `Err` holds
/// an error response for the client.
fn respond(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<Option<HttpResponse>, HttpResponse> {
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
    if *matched.handler == VerwalterEndpoint::Logout {
        return logouts::log_out(daemon, request, now).map(Some);
    }
    // Pages contain no data, and they show the login form.
    if *matched.handler != VerwalterEndpoint::Page {
        access::check_read_access(daemon, request, now)?;
    }
    // GraphQL queries use POST but do not modify anything.
    if *matched.handler == VerwalterEndpoint::Graphql {
        let may_read_secrets = access::check_secret_access(daemon, request, now).is_ok();
        let snapshot = graphql::GraphqlStatusSnapshot::new(daemon, may_read_secrets, now);
        return Ok(Some(graphql::SCHEMA.respond(request, &snapshot)));
    }
    access::authorize(daemon, request, *matched.handler, now)?;
    match route_value(daemon, request, *matched.handler, now)? {
        Some(value) => Ok(Some(HttpResponse::formatted(&value, matched.extension))),
        None => dispatch(daemon, client, request, &matched, now),
    }
}

/// Handles the routes that need their own response logic. Routes that simply return a JSON value are handled
/// by `route_value`.
fn dispatch(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    request: &HttpRequest,
    matched: &HttpRouteMatch<VerwalterEndpoint>,
    now: ClockReading,
) -> Result<Option<HttpResponse>, HttpResponse> {
    let response = match matched.handler {
        VerwalterEndpoint::Schedule => {
            let schedule = Rc::clone(latest_schedule(daemon)?);
            match matched.extension {
                extension if !access::may_read_full_schedule(daemon, request, &schedule, now)? => {
                    HttpResponse::formatted(&access::redacted_schedule(&schedule), extension)
                }
                "" | "json" => HttpResponse::from_cached(daemon.schedule_response_cache.get(&schedule)),
                extension => HttpResponse::formatted(&parse_json_or_null(&schedule.to_json()), extension),
            }
        }
        VerwalterEndpoint::Login => logins::describe(daemon, request, now),
        VerwalterEndpoint::Instances => HttpResponse::from_cached(daemon.instances.report_response()),
        VerwalterEndpoint::Applications => HttpResponse::json(&applications::describe_all(
            daemon,
            query_parameter(request, "name"),
            now,
        )),
        VerwalterEndpoint::ApplicationBackups => {
            HttpResponse::json(&applications::backups(application_name(matched)?))
        }
        VerwalterEndpoint::ApplicationVariables => {
            application_variables::list(daemon, application_name(matched)?)?
        }
        VerwalterEndpoint::ApplicationLog => application_logs::read(application_name(matched)?, request)?,
        VerwalterEndpoint::ApplicationFailure => {
            application_logs::failure(daemon, application_name(matched)?)
        }
        VerwalterEndpoint::ApplicationReleases => {
            let path = format!("/v1/releases/{}", application_name(matched)?);
            return releases::relay_read(daemon, &path, client).map(|()| None);
        }
        VerwalterEndpoint::ApplicationWaits => {
            let path = format!("/v1/waits/{}", application_name(matched)?);
            return releases::relay_read(daemon, &path, client).map(|()| None);
        }
        VerwalterEndpoint::ApplicationPages => {
            let since = query_parameter(request, "since").map_or(Ok(0), |text| text.parse::<u64>());
            let since =
                since.map_err(|_| HttpResponse::error(400, "since must be a Unix time in seconds"))?;
            let path = format!("/v1/page_list/{}/{since}", application_name(matched)?);
            return releases::relay_read(daemon, &path, client).map(|()| None);
        }
        VerwalterEndpoint::ApplicationRollback | VerwalterEndpoint::ApplicationRestart => {
            let is_rollback = *matched.handler == VerwalterEndpoint::ApplicationRollback;
            let action = if is_rollback { "rollback" } else { "restart" };
            let application = application_name(matched)?;
            let (call, event) = releases::redeploy_request(daemon, application, action, request, now)?;
            return daemon.forward(call, client, Some(event)).map(|()| None);
        }
        VerwalterEndpoint::SchedulerOutput => HttpResponse::text(200, daemon.scheduling.log()),
        VerwalterEndpoint::Action => {
            HttpResponse::json(&json!({ "registered": register_action(daemon, None, request, now)? }))
        }
        VerwalterEndpoint::WaitAction => {
            return register_action(daemon, Some(client), request, now).map(|_| None);
        }
        VerwalterEndpoint::TryAction => return preview(daemon, client, request).map(|()| None),
        VerwalterEndpoint::IsPending => {
            let id = matched.param("id").parse();
            let actions = daemon.scheduling.scheduler().actions();
            HttpResponse::json(&json!({ "pending": id.is_ok_and(|id| actions.is_pending(id)) }))
        }
        VerwalterEndpoint::Chart => {
            let data = daemon.network.exchange().last().map(|schedule| schedule.data());
            let call = charts::chart_request(daemon.options.cantal, matched.param("role"), data);
            return daemon.relay(call, client).map(|()| None);
        }
        VerwalterEndpoint::Peer => {
            let may_read_secrets = access::check_secret_access(daemon, request, now).is_ok();
            let call = peer_status_request(daemon, matched.param("hostname"), may_read_secrets)?;
            return daemon.relay(call, client).map(|()| None);
        }
        VerwalterEndpoint::Query => {
            let schedule = Rc::clone(latest_schedule(daemon)?);
            let (path, body) = (matched.param("path"), request.json()?);
            daemon
                .active_schedule
                .submit_query(client, &schedule, path, body, now.monotonic)?;
            return Ok(None);
        }
        VerwalterEndpoint::WasmModule => serve_wasm_module(daemon, matched.param("file"))?,
        VerwalterEndpoint::Log => serve_log(
            daemon,
            log_source(matched.param("stream"))?,
            matched.param("file"),
        )?,
        VerwalterEndpoint::RoleLog => serve_log(
            daemon,
            RequestedLogStream::Role(matched.param("role")),
            matched.param("file"),
        )?,
        VerwalterEndpoint::ContainerLog => serve_container_log(matched.param("role"))?,
        VerwalterEndpoint::ExternalLog => {
            serve_external_log(daemon, matched.param("name"), matched.param("path"))?
        }
        VerwalterEndpoint::Backup => serve_schedule_backup(daemon, matched.param("name"), request)?,
        VerwalterEndpoint::PortCheck => daemon
            .port_checks
            .respond(&daemon.server, client, now.monotonic)?,
        VerwalterEndpoint::LeaderRedirect => redirect_to_leader(daemon)?,
        VerwalterEndpoint::ForceRenderAll => run_action(daemon, |daemon| {
            daemon.active_schedule.force(now.monotonic);
            Ok(())
        })?,
        VerwalterEndpoint::Render => run_action(daemon, |daemon| {
            let rendered = daemon
                .active_schedule
                .render(matched.param("role"), now.monotonic);
            rendered.map_err(|reason| not_found(&reason))
        })?,
        VerwalterEndpoint::Restore => run_action(daemon, |daemon| {
            let (role, schedule) = (matched.param("role"), daemon.network.exchange().last());
            if schedule.is_some_and(|schedule| is_application(schedule.data(), role)) {
                return Err(HttpResponse::error(409, &restore_refusal(role)));
            }
            let restored = daemon.active_schedule.restore_previous(role, now.monotonic);
            restored.map_err(|reason| not_found(&reason))
        })?,
        VerwalterEndpoint::Rollback => {
            return roll_back(daemon, client, user_name(request), matched.param("name"), now).map(|()| None);
        }
        // The remaining routes are web UI pages. Routes that return plain values were handled earlier.
        _ => web_ui::page_for_path(&request.path),
    };
    Ok(Some(response))
}

/// Returns the route's parameter `application`, after checking that it is safe in paths and URLs.
fn application_name<'a>(matched: &HttpRouteMatch<'a, VerwalterEndpoint>) -> Result<&'a str, HttpResponse> {
    let name = matched.param("application");
    if is_application_name(name) {
        return Ok(name);
    }
    let reason = format!("invalid application name {name:?}; /v1/applications lists the applications");
    Err(HttpResponse::error(400, &reason))
}

/// Returns a parameter of the query string, without percent-decoding.
pub fn query_parameter<'a>(request: &'a HttpRequest, name: &str) -> Option<&'a str> {
    let mut pairs = request.query.split('&');
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Runs `action` and responds with `"ok"` if it succeeds.
fn run_action(
    daemon: &mut VerwalterDaemon,
    action: impl FnOnce(&mut VerwalterDaemon) -> Result<(), HttpResponse>,
) -> Result<HttpResponse, HttpResponse> {
    action(daemon).map(|()| HttpResponse::json(&"ok"))
}

fn roll_back(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    user: &str,
    name: &str,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    let earlier = backup::read(&daemon.options.storage, name).map_err(|reason| not_found(&reason))?;
    let done = daemon.roll_back(&earlier, client, now);
    done.map_err(|reason| HttpResponse::error(503, reason))?;
    let text = format!("{user} rolled the schedule back to {name}");
    daemon.history.add(now.wall, &text);
    Ok(())
}

fn log_source(stream: &str) -> Result<RequestedLogStream<'static>, HttpResponse> {
    match stream {
        "index" => Ok(RequestedLogStream::Index),
        "global" => Ok(RequestedLogStream::Global),
        "changes" => Ok(RequestedLogStream::Changes),
        _ => Err(not_found(
            "unknown log; the logs are index, global, changes and role/ROLE",
        )),
    }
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

/// Returns the response as a JSON value if `route` only returns data. The caller can convert the value to any
/// output format. Returns `None` for all other routes.
fn route_value(
    daemon: &VerwalterDaemon,
    request: &HttpRequest,
    route: VerwalterEndpoint,
    now: ClockReading,
) -> Result<Option<Value>, HttpResponse> {
    let scheduler = daemon.scheduling.scheduler();
    Ok(Some(match route {
        VerwalterEndpoint::Status => {
            let mut status = status::node_status(daemon, now);
            if access::check_secret_access(daemon, request, now).is_err() {
                access::redact_status(&mut status);
            }
            json!(status)
        }
        VerwalterEndpoint::Peers => json!(status::peers(daemon, now)),
        VerwalterEndpoint::Members => {
            let list =
                SignedMemberList::load(&daemon.options.storage).map_err(|e| HttpResponse::error(500, &e))?;
            json!(list.ok_or_else(|| not_found("this cluster is not encrypted, so it has no member list"))?)
        }
        VerwalterEndpoint::Election => status::election(&daemon.network.status(), now),
        VerwalterEndpoint::SchedulerInput => {
            let input = scheduler.input();
            parse_json_or_null(input.ok_or_else(|| {
                not_found(
                    "the scheduler has not run on this node; send the request to the leader \
                     (`verwalter status` shows which node is the leader)",
                )
            })?)
        }
        VerwalterEndpoint::PendingActions => {
            let all = scheduler.actions().pending();
            all.map(|(id, action)| (id.to_string(), action.clone())).collect()
        }
        VerwalterEndpoint::Roles => {
            let schedule = latest_schedule(daemon)?;
            json!(daemon.active_schedule.roles(schedule))
        }
        VerwalterEndpoint::Images => json!(daemon.distribution.deployed_images()),
        VerwalterEndpoint::Audit => json!(audit::read(&daemon.options.storage)),
        VerwalterEndpoint::Events => json!(daemon.history.all()),
        VerwalterEndpoint::Files => {
            json!(files::digests(&daemon.options.config).map_err(|e| HttpResponse::error(500, &e))?)
        }
        VerwalterEndpoint::Backups => json!(backup::names(&daemon.options.storage)),
        VerwalterEndpoint::Api => ROUTES.json(),
        _ => return Ok(None),
    }))
}

fn not_found(message: &str) -> HttpResponse {
    HttpResponse::error(404, message)
}

fn latest_schedule(daemon: &VerwalterDaemon) -> Result<&Rc<ClusterSchedule>, HttpResponse> {
    let schedule = daemon.network.exchange().last();
    schedule.ok_or_else(|| {
        not_found(
            "there is no schedule yet; wait for a leader to compute one, and check `verwalter status` if \
         this persists",
        )
    })
}

fn serve_schedule_backup(
    daemon: &VerwalterDaemon,
    name: &str,
    request: &HttpRequest,
) -> Result<HttpResponse, HttpResponse> {
    let path = backup::path(&daemon.options.storage, name);
    let file = path.and_then(|path| std::fs::File::open(path).ok());
    let file = file.ok_or_else(|| not_found("no such schedule backup; `verwalter diff list` lists them"))?;
    // A client without an `Accept-Encoding` header accepts every encoding (RFC 9110, 12.5.3).
    if request.headers.get("accept-encoding") == Some("identity") {
        let text = std::io::read_to_string(flate2::read::GzDecoder::new(file));
        let text = text.map_err(|e| HttpResponse::error(500, &e.to_string()))?;
        return Ok(HttpResponse::bytes(200, "application/json", text));
    }
    let response =
        HttpResponse::file("application/json", file).map_err(|e| HttpResponse::error(500, &e.to_string()))?;
    Ok(response.header("Content-Encoding", "gzip"))
}

fn serve_wasm_module(daemon: &VerwalterDaemon, name: &str) -> Result<HttpResponse, HttpResponse> {
    let is_known = ["scheduler.wasm", "query.wasm"].contains(&name);
    let root = ConfinedRootDir::open(daemon.options.config.join("scheduler/v1")).ok();
    let file = if is_known {
        root.and_then(|root| root.open_read(name).ok())
    } else {
        None
    };
    let file = file.ok_or_else(|| {
        not_found("no such WebAssembly module; only scheduler.wasm and query.wasm in scheduler/v1 are served")
    })?;
    HttpResponse::file("application/wasm", file).map_err(|e| HttpResponse::error(500, &e.to_string()))
}

fn parse_json_or_null(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}

fn register_action(
    daemon: &mut VerwalterDaemon,
    client: Option<HttpConnectionId>,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<u64, HttpResponse> {
    let action: Value = request.json()?;
    require_leader(daemon)?;
    daemon
        .history
        .add(now.wall, &history::describe_action(user_name(request), &action));
    let id = daemon.scheduling.register(action, client, now);
    daemon.own_metrics.count_action();
    id.ok_or_else(|| {
        HttpResponse::error(
            429,
            "too many actions are pending; check `verwalter status` for a scheduler error",
        )
    })
}

fn require_leader(daemon: &VerwalterDaemon) -> Result<(), HttpResponse> {
    let status = daemon.network.status();
    if status.is_leader {
        return Ok(());
    }
    let leader = status.leader.map(|id| daemon.hostname_of(id));
    let leader = leader.map_or("there is currently no leader".into(), |name| {
        format!("the leader is {name}")
    });
    let reason = format!("only the leader accepts actions; {leader}");
    Err(HttpResponse::error(503, &reason))
}

fn preview(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    request: &HttpRequest,
) -> Result<(), HttpResponse> {
    let action: Value = request.json()?;
    require_leader(daemon)?;
    if daemon.network.exchange().stable().is_none() {
        let reason = "the scheduler has not produced a schedule yet; try again in a few seconds";
        return Err(HttpResponse::error(503, reason));
    }
    if daemon.scheduling.preview(action, client) {
        Ok(())
    } else {
        Err(too_many_requests())
    }
}

/// Builds the request that fetches the status of the node `hostname` on behalf of a client. The request is
/// authenticated with the cluster key only if that client may read secrets.
fn peer_status_request(
    daemon: &VerwalterDaemon,
    hostname: &str,
    may_read_secrets: bool,
) -> Result<http::OutgoingHttpRequest, HttpResponse> {
    let call = http::OutgoingHttpRequest::new(HttpMethod::Get, peer_address(daemon, hostname)?, "/v1/status");
    let key = daemon.options.keys.all().first().filter(|_| may_read_secrets);
    Ok(api_client::sign_get(call, key, "/v1/status"))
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

fn serve_log(
    daemon: &VerwalterDaemon,
    source: RequestedLogStream<'_>,
    name: &str,
) -> Result<HttpResponse, HttpResponse> {
    let not_found_message = match source {
        RequestedLogStream::Changes => {
            "no such log: the scheduler has not reported any changes; `verwalter events` shows the cluster \
             history"
        }
        RequestedLogStream::Role(_) => {
            "no such log: the role has never run on this node; `verwalter roles` shows where it runs"
        }
        _ => "no such log; it may not have been written yet",
    };
    let file = reader::open(&daemon.options.logs, source, name);
    let response = file.and_then(|file| HttpResponse::file("text/plain; charset=utf-8", file));
    response.map_err(|e| match e.kind() {
        ErrorKind::NotFound => not_found(not_found_message),
        _ => HttpResponse::error(500, &e.to_string()),
    })
}

/// Serves the stderr log of the containers of `role` (an application), from the log directory of lithos.
fn serve_container_log(role: &str) -> Result<HttpResponse, HttpResponse> {
    let dir = LithosDirectories::of_this_host().stdio_logs;
    let file = ConfinedRootDir::open(&dir).and_then(|root| root.open_read(format!("{role}.log")));
    let response = file.and_then(|file| HttpResponse::file("text/plain; charset=utf-8", file));
    response.map_err(|_| {
        not_found(&format!(
            "no such log in {}; check the role name, and that the role has run on this node",
            dir.display()
        ))
    })
}

fn serve_external_log(
    daemon: &VerwalterDaemon,
    name: &str,
    path: &str,
) -> Result<HttpResponse, HttpResponse> {
    let folders = ExternalLogDirs::load(&daemon.options.config).map_err(|e| HttpResponse::error(500, &e))?;
    let file = folders.open(&format!("{name}/{path}"));
    let response = file.and_then(|file| HttpResponse::file("text/plain; charset=utf-8", file));
    response.map_err(|e| match e.kind() {
        ErrorKind::PermissionDenied => HttpResponse::error(
            403,
            "cannot read this log; check that its directory is listed under `log-dirs` in \
             /etc/verwalter/sandbox/*.yaml and that verwalter may read the file",
        ),
        _ => not_found("no such log; it may not have been written yet"),
    })
}

fn redirect_to_leader(daemon: &VerwalterDaemon) -> Result<HttpResponse, HttpResponse> {
    let status = daemon.network.status();
    let name = match status.leader.and_then(|id| daemon.network.peers().get(&id)) {
        _ if status.is_leader => &daemon.options.name,
        Some(peer) => &peer.name,
        None => {
            return Err(HttpResponse::error(
                503,
                "the cluster has no leader; try again in a few seconds",
            ));
        }
    };
    let port = daemon.options.address.port();
    Ok(HttpResponse::redirect(&format!("http://{name}:{port}/")))
}
