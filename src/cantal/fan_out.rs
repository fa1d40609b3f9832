//! Cluster-wide queries. The agent that receives a query forwards it to every node and merges the responses.
//!
//! Connections and state exist only while a query is running. A node that times out is listed as an error in
//! the response and does not fail the query.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::http::{
    HttpClient, HttpConnectionId, HttpMethod, HttpRequest, HttpRequestId, HttpResponse, OutgoingHttpRequest,
};
use cluster::{ClusterSecretKey, api_client};
use serde_derive::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use sys::poller::{EpollEventBuffer, EpollPoller};
use sys::time::MonotonicTime;

use crate::alerts::silences::AlertSilence;
use crate::query::QueryResponse;

/// Default and maximum time to wait for the response of a node.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of the response of a single node.
const MAX_NODE_RESPONSE_BYTES: usize = 4 << 20;
const MAX_TOTAL_RESPONSE_BYTES: usize = 64 << 20;
const MAX_CONCURRENT_QUERIES: usize = 20;
pub const MERGE_SILENCES_PATH: &str = "/v2/silences/merge";

/// The response to the creation or cancellation of a silence. It is also a valid `SilenceList`.
#[derive(Default, Serialize, Deserialize)]
pub struct SilenceResponse {
    pub silences: Vec<AlertSilence>,
    /// The nodes that did not accept the change.
    pub unconfirmed: Vec<NodeResponse>,
    pub warning: Option<String>,
}

/// Returns the per-node timeout from the `wait` parameter (in milliseconds) of a URL query string. The error
/// is a 400 response.
fn parse_timeout(query: &str) -> Result<Duration, HttpResponse> {
    let Some(wait) = query.split('&').find_map(|pair| pair.strip_prefix("wait=")) else {
        return Ok(NODE_TIMEOUT);
    };
    let invalid = || {
        HttpResponse::error(
            400,
            &format!(
                "the `wait` parameter must be a number of milliseconds from 1 to {}",
                NODE_TIMEOUT.as_millis()
            ),
        )
    };
    let wait = wait
        .parse()
        .ok()
        .map(Duration::from_millis)
        .filter(|wait| !wait.is_zero() && *wait <= NODE_TIMEOUT);
    wait.ok_or_else(invalid)
}

/// The format of the merged response to a cluster-wide query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FanOutResponseFormat {
    /// A [`ClusterResponse`] with the query results of each node.
    Json,
    /// Like `Json`, with each node's response to `/v2/alerts` as its `values`.
    Alerts,
    /// The local response, which holds a changed silence and is sent to all nodes. `unconfirmed` is added to
    /// it, and lists the nodes that did not accept it.
    Silences,
}

/// The responses of all nodes, by machine ID.
#[derive(Serialize, Deserialize)]
pub struct ClusterResponse {
    pub machines: BTreeMap<String, NodeResponse>,
}

#[derive(Serialize, Deserialize)]
pub struct NodeResponse {
    pub name: String,
    #[serde(flatten)]
    pub outcome: NodeOutcome,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeOutcome {
    /// The agent passes these on unchanged, because the node may run another release.
    Values(Json),
    Error(String),
}

/// A node to which a cluster-wide query is forwarded.
#[derive(Debug, Clone)]
pub struct FanOutTargetNode {
    pub id: String,
    pub name: String,
    pub address: SocketAddr,
}

/// The response body from one node, or the reason why its request failed.
type NodeQueryResult = Result<Vec<u8>, String>;

/// A cluster-wide query whose client is still waiting for the response.
struct PendingFanOutQuery {
    client: HttpConnectionId,
    format: FanOutResponseFormat,
    waiting: BTreeMap<HttpRequestId, FanOutTargetNode>,
    results: Vec<(String, String, NodeQueryResult)>,
}

/// Forwards queries to all nodes and merges their responses.
pub struct QueryFanOut {
    client: HttpClient,
    queries: Vec<PendingFanOutQuery>,
}

impl QueryFanOut {
    /// Creates a `QueryFanOut` with no pending queries. `part` is the ID that distinguishes the I/O events of
    /// its HTTP client from those of other HTTP servers and clients on `poller`, and must be unique among
    /// them.
    pub fn new(poller: &EpollPoller, part: u8) -> QueryFanOut {
        QueryFanOut {
            client: HttpClient::new(poller, part),
            queries: Vec::new(),
        }
    }

