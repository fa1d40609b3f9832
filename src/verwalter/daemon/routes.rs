//! Everything that the daemon can be asked.

use crate::http::{Route, Routes};

/// What a path means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// A page for people, or a file that it needs.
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

/// Everything that can be asked.
pub const ROUTES: Routes<Call> = Routes(&[
    Route::get(
        "/",
        "Machines, what is wrong, and which role runs where.",
        "page",
        Call::Page,
    ),
    Route::get(
        "/logs",
        "The deployments of this machine, and their logs as they are written.",
        "page",
        Call::Page,
    ),
    Route::get(
        "/events",
        "The history of the cluster.",
        "page",
        Call::Page,
    ),
    Route::get(
        "/role/{role*}",
        "A role: its versions, where it runs, its log, and the buttons of the scheduler.",
        "page",
        Call::Page,
    ),
    Route::get("/api", "This table.", "page", Call::Page),
    Route::get(
        "/v1/status.*",
        "This machine: its leader, schedule, roles and errors.",
        "JSON",
        Call::Status,
    ),
    Route::get(
        "/v1/peers.*",
        "The other machines; on the leader also which answer.",
        "JSON",
        Call::Peers,
    ),
    Route::get(
        "/v1/peer/{hostname}/status",
        "What one of them says of itself.",
        "JSON, as of `/v1/status`",
        Call::Peer,
    ),
    Route::get(
        "/v1/instances",
        "How the instances of each role fare on this machine; on the leader also what is wrong anywhere.",
        "JSON",
        Call::Instances,
    ),
    Route::get(
        "/v1/election.*",
        "The state of the election.",
        "JSON",
        Call::Election,
    ),
    Route::get(
        "/v1/schedule.*",
        "The last schedule known here, whoever made it.",
        "JSON",
        Call::Schedule,
    ),
    Route::get(
        "/v1/scheduler_input.*",
        "What the scheduler was given last; on the leader.",
        "JSON",
        Call::Input,
    ),
    Route::get(
        "/v1/scheduler_debug_info",
        "What it printed last; on the leader.",
        "text",
        Call::Printed,
    ),
    Route::get(
        "/v1/pending_actions.*",
        "Actions that wait for the scheduler, by number.",
        "JSON",
        Call::Pending,
    ),
    Route::post(
        "/v1/action",
        "Gives the scheduler something to do; on the leader.",
        "any JSON",
        "`{\"registered\": N}`",
        Call::Action,
    ),
    Route::post(
        "/v1/wait_action",
        "The same, with the scheduler's answer.",
        "any JSON",
        "JSON, or 204",
        Call::WaitAction,
    ),
    Route::post(
        "/v1/try_action",
        "What it would change, by machine and role. Nothing is changed.",
        "any JSON",
        "`{\"changes\": […], \"notes\": […], \"answer\": …, \"log\": \"…\"}`",
        Call::TryAction,
    ),
    Route::get(
        "/v1/action_is_pending/{id}",
        "Whether the scheduler has yet to see it.",
        "`{\"pending\": true}`",
        Call::IsPending,
    ),
    Route::post(
        "/v1/force_render_all",
        "Renders all roles of this machine once more.",
        "",
        "`\"ok\"`",
        Call::Force,
    ),
    Route::post(
        "/v1/render/{role}",
        "Renders one role of this machine once more, as the schedule wants it.",
        "",
        "`\"ok\"`",
        Call::Render,
    ),
    Route::post(
        "/v1/restore/{role}",
        "Puts the last other state of a role back on this machine.",
        "",
        "`\"ok\"`",
        Call::Restore,
    ),
    Route::get(
        "/v1/roles_data.*",
        "Roles of this machine with their variables.",
        "JSON",
        Call::Roles,
    ),
    Route::post(
        "/v1/query/{path*}",
        "What the function `query` of `scheduler/v1/query.wasm` answers.",
        "any JSON",
        "JSON",
        Call::Query,
    ),
    Route::get(
        "/v1/wasm/{file}",
        "The modules `scheduler.wasm` and `query.wasm`, for pages that run them.",
        "WebAssembly",
        Call::Module,
    ),
    Route::get(
        "/v1/role_metrics/{role}",
        "What cantal knows about a role on all machines: the last ten minutes of processor, memory, and of what the schedule asks for as `ROLE.…`.",
        "JSON, as of cantal's `/v2/cluster/query`",
        Call::Chart,
    ),
    Route::get(
        "/v1/log/role/{role}/{file}",
        "A log of a role; `latest` is the newest. Ranges are possible.",
        "text",
        Call::RoleLog,
    ),
    Route::get(
        "/v1/log/containers/{role}",
        "What the containers of a role have written on this machine, as lithos keeps it. Ranges are possible.",
        "text",
        Call::ContainerLog,
    ),
    Route::get(
        "/v1/log/external/{name}/{path*}",
        "A log of others, from a folder that `sandbox/` allows.",
        "text",
        Call::ExternalLog,
    ),
    Route::get(
        "/v1/log/{stream}/{file}",
        "A log: `index`, `global` or `changes`.",
        "text",
        Call::Log,
    ),
    Route::get(
        "/v1/images.*",
        "Images that were deployed, and how much of them each machine has, up to 1.",
        "`{\"shop.3f9a12c4d5e6\": {\"alpha\": 1.0, \"beta\": 0.6}}`",
        Call::Images,
    ),
    Route::get(
        "/v1/events.*",
        "The history of the cluster, the oldest event first: who has led, what went wrong, what was moved, released and asked for.",
        "JSON: `[{\"time\": ms, \"text\": …}]`",
        Call::Events,
    ),
    Route::get(
        "/v1/files.*",
        "Digests of this machine's scheduler, templates and metadata, by path.",
        "JSON",
        Call::Files,
    ),
    Route::get(
        "/v1/backups.*",
        "Names of older schedules, by hour, day and week.",
        "JSON",
        Call::Backups,
    ),
    Route::get(
        "/v1/backup/{name}",
        "One of them, with its envelope.",
        "JSON",
        Call::Backup,
    ),
    Route::post(
        "/v1/rollback/{name}",
        "Brings one of them into force again; the scheduler goes on from it. On the leader.",
        "",
        "`\"ok\"`",
        Call::Rollback,
    ),
    Route::get(
        "/v1/leader-redirect-by-node-name",
        "Leads to the leader's page.",
        "308",
        Call::Leader,
    ),
    Route::post(
        "/v1/graphql",
        "The status, by GraphQL; a WebSocket here takes subscriptions (`graphql-transport-ws`, `graphql-ws`).",
        "`{\"query\": \"{status{numErrors}}\"}`",
        "JSON",
        Call::Graphql,
    ),
    Route::get("/v1/api.*", "This table.", "JSON", Call::Api),
]);
