//! The route table of verwalter's HTTP API and web UI.

use cluster::http::{HttpRequest, HttpResponse, HttpRoute, HttpRouteTable, headers};
use verwalter_model::audit;

use self::VerwalterEndpoint::{Graphql, Logout, Page, Public, Secret};
use super::handlers::{self, ApiCall, ApiResult, internal_error, json, latest_schedule, serve_log};
use super::{application_logs, application_variables, applications, files, logins, releases, status};
use crate::deployment_logs::reader::RequestedLogStream;
use crate::schedule_store::backup;

/// The handler of a route, and the credential that it needs.
#[derive(Clone, Copy)]
pub enum VerwalterEndpoint {
    /// A page of the web UI, or one of its assets.
    Page,
    Logout,
    Graphql,
    /// The read token is enough. The response has no secrets, or the handler removes them for such a client.
    Public(fn(ApiCall<'_>) -> ApiResult),
    /// The route needs the cluster key, because it uses POST or because its response can contain secrets.
    Secret(fn(ApiCall<'_>) -> ApiResult),
}

/// Returns the endpoint that would serve `request` if it had this `path`.
pub fn endpoint_at(request: &HttpRequest, path: &str) -> Option<VerwalterEndpoint> {
    let moved = HttpRequest {
        method: request.method,
        path: path.into(),
        query: String::new(),
        headers: headers(&[]),
        body: Vec::new(),
    };
    ROUTES.find(&moved).ok().map(|matched| *matched.handler)
}

/// All HTTP routes of the daemon.
pub const ROUTES: HttpRouteTable<VerwalterEndpoint> = HttpRouteTable(&[
    HttpRoute::get(
        "/",
        "Problems, applications and the roles of a custom scheduler.",
        "page",
        Page,
    ),
    HttpRoute::get(
        "/servers",
        "Status and resource usage of each node.",
        "page",
        Page,
    ),
    HttpRoute::get(
        "/logs",
        "The roles that this node has applied, with live logs.",
        "page",
        Page,
    ),
    HttpRoute::get("/events", "Event history of the cluster.", "page", Page),
    HttpRoute::get(
        "/role/{role*}",
        "Versions, instances, logs and actions of a role.",
        "page",
        Page,
    ),
    HttpRoute::get(
        "/application/{application}",
        "Overview, logs, releases, backups and settings of an application.",
        "page",
        Page,
    ),
    HttpRoute::get("/api", "List of HTTP routes.", "page", Page),
    HttpRoute::get(
        "/v1/status.*",
        "Status of this node: leader, schedule, roles and errors.",
        "JSON",
        Public(handlers::status),
    ),
    HttpRoute::get(
        "/v1/login",
        "The name of the client's key, and whether the client may read logs and request actions.",
        "`{\"user\": \"bob\", \"may_operate\": false}`",
        Public(|call| Ok(Some(logins::describe(call.daemon, call.request, call.now)))),
    ),
    HttpRoute::post(
        "/v1/logout",
        "Ends the client's login on all reachable nodes.",
        "",
        "`\"ok\"`",
        Logout,
    ),
    HttpRoute::get(
        "/v1/peers.*",
        "The other nodes. The leader also reports which are up.",
        "JSON",
        Public(|call| call.formatted(status::peers(call.daemon, call.now))),
    ),
    HttpRoute::get(
        "/v1/members",
        "The signed member list of an encrypted cluster.",
        "JSON",
        Public(handlers::members),
    ),
    HttpRoute::get(
        "/v1/peer/{hostname}/status",
        "Status of another node.",
        "JSON, like `/v1/status`",
        Public(handlers::peer_status),
    ),
    HttpRoute::get(
        "/v1/instances",
        "Health of each role's instances on this node. The leader also reports problems on all nodes.",
        "JSON",
        Public(handlers::instances),
    ),
    HttpRoute::get(
        "/v1/applications",
        "Services, rollout and jobs of each application. `?name=APPLICATION` selects one and adds its \
         instances. Only the leader has the instances of all nodes.",
        "JSON",
        Public(handlers::applications),
    ),
    HttpRoute::get(
        "/v1/applications/{application}/releases",
        "Releases of an application, newest first, with commit, author and result.",
        "`{\"releases\": […], \"rollback_target\": \"v6\"}`",
        Secret(|call| releases::relay_read(call, "releases", "")),
    ),
    HttpRoute::get(
        "/v1/applications/{application}/waits",
        "What the instances of an application on this node are waiting for.",
        "`{\"web.0\": [\"has waited 41s for db:5432\"]}`",
        Public(|call| releases::relay_read(call, "waits", "")),
    ),
    HttpRoute::get(
        "/v1/applications/{application}/pages",
        "The failing, slowest and busiest pages on this node. `?since=SECONDS` is a Unix time.",
        "`{\"since\": …, \"pages\": {\"GET /orders/:id\": {\"requests\": 9, \"errors\": 1, \"slow\": 0, …}}}`",
        Secret(handlers::pages),
    ),
    HttpRoute::get(
        "/v1/applications/{application}/backups",
        "Stored backups of an application's volumes, newest first. Only the data node has them.",
        "`{\"backups\": […]}`",
        Secret(|call| json(applications::backups(call.application()?))),
    ),
    HttpRoute::get(
        "/v1/applications/{application}/variables",
        "Names of the variables and secret files of an application's current release, without values.",
        "`{\"version\": \"v7\", \"variables\": [{\"name\": \"KEY\", \"kind\": \"secret\", \"processes\": […]}]}`",
        Secret(|call| application_variables::list(call.daemon, call.application()?).map(Some)),
    ),
    HttpRoute::get(
        "/v1/applications/{application}/log",
        "Latest output of an application on this node. `?after=CURSOR` continues after an earlier \
         response, `?before=OLDER` returns earlier lines, and `?process=NAME` selects a service or job. \
         `?process=@requests&status=5xx` selects the requests with server errors.",
        "`{\"lines\": […], \"cursor\": \"…\", \"older\": \"…\", \"has_more\": false}`",
        Secret(|call| application_logs::read(call.application()?, call.request).map(Some)),
    ),
    HttpRoute::get(
        "/v1/applications/{application}/failure",
        "Last output of a failing instance of an application on this node.",
        "JSON: a list of lines",
        Secret(|call| Ok(Some(application_logs::failure(call.daemon, call.application()?)))),
    ),
    HttpRoute::post(
        "/v1/applications/{application}/rollback",
        "Starts a rollback to `version`, or to the previous release. Fails unless `newest` is the newest \
         release.",
        "`{\"newest\": \"v7\", \"version\": \"v6\"}`",
        "`{\"version\": NEW_RELEASE}`",
        Secret(|call| releases::redeploy(call, "rollback")),
    ),
    HttpRoute::post(
        "/v1/applications/{application}/restart",
        "Starts a rolling restart of `service`, or of all services. Fails unless `newest` is the newest \
         release.",
        "`{\"newest\": \"v7\", \"service\": \"web\"}`",
        "`{\"version\": NEW_RELEASE}`",
        Secret(|call| releases::redeploy(call, "restart")),
    ),
    HttpRoute::get(
        "/v1/election.*",
        "Election state.",
        "JSON",
        Public(|call| call.formatted(status::election(&call.daemon.network.status(), call.now))),
    ),
    HttpRoute::get(
        "/v1/schedule.*",
        "The latest schedule on this node, from any leader.",
        "JSON",
        Public(handlers::schedule),
    ),
    HttpRoute::get(
        "/v1/scheduler_input.*",
        "Input of the latest scheduler run. Leader only.",
        "JSON",
        Secret(handlers::scheduler_input),
    ),
    HttpRoute::get(
        "/v1/scheduler_debug_info",
        "Output of the latest scheduler run. Leader only.",
        "text",
        Secret(|call| Ok(Some(HttpResponse::text(200, call.daemon.scheduling.log())))),
    ),
    HttpRoute::get(
        "/v1/pending_actions.*",
        "Pending actions, by ID.",
        "JSON",
        Secret(handlers::pending_actions),
    ),
    HttpRoute::post(
        "/v1/action",
        "Submits an action to the scheduler. Leader only.",
        "any JSON",
        "`{\"registered\": N}`",
        Secret(handlers::submit_action),
    ),
    HttpRoute::post(
        "/v1/wait_action",
        "Submits an action and waits for the scheduler's response.",
        "any JSON",
        "JSON, or 204",
        Secret(handlers::wait_for_action),
    ),
    HttpRoute::post(
        "/v1/try_action",
        "Previews the changes of an action by node and role, without applying them.",
        "any JSON",
        "`{\"changes\": […], \"notes\": […], \"answer\": …, \"log\": \"…\"}`",
        Secret(handlers::preview_action),
    ),
    HttpRoute::get(
        "/v1/action_is_pending/{id}",
        "Reports whether an action is still pending.",
        "`{\"pending\": true}`",
        Public(handlers::is_action_pending),
    ),
    HttpRoute::post(
        "/v1/force_render_all",
        "Renders all roles on this node again.",
        "",
        "`\"ok\"`",
        Secret(handlers::render_all),
    ),
    HttpRoute::post(
        "/v1/render/{role}",
        "Renders one role on this node again from the current schedule.",
        "",
        "`\"ok\"`",
        Secret(handlers::render_role),
    ),
    HttpRoute::post(
        "/v1/restore/{role}",
        "Restores the previous rendered state of a role on this node. Refuses an application.",
        "",
        "`\"ok\"`",
        Secret(handlers::restore_role),
    ),
    HttpRoute::get(
        "/v1/roles_data.*",
        "Roles on this node, with their variables.",
        "JSON",
        Secret(|call| call.formatted(call.daemon.active_schedule.roles(latest_schedule(call.daemon)?))),
    ),
    HttpRoute::post(
        "/v1/query/{path*}",
        "Result of the function `query` in `scheduler/v1/query.wasm`.",
        "any JSON",
        "JSON",
        Secret(handlers::query),
    ),
    HttpRoute::get(
        "/v1/wasm/{file}",
        "The modules `scheduler.wasm` and `query.wasm`, for custom web UIs that run them.",
        "WebAssembly",
        Public(handlers::wasm_module),
    ),
    HttpRoute::get(
        "/v1/role_metrics/{role}",
        "The last ten minutes of a role's metrics from all nodes: CPU, memory, and the queries that the \
         schedule defines as `ROLE.…`.",
        "JSON, like cantal's `/v2/cluster/query`",
        Public(handlers::chart),
    ),
    HttpRoute::get(
        "/v1/log/role/{role}/{file}",
        "Deployment log of a role; `latest` is the newest file. Supports range requests.",
        "text",
        Secret(|call| serve_log(&call, RequestedLogStream::Role(call.param("role")))),
    ),
    HttpRoute::get(
        "/v1/log/containers/{role}",
        "Output of a role's containers on this node, as stored by lithos. Supports range requests.",
        "text",
        Secret(handlers::container_log),
    ),
    HttpRoute::get(
        "/v1/log/external/{name}/{path*}",
        "Log of another program, from a directory that `sandbox/` allows.",
        "text",
        Secret(handlers::external_log),
    ),
    HttpRoute::get(
        "/v1/log/{stream}/{file}",
        "The `index`, `global` or `changes` log.",
        "text",
        Secret(handlers::deployment_log),
    ),
    HttpRoute::get(
        "/v1/images.*",
        "Deployed images: the fraction (0 to 1) that each node has received, the version, the signing key, \
         and the reason why this node retains the image.",
        "`{\"shop.3f9a12c4d5e6\": {\"machines\": {\"alpha\": 1.0, \"beta\": 0.6}, \"version\": \"v7\", \
         \"by\": \"ci\", \"kept\": \"a role needs it\"}}`",
        Public(|call| call.formatted(call.daemon.distribution.deployed_images())),
    ),
    HttpRoute::get(
        "/v1/events.*",
        "Cluster events, oldest first: leader changes, failures, moves, releases and operator actions.",
        "JSON: `[{\"time\": ms, \"text\": …}]`",
        Secret(|call| call.formatted(call.daemon.history.all())),
    ),
    HttpRoute::get(
        "/v1/audit.*",
        "The logins, deployments, commands and actions that this node received, oldest first.",
        "JSON: a list of objects with `time`, `user`, `source`, `action` and `result`",
        Secret(|call| call.formatted(audit::read(&call.daemon.options.storage))),
    ),
    HttpRoute::get(
        "/v1/files.*",
        "Digests of the scheduler, templates and runtime metadata on this node, by path.",
        "JSON",
        Secret(|call| call.formatted(files::digests(&call.daemon.options.config).map_err(internal_error)?)),
    ),
    HttpRoute::get(
        "/v1/backups.*",
        "Names of the hourly, daily and weekly schedule backups.",
        "JSON",
        Public(|call| call.formatted(backup::names(&call.daemon.options.storage))),
    ),
    HttpRoute::get(
        "/v1/backup/{name}",
        "One schedule backup, with its metadata.",
        "JSON",
        Secret(handlers::schedule_backup),
    ),
    HttpRoute::post(
        "/v1/rollback/{name}",
        "Restores a schedule backup; the scheduler continues from it. Leader only.",
        "",
        "`\"ok\"`",
        Secret(handlers::roll_back),
    ),
    HttpRoute::get(
        "/v1/leader-redirect-by-node-name",
        "Redirects to the web UI of the leader.",
        "308",
        Public(handlers::redirect_to_leader),
    ),
    HttpRoute::post(
        "/v1/port_check",
        "Probes the cluster's ports at the client's address, for `verwalter check-ports`.",
        "",
        "JSON",
        Secret(handlers::check_ports),
    ),
    HttpRoute::post(
        "/v1/graphql",
        "Status through GraphQL. WebSocket connections support subscriptions (`graphql-transport-ws`, \
         `graphql-ws`).",
        "`{\"query\": \"{status{numErrors}}\"}`",
        "JSON",
        Graphql,
    ),
    HttpRoute::get(
        "/v1/api.*",
        "List of HTTP routes.",
        "JSON",
        Public(handlers::list_routes),
    ),
]);
