//! The route table of verwalter's HTTP API and web UI.

use cluster::http::{HttpRequest, HttpRoute, HttpRouteTable, headers};

/// The handler that serves an HTTP route of the verwalter daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerwalterEndpoint {
    /// A page of the web UI, or one of its assets.
    Page,
    /// `/v1/status`
    Status,
    /// `/v1/login`
    Login,
    /// `/v1/logout`
    Logout,
    /// `/v1/peers`
    Peers,
    /// `/v1/members`
    Members,
    /// `/v1/peer/HOSTNAME/status`
    Peer,
    /// `/v1/instances`
    Instances,
    /// `/v1/applications`
    Applications,
    /// `/v1/applications/APPLICATION/releases`
    ApplicationReleases,
    /// `/v1/applications/APPLICATION/waits`
    ApplicationWaits,
    /// `/v1/applications/APPLICATION/pages`
    ApplicationPages,
    /// `/v1/applications/APPLICATION/backups`
    ApplicationBackups,
    /// `/v1/applications/APPLICATION/variables`
    ApplicationVariables,
    /// `/v1/applications/APPLICATION/log`
    ApplicationLog,
    /// `/v1/applications/APPLICATION/failure`
    ApplicationFailure,
    /// `/v1/applications/APPLICATION/rollback`
    ApplicationRollback,
    /// `/v1/applications/APPLICATION/restart`
    ApplicationRestart,
    /// `/v1/election`
    Election,
    /// `/v1/schedule`
    Schedule,
    /// `/v1/scheduler_input`
    SchedulerInput,
    /// `/v1/scheduler_debug_info`
    SchedulerOutput,
    /// `/v1/pending_actions`
    PendingActions,
    /// `/v1/action`
    Action,
    /// `/v1/wait_action`
    WaitAction,
    /// `/v1/try_action`
    TryAction,
    /// `/v1/action_is_pending/ID`
    IsPending,
    /// `/v1/force_render_all`
    ForceRenderAll,
    /// `/v1/render/ROLE`
    Render,
    /// `/v1/restore/ROLE`
    Restore,
    /// `/v1/roles_data`
    Roles,
    /// `/v1/role_metrics/ROLE`
    Chart,
    /// `/v1/query/PATH`
    Query,
    /// `/v1/wasm/FILE`
    WasmModule,
    /// `/v1/log/STREAM/FILE`
    Log,
    /// `/v1/log/role/ROLE/FILE`
    RoleLog,
    /// `/v1/log/containers/ROLE`
    ContainerLog,
    /// `/v1/log/external/NAME/PATH`
    ExternalLog,
    /// `/v1/images`
    Images,
    /// `/v1/events`
    Events,
    /// `/v1/audit`
    Audit,
    /// `/v1/files`
    Files,
    /// `/v1/backups`
    Backups,
    /// `/v1/backup/NAME`
    Backup,
    /// `/v1/rollback/NAME`
    Rollback,
    /// `/v1/leader-redirect-by-node-name`
    LeaderRedirect,
    /// `/v1/port_check`
    PortCheck,
    /// `/v1/graphql`
    Graphql,
    /// `/v1/api`
    Api,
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
        VerwalterEndpoint::Page,
    ),
    HttpRoute::get(
        "/servers",
        "Status and resource usage of each node.",
        "page",
        VerwalterEndpoint::Page,
    ),
    HttpRoute::get(
        "/logs",
        "The roles that this node has applied, with live logs.",
        "page",
        VerwalterEndpoint::Page,
    ),
    HttpRoute::get(
        "/events",
        "Event history of the cluster.",
        "page",
        VerwalterEndpoint::Page,
    ),
    HttpRoute::get(
        "/role/{role*}",
        "Versions, instances, logs and actions of a role.",
        "page",
        VerwalterEndpoint::Page,
    ),
    HttpRoute::get(
        "/application/{application}",
        "Overview, logs, releases, backups and settings of an application.",
        "page",
        VerwalterEndpoint::Page,
    ),
    HttpRoute::get("/api", "List of HTTP routes.", "page", VerwalterEndpoint::Page),
    HttpRoute::get(
        "/v1/status.*",
        "Status of this node: leader, schedule, roles and errors.",
        "JSON",
        VerwalterEndpoint::Status,
    ),
    HttpRoute::get(
        "/v1/login",
        "The name of the client's key, and whether the client may read logs and request actions.",
        "`{\"user\": \"bob\", \"may_operate\": false}`",
        VerwalterEndpoint::Login,
    ),
    HttpRoute::post(
        "/v1/logout",
        "Ends the client's login on all reachable nodes.",
        "",
        "`\"ok\"`",
        VerwalterEndpoint::Logout,
    ),
    HttpRoute::get(
        "/v1/peers.*",
        "The other nodes. The leader also reports which are up.",
        "JSON",
        VerwalterEndpoint::Peers,
    ),
    HttpRoute::get(
        "/v1/members",
        "The signed member list of an encrypted cluster.",
        "JSON",
        VerwalterEndpoint::Members,
    ),
    HttpRoute::get(
        "/v1/peer/{hostname}/status",
        "Status of another node.",
        "JSON, like `/v1/status`",
        VerwalterEndpoint::Peer,
    ),
    HttpRoute::get(
        "/v1/instances",
        "Health of each role's instances on this node. The leader also reports problems on all nodes.",
        "JSON",
        VerwalterEndpoint::Instances,
    ),
    HttpRoute::get(
        "/v1/applications",
        "Services, rollout and jobs of each application. `?name=APPLICATION` selects one and adds its \
         instances. Only the leader has the instances of all nodes.",
        "JSON",
        VerwalterEndpoint::Applications,
    ),
    HttpRoute::get(
        "/v1/applications/{application}/releases",
        "Releases of an application, newest first, with commit, author and result.",
        "`{\"releases\": […], \"rollback_target\": \"v6\"}`",
        VerwalterEndpoint::ApplicationReleases,
    ),
    HttpRoute::get(
        "/v1/applications/{application}/waits",
        "What the instances of an application on this node are waiting for.",
        "`{\"web.0\": [\"has waited 41s for db:5432\"]}`",
        VerwalterEndpoint::ApplicationWaits,
    ),
    HttpRoute::get(
        "/v1/applications/{application}/pages",
        "The failing, slowest and busiest pages on this node. `?since=SECONDS` is a Unix time.",
        "`{\"since\": …, \"pages\": {\"GET /orders/:id\": {\"requests\": 9, \"errors\": 1, \"slow\": 0, …}}}`",
        VerwalterEndpoint::ApplicationPages,
    ),
    HttpRoute::get(
        "/v1/applications/{application}/backups",
        "Stored backups of an application's volumes, newest first. Only the data node has them.",
        "`{\"backups\": […]}`",
        VerwalterEndpoint::ApplicationBackups,
    ),
    HttpRoute::get(
        "/v1/applications/{application}/variables",
        "Names of the variables and secret files of an application's current release, without values.",
        "`{\"version\": \"v7\", \"variables\": [{\"name\": \"KEY\", \"kind\": \"secret\", \"processes\": […]}]}`",
        VerwalterEndpoint::ApplicationVariables,
    ),
    HttpRoute::get(
        "/v1/applications/{application}/log",
        "Latest output of an application on this node. `?after=CURSOR` continues after an earlier \
         response, `?before=OLDER` returns earlier lines, and `?process=NAME` selects a service or job. \
         `?process=@requests&status=5xx` selects the requests with server errors.",
        "`{\"lines\": […], \"cursor\": \"…\", \"older\": \"…\", \"has_more\": false}`",
        VerwalterEndpoint::ApplicationLog,
    ),
    HttpRoute::get(
        "/v1/applications/{application}/failure",
        "Last output of a failing instance of an application on this node.",
        "JSON: a list of lines",
        VerwalterEndpoint::ApplicationFailure,
    ),
    HttpRoute::post(
        "/v1/applications/{application}/rollback",
        "Starts a rollback to `version`, or to the previous release. Fails unless `newest` is the newest \
         release.",
        "`{\"newest\": \"v7\", \"version\": \"v6\"}`",
        "`{\"version\": NEW_RELEASE}`",
        VerwalterEndpoint::ApplicationRollback,
    ),
    HttpRoute::post(
        "/v1/applications/{application}/restart",
        "Starts a rolling restart of `service`, or of all services. Fails unless `newest` is the newest \
         release.",
        "`{\"newest\": \"v7\", \"service\": \"web\"}`",
        "`{\"version\": NEW_RELEASE}`",
        VerwalterEndpoint::ApplicationRestart,
    ),
    HttpRoute::get(
        "/v1/election.*",
        "Election state.",
        "JSON",
        VerwalterEndpoint::Election,
    ),
    HttpRoute::get(
        "/v1/schedule.*",
        "The latest schedule on this node, from any leader.",
        "JSON",
        VerwalterEndpoint::Schedule,
    ),
    HttpRoute::get(
        "/v1/scheduler_input.*",
        "Input of the latest scheduler run. Leader only.",
        "JSON",
        VerwalterEndpoint::SchedulerInput,
    ),
    HttpRoute::get(
        "/v1/scheduler_debug_info",
        "Output of the latest scheduler run. Leader only.",
        "text",
        VerwalterEndpoint::SchedulerOutput,
    ),
    HttpRoute::get(
        "/v1/pending_actions.*",
        "Pending actions, by ID.",
        "JSON",
        VerwalterEndpoint::PendingActions,
    ),
    HttpRoute::post(
        "/v1/action",
        "Submits an action to the scheduler. Leader only.",
        "any JSON",
        "`{\"registered\": N}`",
        VerwalterEndpoint::Action,
    ),
    HttpRoute::post(
        "/v1/wait_action",
        "Submits an action and waits for the scheduler's response.",
        "any JSON",
        "JSON, or 204",
        VerwalterEndpoint::WaitAction,
    ),
    HttpRoute::post(
        "/v1/try_action",
        "Previews the changes of an action by node and role, without applying them.",
        "any JSON",
        "`{\"changes\": […], \"notes\": […], \"answer\": …, \"log\": \"…\"}`",
        VerwalterEndpoint::TryAction,
    ),
    HttpRoute::get(
        "/v1/action_is_pending/{id}",
        "Reports whether an action is still pending.",
        "`{\"pending\": true}`",
        VerwalterEndpoint::IsPending,
    ),
    HttpRoute::post(
        "/v1/force_render_all",
        "Renders all roles on this node again.",
        "",
        "`\"ok\"`",
        VerwalterEndpoint::ForceRenderAll,
    ),
    HttpRoute::post(
        "/v1/render/{role}",
        "Renders one role on this node again from the current schedule.",
        "",
        "`\"ok\"`",
        VerwalterEndpoint::Render,
    ),
    HttpRoute::post(
        "/v1/restore/{role}",
        "Restores the previous rendered state of a role on this node. Refuses an application.",
        "",
        "`\"ok\"`",
        VerwalterEndpoint::Restore,
    ),
    HttpRoute::get(
        "/v1/roles_data.*",
        "Roles on this node, with their variables.",
        "JSON",
        VerwalterEndpoint::Roles,
    ),
    HttpRoute::post(
        "/v1/query/{path*}",
        "Result of the function `query` in `scheduler/v1/query.wasm`.",
        "any JSON",
        "JSON",
        VerwalterEndpoint::Query,
    ),
    HttpRoute::get(
        "/v1/wasm/{file}",
        "The modules `scheduler.wasm` and `query.wasm`, for custom web UIs that run them.",
        "WebAssembly",
        VerwalterEndpoint::WasmModule,
    ),
    HttpRoute::get(
        "/v1/role_metrics/{role}",
        "The last ten minutes of a role's metrics from all nodes: CPU, memory, and the queries that the \
         schedule defines as `ROLE.…`.",
        "JSON, like cantal's `/v2/cluster/query`",
        VerwalterEndpoint::Chart,
    ),
    HttpRoute::get(
        "/v1/log/role/{role}/{file}",
        "Deployment log of a role; `latest` is the newest file. Supports range requests.",
        "text",
        VerwalterEndpoint::RoleLog,
    ),
    HttpRoute::get(
        "/v1/log/containers/{role}",
        "Output of a role's containers on this node, as stored by lithos. Supports range requests.",
        "text",
        VerwalterEndpoint::ContainerLog,
    ),
    HttpRoute::get(
        "/v1/log/external/{name}/{path*}",
        "Log of another program, from a directory that `sandbox/` allows.",
        "text",
        VerwalterEndpoint::ExternalLog,
    ),
    HttpRoute::get(
        "/v1/log/{stream}/{file}",
        "The `index`, `global` or `changes` log.",
        "text",
        VerwalterEndpoint::Log,
    ),
    HttpRoute::get(
        "/v1/images.*",
        "Deployed images: the fraction (0 to 1) that each node has received, the version, the signing key, \
         and the reason why this node retains the image.",
        "`{\"shop.3f9a12c4d5e6\": {\"machines\": {\"alpha\": 1.0, \"beta\": 0.6}, \"version\": \"v7\", \
         \"by\": \"ci\", \"kept\": \"a role needs it\"}}`",
        VerwalterEndpoint::Images,
    ),
    HttpRoute::get(
        "/v1/events.*",
        "Cluster events, oldest first: leader changes, failures, moves, releases and operator actions.",
        "JSON: `[{\"time\": ms, \"text\": …}]`",
        VerwalterEndpoint::Events,
    ),
    HttpRoute::get(
        "/v1/audit.*",
        "The logins, deployments, commands and actions that this node received, oldest first.",
        "JSON: a list of objects with `time`, `user`, `source`, `action` and `result`",
        VerwalterEndpoint::Audit,
    ),
    HttpRoute::get(
        "/v1/files.*",
        "Digests of the scheduler, templates and runtime metadata on this node, by path.",
        "JSON",
        VerwalterEndpoint::Files,
    ),
    HttpRoute::get(
        "/v1/backups.*",
        "Names of the hourly, daily and weekly schedule backups.",
        "JSON",
        VerwalterEndpoint::Backups,
    ),
    HttpRoute::get(
        "/v1/backup/{name}",
        "One schedule backup, with its metadata.",
        "JSON",
        VerwalterEndpoint::Backup,
    ),
    HttpRoute::post(
        "/v1/rollback/{name}",
        "Restores a schedule backup; the scheduler continues from it. Leader only.",
        "",
        "`\"ok\"`",
        VerwalterEndpoint::Rollback,
    ),
    HttpRoute::get(
        "/v1/leader-redirect-by-node-name",
        "Redirects to the web UI of the leader.",
        "308",
        VerwalterEndpoint::LeaderRedirect,
    ),
    HttpRoute::post(
        "/v1/port_check",
        "Probes the cluster's ports at the client's address, for `verwalter check-ports`.",
        "",
        "JSON",
        VerwalterEndpoint::PortCheck,
    ),
    HttpRoute::post(
        "/v1/graphql",
        "Status through GraphQL. WebSocket connections support subscriptions (`graphql-transport-ws`, \
         `graphql-ws`).",
        "`{\"query\": \"{status{numErrors}}\"}`",
        "JSON",
        VerwalterEndpoint::Graphql,
    ),
    HttpRoute::get(
        "/v1/api.*",
        "List of HTTP routes.",
        "JSON",
        VerwalterEndpoint::Api,
    ),
]);
