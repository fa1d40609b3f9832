//! The routing table of the HTTP API. It is used to dispatch requests and to generate the API page and the
//! OpenAPI document.

use super::fan_out::Form;
use crate::http::{Route, Routes};

/// An endpoint of the cantal agent's HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// Version and resource usage of the agent.
    Status,
    /// The other nodes of the cluster.
    Peers,
    /// The peers that collect metrics from other nodes.
    PeersWithRemote,
    /// Adds a node to the cluster.
    AddHost,
    /// Removes a stopped or unreachable node from the cluster.
    RemoveHost,
    /// The process list of this node.
    Processes,
    /// The current TCP connections.
    Sockets,
    /// The latest value of every series.
    Metrics,
    /// The available metrics and their label names.
    Names,
    /// Queries the metric history of this node.
    Query,
    /// The latest values in Prometheus format.
    Prometheus,
    /// Queries the metric history of every node.
    Everywhere(Form),
    /// Does nothing. cantal 0.5 required this request before a cluster-wide query.
    Start,
    /// The nodes that a cluster-wide query would be sent to.
    Remote,
    /// The API description as an OpenAPI document.
    Description,
    /// Runs a GraphQL query.
    Graphql,
    /// Firing and pending alerts.
    Alerts,
    /// Recent node and alert events.
    Events,
}

/// All routes of the agent's HTTP API.
pub const ROUTES: Routes<Call> = Routes(&[
    Route::get(
        "/status.*",
        "Version, timestamps and resource usage of the agent.",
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
        "Current TCP connections, grouped by user and port.",
        JSON,
        Call::Sockets,
    ),
    Route::get(
        "/all_metrics.*",
        "The latest value of every series.",
        CBOR,
        Call::Metrics,
    ),
    Route::get(
        "/metrics",
        "The latest values in Prometheus format, with `node_exporter` metric names.",
        "text 0.0.4, or OpenMetrics if requested",
        Call::Prometheus,
    ),
    Route::post(
        "/query.*",
        "Queries the last hour of metrics, with filters, sums and rates.",
        QUESTION,
        CBOR,
        Call::Query,
    ),
    Route::get(
        "/all_peers.*",
        "The other nodes of the cluster and their reachability.",
        JSON,
        Call::Peers,
    ),
    Route::get(
        "/peers_with_remote.*",
        "The peers that collect metrics from other nodes.",
        JSON,
        Call::PeersWithRemote,
    ),
    Route::post(
        "/add_host.*",
        "Adds a node to the cluster.",
        "{\"addr\": \"10.1.0.2:22682\"}",
        JSON,
        Call::AddHost,
    ),
    Route::post(
        "/remote/query_by_host.*",
        "Runs a query on every node and returns the results by machine ID, in the format of 0.5.",
        QUESTION,
        CBOR,
        Call::Everywhere(Form::PlainJson),
    ),
    Route::post(
        "/start_remote.*",
        "Does nothing. Cluster-wide queries are always available.",
        "",
        JSON,
        Call::Start,
    ),
    Route::get(
        "/remote_stats.*",
        "The nodes that a cluster-wide query would be sent to.",
        JSON,
        Call::Remote,
    ),
    Route::post(
        "/graphql",
        "Status, processes, cgroups and peers, with the schema of 0.6. Subscriptions use a WebSocket at this path (`graphql-transport-ws`, `graphql-ws`).",
        "{\"query\": \"{status{processes}}\"}",
        "json",
        Call::Graphql,
    ),
    Route::get(
        "/v2/openapi.json",
        "This API as an OpenAPI 3 document.",
        "json",
        Call::Description,
    ),
    Route::get(
        "/v2/status",
        "Version, timestamps and resource usage of the agent.",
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
        "The latest value of every series.",
        "json",
        Call::Metrics,
    ),
    Route::get(
        "/v2/names",
        "The available metrics and their label names.",
        "json",
        Call::Names,
    ),
    Route::post(
        "/v2/query",
        "Queries the last hour or day of metrics, with filters, sums and rates.",
        QUESTION,
        "json",
        Call::Query,
    ),
    Route::post(
        "/v2/cluster/query",
        "Runs a query on every node and returns the results by machine ID. ?wait=MILLISECONDS sets the timeout for each node.",
        QUESTION,
        "json",
        Call::Everywhere(Form::Json),
    ),
    Route::get(
        "/v2/peers",
        "The other nodes of the cluster and their reachability.",
        "json",
        Call::Peers,
    ),
    Route::post(
        "/v2/peers",
        "Adds a node to the cluster.",
        "{\"addr\": \"10.1.0.2:22682\"}",
        "json",
        Call::AddHost,
    ),
    Route::post(
        "/v2/peers/remove",
        "Removes a stopped or unreachable node from the peer list of every node. The node rejoins if it comes back.",
        "{\"host\": \"NAME\"}, or a machine ID or address instead of the name",
        "json",
        Call::RemoveHost,
    ),
    Route::get(
        "/v2/alerts",
        "Firing alerts, pending alerts, and the rules in alerts.yaml that match no series.",
        "json",
        Call::Alerts,
    ),
    Route::get(
        "/v2/events",
        "The last 1,000 events: nodes that became unreachable or recovered, and alerts that fired or were resolved.",
        "json",
        Call::Events,
    ),
]);

/// Format of the request body of a history query, as shown in the API documentation.
const QUESTION: &str = "{\"rules\": {NAME: RULE}}";
/// Response formats that a client can select with the path extension.
const JSON: &str = "json, pretty, gron";
const CBOR: &str = "json, pretty, gron, cbor (as in 0.6)";
