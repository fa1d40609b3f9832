//! The route table of verwalter's HTTP API and web UI.

use crate::http::{Route, Routes};

/// The handler that serves an HTTP route of the verwalter daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// A page of the web UI, or one of its assets.
    Page,
    /// `/v1/status`
    Status,
    /// `/v1/peers`
    Peers,
    /// `/v1/peer/HOSTNAME/status`
    Peer,
    /// `/v1/instances`
    Instances,
    /// `/v1/election`
    Election,
    /// `/v1/schedule`
    Schedule,
    /// `/v1/scheduler_input`
    Input,
    /// `/v1/scheduler_debug_info`
    Printed,
    /// `/v1/pending_actions`
    Pending,
    /// `/v1/action`
    Action,
    /// `/v1/wait_action`
    WaitAction,
    /// `/v1/try_action`
    TryAction,
    /// `/v1/action_is_pending/ID`
    IsPending,
    /// `/v1/force_render_all`
    Force,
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
    Module,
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
    /// `/v1/files`
    Files,
    /// `/v1/backups`
    Backups,
    /// `/v1/backup/NAME`
    Backup,
    /// `/v1/rollback/NAME`
    Rollback,
    /// `/v1/leader-redirect-by-node-name`
    Leader,
    /// `/v1/graphql`
    Graphql,
    /// `/v1/api`
    Api,
}

