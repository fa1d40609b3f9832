//! The handlers of the routes that have no module of their own.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::rc::Rc;

use cluster::http::{
    HttpConnectionId, HttpMethod, HttpRequest, HttpResponse, HttpRouteMatch, OutgoingHttpRequest,
};
use cluster::{ClockReading, api_client};
use common::lithos_config::master::LithosDirectories;
use serde::Serialize;
use serde_json::{Value, json};
use sys::path::ConfinedRootDir;
use verwalter_model::application::variables::{is_application, restore_refusal};
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::schedule::ClusterSchedule;
use verwalter_model::ssh::login::user_name;

use super::routes::{ROUTES, VerwalterEndpoint};
use super::{
    access, applications, charts, peer_address, query_parameter, releases, status, too_many_requests,
};
use crate::daemon::VerwalterDaemon;
use crate::daemon::health::history;
use crate::deployment_logs::external::ExternalLogDirs;
use crate::deployment_logs::reader::{self, RequestedLogStream};
use crate::mesh::SignedMemberList;
use crate::schedule_store::backup;

/// `Ok(None)` means that the response will be sent later. An `Err` holds an error response for the client.
pub type ApiResult = Result<Option<HttpResponse>, HttpResponse>;

/// An authorized request.
pub struct ApiCall<'a> {
    pub daemon: &'a mut VerwalterDaemon,
    pub client: HttpConnectionId,
    pub request: &'a HttpRequest,
    pub route: HttpRouteMatch<'a, VerwalterEndpoint>,
    pub now: ClockReading,
}

impl<'a> ApiCall<'a> {
    pub fn param(&self, name: &str) -> &'a str {
        self.route.param(name)
    }

    /// Returns the route's parameter `application`, after checking that it is safe in paths and URLs.
    pub fn application(&self) -> Result<&'a str, HttpResponse> {
        let name = self.param("application");
        if is_application_name(name) {
            return Ok(name);
        }
        let reason = format!("invalid application name {name:?}; /v1/applications lists the applications");
        Err(HttpResponse::error(400, &reason))
    }

    /// Responds in the format that the extension of the path selects.
    pub fn formatted(&self, value: impl Serialize) -> ApiResult {
        Ok(Some(HttpResponse::formatted(&json!(value), self.route.extension)))
    }

    fn may_read_secrets(&self) -> bool {
        access::check_secret_access(self.daemon, self.request, self.now).is_ok()
    }
}

pub fn json(value: impl Serialize) -> ApiResult {
    Ok(Some(HttpResponse::json(&value)))
}

fn plain_text(file: io::Result<File>) -> io::Result<Option<HttpResponse>> {
    HttpResponse::file("text/plain; charset=utf-8", file?).map(Some)
}

pub fn not_found(message: &str) -> HttpResponse {
    HttpResponse::error(404, message)
}

pub fn internal_error(error: impl ToString) -> HttpResponse {
    HttpResponse::error(500, &error.to_string())
}

pub fn list_routes(call: ApiCall<'_>) -> ApiResult {
    call.formatted(ROUTES.json())
}

pub fn status(call: ApiCall<'_>) -> ApiResult {
    let mut status = status::node_status(call.daemon, call.now);
    if !call.may_read_secrets() {
        access::redact_status(&mut status);
    }
    call.formatted(status)
}

/// Fetches the status of another node. The request has the cluster key only if the client may read secrets.
pub fn peer_status(call: ApiCall<'_>) -> ApiResult {
    let address = peer_address(call.daemon, call.param("hostname"))?;
    let request = OutgoingHttpRequest::new(HttpMethod::Get, address, "/v1/status");
    let key = call.daemon.options.keys.all().first();
    let request = api_client::sign_get(request, key.filter(|_| call.may_read_secrets()), "/v1/status");
    call.daemon.relay(request, call.client).map(|()| None)
}

pub fn members(call: ApiCall<'_>) -> ApiResult {
    let list = SignedMemberList::load(&call.daemon.options.storage).map_err(internal_error)?;
    call.formatted(list.ok_or_else(|| not_found("this cluster is not encrypted, so it has no member list"))?)
}

pub fn check_ports(call: ApiCall<'_>) -> ApiResult {
    let checks = &mut call.daemon.port_checks;
    let response = checks.respond(&call.daemon.server, call.client, call.now.monotonic);
    response.map(Some)
}

pub fn redirect_to_leader(ApiCall { daemon, .. }: ApiCall<'_>) -> ApiResult {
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
    Ok(Some(HttpResponse::redirect(&format!("http://{name}:{port}/"))))
}

pub fn instances(ApiCall { daemon, .. }: ApiCall<'_>) -> ApiResult {
    let report = daemon.instances.report_response();
    Ok(Some(HttpResponse::from_cached(report)))
}

