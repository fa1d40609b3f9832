//! The routing table of the HTTP API. It is used to dispatch requests, and to generate the HTML page that
//! documents the API and the OpenAPI document.

use cluster::http::{HttpRoute, HttpRouteTable};
use cluster::status_errors;

use crate::fan_out::MERGE_SILENCES_PATH;

/// An endpoint of the cantal agent's HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CantalEndpoint {
    /// Version and resource usage of the agent.
    Status,
    /// The other nodes of the cluster.
    Peers,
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
    MetricNames,
    /// Queries the metric history of this node.
    Query,
    /// The latest values in Prometheus format.
    Prometheus,
    /// Queries the metric history of every node.
    ClusterQuery,
    /// The API description as an OpenAPI document.
    OpenApi,
    /// Runs a GraphQL query.
    Graphql,
    /// Firing and pending alerts.
    Alerts,
    /// The alerts of every node.
    ClusterAlerts,
    /// Changes silences or other state of alerting.
    AlertWrite(AlertWriteEndpoint),
    /// Recent changes in the status of nodes and alerts.
    Events,
}

/// A request that changes the state of alerting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlertWriteEndpoint {
    TestAlert,
    CreateSilence,
    CancelSilence,
    /// Merges the silences of another agent.
    MergeSilences,
    /// Replaces the errors that the local verwalter has reported.
    VerwalterErrors,
}

/// All routes of the agent's HTTP API.
pub const ROUTES: HttpRouteTable<CantalEndpoint> = HttpRouteTable(&[
    HttpRoute::get(
        "/all_metrics.*",
        "The latest value of every series.",
        "json, pretty, gron",
        CantalEndpoint::Metrics,
    ),
    HttpRoute::get(
        "/metrics",
        "The latest values in Prometheus format, with `node_exporter` metric names.",
        "text 0.0.4, or OpenMetrics if requested",
        CantalEndpoint::Prometheus,
    ),
    HttpRoute::post(
        "/graphql",
        "Status, processes, cgroups and peers. Subscriptions use a WebSocket at this path (`graphql-transport-ws`, `graphql-ws`).",
        "{\"query\": \"{status{processes}}\"}",
        "json",
        CantalEndpoint::Graphql,
    ),
    HttpRoute::get(
        "/v2/openapi.json",
        "This API as an OpenAPI 3 document.",
        "json",
        CantalEndpoint::OpenApi,
    ),
    HttpRoute::get(
        "/v2/status",
        "Version, timestamps and resource usage of the agent.",
        "json",
        CantalEndpoint::Status,
    ),
    HttpRoute::get(
        "/v2/processes",
        "All processes, as of the last scan.",
        "json",
        CantalEndpoint::Processes,
    ),
    HttpRoute::get(
        "/v2/sockets",
        "Current TCP connections, grouped by user and port.",
        "json",
        CantalEndpoint::Sockets,
    ),
    HttpRoute::get(
        "/v2/metrics",
        "The latest value of every series.",
        "json",
        CantalEndpoint::Metrics,
    ),
    HttpRoute::get(
        "/v2/names",
        "The available metrics and their label names.",
        "json",
        CantalEndpoint::MetricNames,
    ),
    HttpRoute::post(
        "/v2/query",
        "Queries the last hour or day of metrics, with filters, sums and rates.",
        QUERY_BODY,
        "json",
        CantalEndpoint::Query,
    ),
    HttpRoute::post(
        "/v2/cluster/query",
        "Runs a query on every node and returns the results by machine ID. ?wait=MILLISECONDS sets the timeout for each node.",
        QUERY_BODY,
        "json",
        CantalEndpoint::ClusterQuery,
    ),
    HttpRoute::get(
        "/v2/peers",
        "The other nodes of the cluster and their reachability.",
        "json",
        CantalEndpoint::Peers,
    ),
    HttpRoute::post(
        "/v2/peers",
        "Adds a node to the cluster.",
        "{\"addr\": \"10.1.0.2:22682\"}",
        "json",
        CantalEndpoint::AddHost,
    ),
    HttpRoute::post(
        "/v2/peers/remove",
        "Removes a stopped or unreachable node from the peer list of every node. The node rejoins if it comes back.",
        "{\"host\": \"NAME\"}, or a machine ID or address instead of the name",
        "json",
        CantalEndpoint::RemoveHost,
    ),
    HttpRoute::get(
        "/v2/alerts",
        "Firing and pending alerts, silences, delivery failures, and the rules in alerts.yaml that match no series.",
        "json",
        CantalEndpoint::Alerts,
    ),
    HttpRoute::get(
        "/v2/cluster/alerts",
        "The response of /v2/alerts from every live node, by machine ID. ?wait=MILLISECONDS sets the timeout for each node.",
        "json",
        CantalEndpoint::ClusterAlerts,
    ),
    HttpRoute::post(
        "/v2/alerts/test",
        "Sends a test alert. The result appears under `test` in /v2/alerts.",
        "",
        "json",
        CantalEndpoint::AlertWrite(AlertWriteEndpoint::TestAlert),
    ),
    HttpRoute::post(
        status_errors::REPORT_PATH,
        "Internal: verwalter reports its errors.",
        "[ERROR]",
        "json",
        CantalEndpoint::AlertWrite(AlertWriteEndpoint::VerwalterErrors),
    ),
    HttpRoute::post(
        "/v2/silences",
        "Silences the matching alerts on all nodes.",
        "{\"duration\": \"2h\", \"matchers\": {\"node\": \"beta\"}, \"comment\": \"TEXT\"}",
        "json",
        CantalEndpoint::AlertWrite(AlertWriteEndpoint::CreateSilence),
    ),
    HttpRoute::post(
        "/v2/silences/cancel",
        "Ends a silence on all nodes.",
        "{\"id\": \"ID\"}",
        "json",
        CantalEndpoint::AlertWrite(AlertWriteEndpoint::CancelSilence),
    ),
    HttpRoute::post(
        MERGE_SILENCES_PATH,
        "Internal: another agent sends its silences.",
        "{\"silences\": [SILENCE]}",
        "json",
        CantalEndpoint::AlertWrite(AlertWriteEndpoint::MergeSilences),
    ),
    HttpRoute::get(
        "/v2/events",
        "The last 1,000 events: nodes that became unreachable or recovered, and alerts that fired or were resolved.",
        "json",
        CantalEndpoint::Events,
    ),
]);

/// Format of the request body of a history query, as shown in the API documentation.
const QUERY_BODY: &str = "{\"rules\": {NAME: RULE}}";