/// All HTTP routes of the daemon.
pub const ROUTES: Routes<Call> = Routes(&[
    Route::get("/", "Overview of nodes, problems and roles.", "page", Call::Page),
    Route::get(
        "/logs",
        "Deployments on this node, with live logs.",
        "page",
        Call::Page,
    ),
    Route::get("/events", "Event history of the cluster.", "page", Call::Page),
    Route::get(
        "/role/{role*}",
        "Versions, instances, logs and actions of a role.",
        "page",
        Call::Page,
    ),
    Route::get("/api", "List of HTTP routes.", "page", Call::Page),
    Route::get(
        "/v1/status.*",
        "Status of this node: leader, schedule, roles and errors.",
        "JSON",
        Call::Status,
    ),
    Route::get(
        "/v1/peers.*",
        "The other nodes. The leader also reports which are up.",
        "JSON",
        Call::Peers,
    ),
    Route::get(
        "/v1/peer/{hostname}/status",
        "Status of another node.",
        "JSON, like `/v1/status`",
        Call::Peer,
    ),
    Route::get(
        "/v1/instances",
        "Health of each role's instances on this node. The leader also reports problems on all nodes.",
        "JSON",
        Call::Instances,
    ),
    Route::get("/v1/election.*", "Election state.", "JSON", Call::Election),
    Route::get(
        "/v1/schedule.*",
        "The latest schedule on this node, from any leader.",
        "JSON",
        Call::Schedule,
    ),
    Route::get(
        "/v1/scheduler_input.*",
        "Input of the latest scheduler run. Leader only.",
        "JSON",
        Call::Input,
    ),
    Route::get(
        "/v1/scheduler_debug_info",
        "Output of the latest scheduler run. Leader only.",
        "text",
        Call::Printed,
    ),
    Route::get(
        "/v1/pending_actions.*",
        "Pending actions, by ID.",
        "JSON",
        Call::Pending,
    ),
    Route::post(
        "/v1/action",
        "Submits an action to the scheduler. Leader only.",
        "any JSON",
        "`{\"registered\": N}`",
        Call::Action,
    ),
    Route::post(
        "/v1/wait_action",
        "Submits an action and waits for the scheduler's response.",
        "any JSON",
        "JSON, or 204",
        Call::WaitAction,
    ),
    Route::post(
        "/v1/try_action",
        "Previews the changes of an action by node and role, without applying them.",
        "any JSON",
        "`{\"changes\": […], \"notes\": […], \"answer\": …, \"log\": \"…\"}`",
        Call::TryAction,
    ),
    Route::get(
        "/v1/action_is_pending/{id}",
        "Reports whether an action is still pending.",
        "`{\"pending\": true}`",
        Call::IsPending,
    ),
    Route::post(
        "/v1/force_render_all",
        "Renders all roles on this node again.",
        "",
        "`\"ok\"`",
        Call::Force,
    ),
    Route::post(
        "/v1/render/{role}",
        "Renders one role on this node again from the current schedule.",
        "",
        "`\"ok\"`",
        Call::Render,
    ),
    Route::post(
        "/v1/restore/{role}",
        "Restores the previous rendered state of a role on this node.",
        "",
        "`\"ok\"`",
        Call::Restore,
    ),
    Route::get(
        "/v1/roles_data.*",
        "Roles on this node, with their variables.",
        "JSON",
        Call::Roles,
    ),
    Route::post(
        "/v1/query/{path*}",
        "Result of the function `query` in `scheduler/v1/query.wasm`.",
        "any JSON",
        "JSON",
        Call::Query,
    ),
    Route::get(
        "/v1/wasm/{file}",
        "The modules `scheduler.wasm` and `query.wasm`, for custom web UIs that run them.",
        "WebAssembly",
        Call::Module,
    ),
    Route::get(
        "/v1/role_metrics/{role}",
        "The last ten minutes of a role's metrics from all nodes: CPU, memory, and the queries that the \
         schedule defines as `ROLE.…`.",
        "JSON, like cantal's `/v2/cluster/query`",
        Call::Chart,
    ),
    Route::get(
        "/v1/log/role/{role}/{file}",
        "Deployment log of a role; `latest` is the newest file. Supports range requests.",
        "text",
        Call::RoleLog,
    ),
    Route::get(
        "/v1/log/containers/{role}",
        "Output of a role's containers on this node, as stored by lithos. Supports range requests.",
        "text",
        Call::ContainerLog,
    ),
    Route::get(
        "/v1/log/external/{name}/{path*}",
        "Log of another program, from a directory that `sandbox/` allows.",
        "text",
        Call::ExternalLog,
    ),
    Route::get(
        "/v1/log/{stream}/{file}",
        "The `index`, `global` or `changes` log.",
        "text",
        Call::Log,
    ),
    Route::get(
        "/v1/images.*",
        "Deployed images, with the fraction (0 to 1) that each node has received.",
        "`{\"shop.3f9a12c4d5e6\": {\"alpha\": 1.0, \"beta\": 0.6}}`",
        Call::Images,
    ),
    Route::get(
        "/v1/events.*",
        "Cluster events, oldest first: leader changes, failures, moves, releases and operator actions.",
        "JSON: `[{\"time\": ms, \"text\": …}]`",
        Call::Events,
    ),
    Route::get(
        "/v1/files.*",
        "Digests of the scheduler, templates and runtime metadata on this node, by path.",
        "JSON",
        Call::Files,
    ),
    Route::get(
        "/v1/backups.*",
        "Names of the hourly, daily and weekly schedule backups.",
        "JSON",
        Call::Backups,
    ),
    Route::get(
        "/v1/backup/{name}",
        "One schedule backup, with its metadata.",
        "JSON",
        Call::Backup,
    ),
    Route::post(
        "/v1/rollback/{name}",
        "Restores a schedule backup; the scheduler continues from it. Leader only.",
        "",
        "`\"ok\"`",
        Call::Rollback,
    ),
    Route::get(
        "/v1/leader-redirect-by-node-name",
        "Redirects to the web UI of the leader.",
        "308",
        Call::Leader,
    ),
    Route::post(
        "/v1/graphql",
        "Status through GraphQL. WebSocket connections support subscriptions (`graphql-transport-ws`, \
         `graphql-ws`).",
        "`{\"query\": \"{status{numErrors}}\"}`",
        "JSON",
        Call::Graphql,
    ),
    Route::get("/v1/api.*", "List of HTTP routes.", "JSON", Call::Api),
]);