pub fn applications(call: ApiCall<'_>) -> ApiResult {
    let selected = query_parameter(call.request, "name");
    json(applications::describe_all(call.daemon, selected, call.now))
}

pub fn pages(call: ApiCall<'_>) -> ApiResult {
    let since = query_parameter(call.request, "since").map_or(Ok(0), |text| text.parse::<u64>());
    let since = since.map_err(|_| HttpResponse::error(400, "since must be a Unix time in seconds"))?;
    releases::relay_read(call, "page_list", &format!("/{since}"))
}

pub fn chart(call: ApiCall<'_>) -> ApiResult {
    let schedule = call.daemon.network.exchange().last();
    let data = schedule.map(|schedule| schedule.data());
    let request = charts::chart_request(call.daemon.options.cantal, call.param("role"), data)
        .map_err(|reason| HttpResponse::error(400, &reason))?;
    call.daemon.relay(request, call.client).map(|()| None)
}

pub fn latest_schedule(daemon: &VerwalterDaemon) -> Result<&Rc<ClusterSchedule>, HttpResponse> {
    let schedule = daemon.network.exchange().last();
    schedule.ok_or_else(|| {
        not_found(
            "there is no schedule yet; wait for a leader to compute one, and check `verwalter status` if \
         this persists",
        )
    })
}

pub fn schedule(call: ApiCall<'_>) -> ApiResult {
    let schedule = Rc::clone(latest_schedule(call.daemon)?);
    if !access::may_read_full_schedule(call.daemon, call.request, &schedule, call.now)? {
        return call.formatted(access::redacted_schedule(&schedule));
    }
    if !matches!(call.route.extension, "" | "json") {
        return call.formatted(parse_json_or_null(&schedule.to_json()));
    }
    let body = call.daemon.schedule_response_cache.get(&schedule);
    Ok(Some(HttpResponse::from_cached(body)))
}

pub fn scheduler_input(call: ApiCall<'_>) -> ApiResult {
    let input = call.daemon.scheduling.scheduler().input().ok_or_else(|| {
        not_found(
            "the scheduler has not run on this node; send the request to the leader \
             (`verwalter status` shows which node is the leader)",
        )
    })?;
    call.formatted(parse_json_or_null(input))
}

fn parse_json_or_null(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}

pub fn schedule_backup(call: ApiCall<'_>) -> ApiResult {
    let path = backup::path(&call.daemon.options.storage, call.param("name"));
    let file = path.and_then(|path| std::fs::File::open(path).ok());
    let file = file.ok_or_else(|| not_found("no such schedule backup; `verwalter diff list` lists them"))?;
    // A client without an `Accept-Encoding` header accepts every encoding (RFC 9110, 12.5.3).
    if call.request.headers.get("accept-encoding") == Some("identity") {
        let text = std::io::read_to_string(flate2::read::GzDecoder::new(file));
        let text = text.map_err(internal_error)?;
        return Ok(Some(HttpResponse::bytes(200, "application/json", text)));
    }
    let response = HttpResponse::file("application/json", file).map_err(internal_error)?;
    Ok(Some(response.header("Content-Encoding", "gzip")))
}

pub fn roll_back(call: ApiCall<'_>) -> ApiResult {
    let name = call.param("name");
    let earlier = backup::read(&call.daemon.options.storage, name).map_err(|reason| not_found(&reason))?;
    let done = call.daemon.roll_back(&earlier, call.client, call.now);
    done.map_err(|reason| HttpResponse::error(503, reason))?;
    let text = format!("{} rolled the schedule back to {name}", user_name(call.request));
    call.daemon.history.add(call.now.wall, &text);
    Ok(None)
}

pub fn query(call: ApiCall<'_>) -> ApiResult {
    let schedule = Rc::clone(latest_schedule(call.daemon)?);
    let (path, body) = (call.param("path"), call.request.json()?);
    let active = &mut call.daemon.active_schedule;
    active.submit_query(call.client, &schedule, path, body, call.now.monotonic)?;
    Ok(None)
}

pub fn wasm_module(call: ApiCall<'_>) -> ApiResult {
    let name = call.param("file");
    let is_known = ["scheduler.wasm", "query.wasm"].contains(&name);
    let root = ConfinedRootDir::open(call.daemon.options.config.join("scheduler/v1")).ok();
    let file = if is_known {
        root.and_then(|root| root.open_read(name).ok())
    } else {
        None
    };
    let file = file.ok_or_else(|| {
        not_found("no such WebAssembly module; only scheduler.wasm and query.wasm in scheduler/v1 are served")
    })?;
    HttpResponse::file("application/wasm", file)
        .map(Some)
        .map_err(internal_error)
}