    /// Forwards `request` to all `nodes`. `local` holds the ID, name and response of this node.
    ///
    /// Returns an error response if the query cannot be started. Otherwise, a later call to `tick` returns
    /// the response.
    pub fn start_query(
        &mut self,
        client: HttpConnectionId,
        format: FanOutResponseFormat,
        nodes: Vec<FanOutTargetNode>,
        local: (String, String, HttpResponse),
        request: &HttpRequest,
        key: Option<&ClusterSecretKey>,
    ) -> Option<HttpResponse> {
        let (id, name, response) = local;
        if response.status() != 200 {
            return Some(response);
        }
        let wait = match parse_timeout(&request.query) {
            Ok(wait) => wait,
            Err(error_response) => return Some(error_response),
        };
        if self.queries.len() >= MAX_CONCURRENT_QUERIES {
            return Some(HttpResponse::error(
                503,
                "too many cluster-wide queries are in progress; try again",
            ));
        }
        let send_to_node = |node: FanOutTargetNode| {
            let call = match format {
                FanOutResponseFormat::Json => {
                    OutgoingHttpRequest::new(HttpMethod::Post, node.address, "/v2/query")
                        .body("application/json", &request.body[..])
                }
                FanOutResponseFormat::Alerts => {
                    OutgoingHttpRequest::new(HttpMethod::Get, node.address, "/v2/alerts")
                }
                FanOutResponseFormat::Silences => {
                    api_client::signed_post(node.address, MERGE_SILENCES_PATH, response.body().to_vec(), key)
                }
            };
            let call = api_client::with_read_token(call, key)
                .header("Connection", "close")
                .max_response_bytes(MAX_NODE_RESPONSE_BYTES)
                .timeout(wait);
            (self.client.send(call), node)
        };
        let waiting = nodes.into_iter().map(send_to_node).collect();
        let results = vec![(id, name, Ok(response.body().to_vec()))];
        self.queries.push(PendingFanOutQuery {
            client,
            format,
            waiting,
            results,
        });
        None
    }

    /// Sends a list of silences to the agent at `address`, and ignores the response.
    pub fn send_silences(&mut self, address: SocketAddr, list: Vec<u8>, key: Option<&ClusterSecretKey>) {
        let call = api_client::signed_post(address, MERGE_SILENCES_PATH, list, key);
        self.client
            .send(call.header("Connection", "close").timeout(NODE_TIMEOUT));
    }

    /// Returns the monotonic time at which `tick` must be called even if there are no I/O events.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        let is_done = self
            .queries
            .iter()
            .any(|pending_query| pending_query.waiting.is_empty());
        if is_done {
            Some(MonotonicTime::ZERO)
        } else {
            self.client.deadline()
        }
    }

