//! Everything that can be asked over HTTP: requests are dispatched by this table, and the page and the
//! description of the API are printed from it.

use super::fan_out::Form;
use crate::http::{Route, Routes};

/// What a path means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// Figures of the agent itself.
    Status,
    /// The other machines of the cluster.
    Peers,
    /// Those that collect the metrics of others.
    PeersWithRemote,
    /// Makes another machine known.
    AddHost,
    /// Forgets a machine that is gone.
    RemoveHost,
    /// All processes.
    Processes,
    /// Who is connected to whom.
    Sockets,
    /// The newest value of everything.
    Metrics,
    /// What there is to ask.
    Names,
    /// Questions about the history.
    Query,
    /// The newest values for Prometheus.
    Prometheus,
    /// Questions about the history of all machines.
    Everywhere(Form),
    /// What cantal 0.5 had to be told before such questions.
    Start,
    /// How that is going.
    Remote,
    /// This table.
    Description,
    /// A query of GraphQL.
    Graphql,
    /// Numbers that are wrong.
    Alerts,
    /// What has happened.
    Events,
}

/// Everything that can be asked.
pub const ROUTES: Routes<Call> = Routes(&[
    Route::get(
        "/status.*",
        "Version, times and sizes of the agent.",
        JSON,
        Call::Status,
    ),
    Route::get(
        "/all_processes.*",
        "All processes, as of the last scan.",
        JSON,
        Call::Processes,
    ),
    Route::get(
        "/all_sockets.*",
        "Who is connected to whom over TCP now, by users and ports.",
        JSON,
        Call::Sockets,
    ),
    Route::get(
        "/all_metrics.*",
        "The newest value of every series.",
        CBOR,
        Call::Metrics,
    ),
    Route::get(
        "/metrics",
        "The newest values for Prometheus, with the names of its `node_exporter`.",
        "text 0.0.4, or OpenMetrics if asked for",
        Call::Prometheus,
    ),
    Route::post(
        "/query.*",
        "Series of the last hour: chosen, summed, as rates.",
        QUESTION,
        CBOR,
        Call::Query,
    ),
    Route::get(
        "/all_peers.*",
        "The other machines of the cluster, and which are alive.",
        JSON,
        Call::Peers,
    ),
    Route::get(
        "/peers_with_remote.*",
        "Those of them that collect the metrics of others.",
        JSON,
        Call::PeersWithRemote,
    ),
    Route::post(
        "/add_host.*",
        "Makes another machine of the cluster known.",
        "{\"addr\": \"10.1.0.2:22682\"}",
        JSON,
        Call::AddHost,
    ),
    Route::post(
        "/remote/query_by_host.*",
        "The same question to all machines of the cluster, as in 0.5: by their identities.",
        QUESTION,
        CBOR,
        Call::Everywhere(Form::PlainJson),
    ),
    Route::post(
        "/start_remote.*",
        "Nothing: all machines can be asked at any time.",
        "",
        JSON,
        Call::Start,
    ),
    Route::get(
        "/remote_stats.*",
        "The machines that would be asked.",
        JSON,
        Call::Remote,
    ),
    Route::post(
        "/graphql",
        "The status, processes, groups and peers as in 0.6; a WebSocket here takes subscriptions (`graphql-transport-ws`, `graphql-ws`).",
        "{\"query\": \"{status{processes}}\"}",
        "json",
        Call::Graphql,
    ),
    Route::get(
        "/v2/openapi.json",
        "This table for programs (OpenAPI 3).",
        "json",
        Call::Description,
    ),
    Route::get(
        "/v2/status",
        "Version, times and sizes of the agent.",
        "json",
        Call::Status,
    ),
    Route::get(
        "/v2/processes",
        "All processes, as of the last scan.",
        "json",
        Call::Processes,
    ),
    Route::get(
        "/v2/metrics",
        "The newest value of every series.",
        "json",
        Call::Metrics,
    ),
    Route::get(
        "/v2/names",
        "Which metrics there are, and by which names their series differ.",
        "json",
        Call::Names,
    ),
    Route::post(
        "/v2/query",
        "Series of the last hour or day: chosen, summed, as rates.",
        QUESTION,
        "json",
        Call::Query,
    ),
    Route::post(
        "/v2/cluster/query",
        "The same of all machines of the cluster, by their identities. With ?wait=MILLISECONDS none is waited for longer.",
        QUESTION,
        "json",
        Call::Everywhere(Form::Json),
    ),
    Route::get(
        "/v2/peers",
        "The other machines of the cluster, and which are alive.",
        "json",
        Call::Peers,
    ),
    Route::post(
        "/v2/peers",
        "Makes another machine of the cluster known.",
        "{\"addr\": \"10.1.0.2:22682\"}",
        "json",
        Call::AddHost,
    ),
    Route::post(
        "/v2/peers/remove",
        "Forgets a machine that is gone, here and on the others; if it comes back, it is known again.",
        "{\"host\": \"NAME\"}, or its identity or address",
        "json",
        Call::RemoveHost,
    ),
    Route::get(
        "/v2/alerts",
        "What is wrong, what may become so, and the rules of alerts.yaml that no series matches.",
        "json",
        Call::Alerts,
    ),
    Route::get(
        "/v2/events",
        "Machines that fell silent or came back, alerts that began or ended: the last thousand.",
        "json",
        Call::Events,
    ),
]);

/// Body of questions about the history.
const QUESTION: &str = "{\"rules\": {NAME: RULE}}";
/// Formats by the endings of paths.
const JSON: &str = "json, pretty, gron";
const CBOR: &str = "json, pretty, gron, cbor (as in 0.6)";