pub fn render_all(call: ApiCall<'_>) -> ApiResult {
    call.daemon.active_schedule.force(call.now.monotonic);
    json("ok")
}

pub fn render_role(call: ApiCall<'_>) -> ApiResult {
    let role = call.param("role");
    let rendered = call.daemon.active_schedule.render(role, call.now.monotonic);
    rendered.map_err(|reason| not_found(&reason))?;
    json("ok")
}

pub fn restore_role(call: ApiCall<'_>) -> ApiResult {
    let (role, schedule) = (call.param("role"), call.daemon.network.exchange().last());
    if schedule.is_some_and(|schedule| is_application(schedule.data(), role)) {
        return Err(HttpResponse::error(409, &restore_refusal(role)));
    }
    let active = &mut call.daemon.active_schedule;
    let restored = active.restore_previous(role, call.now.monotonic);
    restored.map_err(|reason| not_found(&reason))?;
    json("ok")
}

pub fn pending_actions(call: ApiCall<'_>) -> ApiResult {
    let all = call.daemon.scheduling.scheduler().actions().pending();
    let by_id: Value = all.map(|(id, action)| (id.to_string(), action.clone())).collect();
    call.formatted(by_id)
}

pub fn is_action_pending(call: ApiCall<'_>) -> ApiResult {
    let id = call.param("id").parse();
    let actions = call.daemon.scheduling.scheduler().actions();
    json(json!({ "pending": id.is_ok_and(|id| actions.is_pending(id)) }))
}

pub fn submit_action(call: ApiCall<'_>) -> ApiResult {
    json(json!({ "registered": register_action(None, call)? }))
}

pub fn wait_for_action(call: ApiCall<'_>) -> ApiResult {
    register_action(Some(call.client), call).map(|_| None)
}

fn register_action(waiting_client: Option<HttpConnectionId>, call: ApiCall<'_>) -> Result<u64, HttpResponse> {
    let action: Value = call.request.json()?;
    require_leader(call.daemon)?;
    let event = history::describe_action(user_name(call.request), &action);
    call.daemon.history.add(call.now.wall, &event);
    let id = call.daemon.scheduling.register(action, waiting_client, call.now);
    call.daemon.own_metrics.count_action();
    id.ok_or_else(|| {
        HttpResponse::error(
            429,
            "too many actions are pending; check `verwalter status` for a scheduler error",
        )
    })
}

pub fn preview_action(call: ApiCall<'_>) -> ApiResult {
    let action: Value = call.request.json()?;
    require_leader(call.daemon)?;
    if call.daemon.network.exchange().stable().is_none() {
        let reason = "the scheduler has not produced a schedule yet; try again in a few seconds";
        return Err(HttpResponse::error(503, reason));
    }
    if !call.daemon.scheduling.preview(action, call.client) {
        return Err(too_many_requests());
    }
    Ok(None)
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

pub fn deployment_log(call: ApiCall<'_>) -> ApiResult {
    match call.param("stream") {
        "index" => serve_log(&call, RequestedLogStream::Index),
        "global" => serve_log(&call, RequestedLogStream::Global),
        "changes" => serve_log(&call, RequestedLogStream::Changes),
        _ => Err(not_found(
            "unknown log; the logs are index, global, changes and role/ROLE",
        )),
    }
}

pub fn serve_log(call: &ApiCall<'_>, source: RequestedLogStream<'_>) -> ApiResult {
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
    plain_text(reader::open(
        &call.daemon.options.logs,
        source,
        call.param("file"),
    ))
    .map_err(|e| match e.kind() {
        ErrorKind::NotFound => not_found(not_found_message),
        _ => internal_error(e),
    })
}

/// Serves the stderr log of a role's containers, from the log directory of lithos.
pub fn container_log(call: ApiCall<'_>) -> ApiResult {
    let role = call.param("role");
    let dir = LithosDirectories::of_this_host().stdio_logs;
    let file = ConfinedRootDir::open(&dir).and_then(|root| root.open_read(format!("{role}.log")));
    plain_text(file).map_err(|_| {
        not_found(&format!(
            "no such log in {}; check the role name, and that the role has run on this node",
            dir.display()
        ))
    })
}

pub fn external_log(call: ApiCall<'_>) -> ApiResult {
    let folders = ExternalLogDirs::load(&call.daemon.options.config).map_err(internal_error)?;
    let file = folders.open(&format!("{}/{}", call.param("name"), call.param("path")));
    plain_text(file).map_err(|e| match e.kind() {
        ErrorKind::PermissionDenied => HttpResponse::error(
            403,
            "cannot read this log; check that its directory is listed under `log-dirs` in \
             /etc/verwalter/sandbox/*.yaml and that verwalter may read the file",
        ),
        _ => not_found("no such log; it may not have been written yet"),
    })
}