    /// Processes the responses of nodes. Returns the merged response of each query that has completed.
    pub fn tick(&mut self, events: &EpollEventBuffer) -> Vec<(HttpConnectionId, HttpResponse)> {
        self.client.process_events(events);
        while let Some((call, result)) = self.client.next_result() {
            let matching_query = self
                .queries
                .iter_mut()
                .find(|pending_query| pending_query.waiting.contains_key(&call));
            let Some(pending_query) = matching_query else {
                continue;
            };
            let Some(node) = pending_query.waiting.remove(&call) else {
                continue;
            };
            let size: usize = pending_query
                .results
                .iter()
                .flat_map(|(.., body)| body)
                .map(Vec::len)
                .sum();
            let node_result = match result {
                Ok(response) if response.status != 200 && pending_query.format == FanOutResponseFormat::Silences => Err(api_client::error_message(&response)),
                Ok(response) if response.status != 200 => {
                    Err(format!("the node responded with HTTP status {}; send the query directly to that node to see the error", response.status))
                }
                Ok(response) if size + response.body.len() > MAX_TOTAL_RESPONSE_BYTES => {
                    Err("the combined response of all nodes is too large; query fewer series or a shorter time range".into())
                }
                Ok(response) => Ok(response.body),
                Err(e) => Err(e.to_string()),
            };
            pending_query.results.push((node.id, node.name, node_result));
        }
        let (done, waiting) = std::mem::take(&mut self.queries)
            .into_iter()
            .partition(|q| q.waiting.is_empty());
        self.queries = waiting;
        let done: Vec<PendingFanOutQuery> = done;
        done.into_iter()
            .map(|pending_query| {
                (
                    pending_query.client,
                    pending_query.format.merge_responses(pending_query.results),
                )
            })
            .collect()
    }
}

impl FanOutResponseFormat {
    fn merge_responses(self, results: Vec<(String, String, NodeQueryResult)>) -> HttpResponse {
        if self == FanOutResponseFormat::Silences {
            return HttpResponse::json(&json!(merge_confirmations(results)));
        }
        let mut machines = BTreeMap::new();
        for (id, name, node_result) in results {
            let values = node_result.and_then(|body| match self {
                FanOutResponseFormat::Alerts => serde_json::from_slice(&body).map_err(|e| e.to_string()),
                _ => extract_json_values(&body),
            });
            let outcome = values.map_or_else(NodeOutcome::Error, NodeOutcome::Values);
            machines.insert(id, NodeResponse { name, outcome });
        }
        HttpResponse::json(&json!(ClusterResponse { machines }))
    }
}

/// Adds the failures of other nodes to the local response, which is the first of `results`.
fn merge_confirmations(results: Vec<(String, String, NodeQueryResult)>) -> SilenceResponse {
    let local = results
        .first()
        .and_then(|(.., body)| serde_json::from_slice(body.as_ref().ok()?).ok());
    let failures = results.into_iter().filter_map(|(_, name, result)| {
        let outcome = NodeOutcome::Error(result.err()?);
        Some(NodeResponse { name, outcome })
    });
    SilenceResponse {
        unconfirmed: failures.collect(),
        ..local.unwrap_or_default()
    }
}

/// Extracts the results from a node's JSON response.
fn extract_json_values(body: &[u8]) -> Result<Json, String> {
    match serde_json::from_slice(body) {
        Ok(QueryResponse { values }) => Ok(values),
        Err(e) if e.is_data() => Err(
            "the response has no query results; check that a cantal agent listens at the node's address"
                .into(),
        ),
        Err(e) => Err(e.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_results_and_errors_by_machine_id() {
        let results = vec![
            (
                "a".into(),
                "a.lan".into(),
                Ok(br#"{"values": {"q": 5}}"#.to_vec()),
            ),
            ("b".into(), "b.lan".into(), Err("timed out".into())),
        ];
        assert_eq!(
            FanOutResponseFormat::Json.merge_responses(results).body(),
            br#"{"machines":{"a":{"name":"a.lan","values":{"q":5}},"b":{"error":"timed out","name":"b.lan"}}}"#
        );
    }

    #[test]
    fn response_without_values_is_an_error_of_that_node() {
        for body in ["[]", "5", "\"text\"", "null", "{}"] {
            let results = vec![
                (
                    "a".into(),
                    "a.lan".into(),
                    Ok(br#"{"values": {"q": 5}}"#.to_vec()),
                ),
                ("b".into(), "b.lan".into(), Ok(body.into())),
            ];
            let response = FanOutResponseFormat::Json.merge_responses(results);
            let merged: Json = serde_json::from_slice(response.body()).unwrap();
            assert_eq!(merged["machines"]["a"]["values"], json!({"q": 5}));
            let error = merged["machines"]["b"]["error"].as_str().unwrap();
            assert!(error.contains("has no query results"), "{body}: {error}");
        }
    }
}
