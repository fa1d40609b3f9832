//! Handlers of the agent's HTTP API. They build responses from the request and the agent's state.

use std::borrow::Cow;
use std::collections::BTreeMap;

use cluster::ClockReading;
use cluster::cantal::peers::{GossipPeerJson, PeerListResponse, PendingPeerJson};
use cluster::cantal::status::AgentStatusResponse;
use cluster::http::{HttpRequest, HttpResponse, protect};
use serde_derive::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use sys::time::{UnixTime, millis};

use crate::access::ProcessListAccessLevel;
use crate::fan_out::{FanOutResponseFormat, FanOutTargetNode};
use crate::gossip::GossipStateMachine;
use crate::graphql::{CantalGraphqlResolver, SCHEMA};
use crate::page::serve_web_ui;
use crate::prometheus::{self, ExpositionFormat};
use crate::query::{
    LatestSeriesValue, LatestStateMetricValue, MetricQueryBudget, ParsedMetricQuery, QueryRequest,
    QueryResponse, evaluate, latest_state, latest_value, list_metrics,
};
use crate::routes::{CantalEndpoint, ROUTES};
use crate::scan::{ExitedProcessCpuUsage, ProcessSnapshot};
use crate::state::MonitoringAgentState;

/// Maximum number of metric queries (entries of the `rules` object) in one request.
const MAX_RULES: usize = 100;

/// The result of handling an API request.
pub enum AgentApiReply {
    /// The response can be sent immediately.
    Immediate(HttpResponse),
    /// The request must be forwarded to all other nodes. Holds the format of the merged response, and
    /// the local node's response to the request.
    FanOut(FanOutResponseFormat, HttpResponse),
}

#[derive(Serialize, Deserialize)]
pub struct ProcessListResponse<'a> {
    pub boot_time: u64,
    pub all: Vec<Cow<'a, ProcessSnapshot>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<ExitedProcessCpuUsage<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hidden: Option<&'a str>,
}

impl MonitoringAgentState {
    /// Routes and handles an API request.
    pub fn handle_request(&mut self, request: &HttpRequest, now: ClockReading) -> AgentApiReply {
        if let Some(page) = serve_web_ui(request) {
            return AgentApiReply::Immediate(page);
        }
        let route_match = match ROUTES.find(request) {
            Ok(route_match) => route_match,
            Err(response) => return AgentApiReply::Immediate(response),
        };
        if let Err(response) = protect(request, &self.allowed_host_names) {
            return AgentApiReply::Immediate(response);
        }
        match *route_match.handler {
            CantalEndpoint::ClusterQuery => AgentApiReply::FanOut(
                FanOutResponseFormat::Json,
                self.query_response(&request.body, now),
            ),
            CantalEndpoint::ClusterAlerts => {
                AgentApiReply::FanOut(FanOutResponseFormat::Alerts, self.alerts_response(now))
            }
            CantalEndpoint::AlertWrite(endpoint) => self
                .handle_alert_write(endpoint, request, now)
                .unwrap_or_else(AgentApiReply::Immediate),
            CantalEndpoint::AddHost => AgentApiReply::Immediate(self.add_host(request, now)),
            CantalEndpoint::RemoveHost => AgentApiReply::Immediate(self.remove_host(request, now)),
            call => AgentApiReply::Immediate(self.dispatch(call, request, route_match.extension, now)),
        }
    }

    fn dispatch(
        &mut self,
        call: CantalEndpoint,
        request: &HttpRequest,
        extension: &str,
        now: ClockReading,
    ) -> HttpResponse {
        let access = || ProcessListAccessLevel::for_request(self, request, now);
        match call {
            CantalEndpoint::Status => self.status_response(now),
            CantalEndpoint::Peers => self.peers_response(now),
            CantalEndpoint::Processes => self.processes_response(access()),
            CantalEndpoint::Sockets => HttpResponse::json(&self.scan.connections()),
            CantalEndpoint::Metrics => self.metrics_response(extension, now),
            CantalEndpoint::MetricNames => {
                HttpResponse::json(&json!({ "metrics": list_metrics(&self.history) }))
            }
            CantalEndpoint::Query => self.query_response(&request.body, now),
            CantalEndpoint::Prometheus => self.prometheus_response(
                ExpositionFormat::from_accept_header(request.headers.get("accept")),
                now,
            ),
            // Unreachable: `handle_request` handles these routes before it calls this function.
            CantalEndpoint::ClusterQuery
            | CantalEndpoint::ClusterAlerts
            | CantalEndpoint::AlertWrite(_)
            | CantalEndpoint::AddHost
            | CantalEndpoint::RemoveHost => HttpResponse::error(
                500,
                "internal error: the request reached the wrong handler; this is a bug, please report it",
            ),
            CantalEndpoint::OpenApi => {
                HttpResponse::json(&ROUTES.openapi("cantal", env!("CARGO_PKG_VERSION")))
            }
            CantalEndpoint::Graphql => SCHEMA.respond(
                request,
                &CantalGraphqlResolver {
                    state: self,
                    access: access(),
                    now,
                },
            ),
            CantalEndpoint::Alerts => self.alerts_response(now),
            CantalEndpoint::Events => {
                HttpResponse::json(&json!({ "events": self.events.iter().collect::<Vec<_>>() }))
            }
        }
    }

    /// Returns the live peers to which a query can be forwarded.
    pub fn fan_out_targets(&self, now: ClockReading) -> Vec<FanOutTargetNode> {
        let peers = self
            .gossip
            .iter()
            .flat_map(|gossip| gossip.peer_views(now))
            .filter(|peer| peer.is_alive);
        let to_target = |peer: GossipPeerJson<'_>| {
            let (id, name, address) = (peer.id.to_string(), peer.name.to_string(), peer.primary_addr?);
            Some(FanOutTargetNode { id, name, address })
        };
        peers.filter_map(to_target).collect()
    }

    fn status_response(&self, now: ClockReading) -> HttpResponse {
        let (num_peers, num_stale) = self
            .gossip
            .as_ref()
            .map_or((0, 0), |gossip| gossip.peer_counts(now));
        let identity = self.gossip.as_ref().map(GossipStateMachine::identity);
        let usage = self.usage.report(now.wall);
        let (applications, rejected) = self.scan.application_stats();
        let status = AgentStatusResponse {
            applications,
            boot_time: self.scan.boot_time(),
            carbon: self.carbon.status(now),
            cluster_name: identity.map(|identity| &*identity.cluster),
            has_cluster_key: !self.keys.all().is_empty(),
            history_bytes: self.history.total_bytes(),
            hostname: &self.names[0],
            id: identity.map(|identity| identity.id),
            kernel: self.scan.kernel_release(),
            name: &self.names[1],
            networks: self
                .gossip
                .iter()
                .flat_map(GossipStateMachine::networks)
                .map(ToString::to_string)
                .collect(),
            num_peers,
            num_stale,
            processes: self.scan.processes().len(),
            scan_duration_ms: millis(self.scan_duration),
            self_report: Cow::Borrowed(&usage.process),
            series: self.history.count(),
            series_refused: self.history.rejected_count() + rejected,
            startup_time: now.to_wall_time(self.started),
            storage: self
                .storage
                .as_ref()
                .map(|storage| storage.last_save.unwrap_or_default()),
            threads_report: Cow::Borrowed(&usage.threads),
            time: now.wall,
            version: env!("CARGO_PKG_VERSION"),
        };
        HttpResponse::json(&status)
    }

    fn processes_response(&self, access: ProcessListAccessLevel) -> HttpResponse {
        let body = ProcessListResponse {
            boot_time: self.scan.boot_time(),
            all: self
                .scan
                .processes()
                .map(|process| access.view(process))
                .collect(),
            ended: self.scan.exited_usage(),
            hidden: access.notice(),
        };
        HttpResponse::json(&body)
    }

    fn metrics_response(&self, extension: &str, now: ClockReading) -> HttpResponse {
        #[derive(Serialize)]
        struct LatestMetricsResponse {
            metrics: Vec<LatestSeriesValue>,
            states: Vec<LatestStateMetricValue>,
        }
        let times: Vec<UnixTime> = self
            .history
            .times()
            .map(|at| now.signed_to_wall_time(at))
            .collect();
        let history = &self.history;
        let metrics: Vec<LatestSeriesValue> = history
            .series()
            .filter_map(|view| latest_value(&view, &times))
            .collect();
        let states = history
            .states()
            .map(|(key, state)| latest_state(key, state, history.releases(), now));
        let states: Vec<LatestStateMetricValue> = states.collect();
        HttpResponse::formatted(&LatestMetricsResponse { metrics, states }, extension)
    }

    fn prometheus_response(&self, format: ExpositionFormat, now: ClockReading) -> HttpResponse {
        let node_info = prometheus::PrometheusHostMetadata {
            host: &self.names[0],
            kernel: self.scan.kernel_release(),
            boot_time: self.scan.boot_time(),
            time: now.wall.as_millis() as f64 / 1000.0,
            scan_duration: millis(self.scan_duration) as f64 / 1000.0,
            agent_process: self
                .scan
                .processes()
                .find(|process| process.pid == std::process::id()),
            live_values: self.scan.read_live_metrics(),
            scanner: Some(&self.scan),
        };
        HttpResponse::bytes(
            200,
            format.content_type(),
            prometheus::render_metrics(&self.history, &node_info, format),
        )
    }

    fn query_response(&self, body: &[u8], now: ClockReading) -> HttpResponse {
        let json: Json = match serde_json::from_slice(body) {
            Ok(json) => json,
            Err(e) => return HttpResponse::error(400, &format!("the request body is not valid JSON: {e}")),
        };
        let request = serde_json::from_value::<QueryRequest>(json).ok();
        let Some(QueryRequest { rules }) = request.filter(|request| request.rules.len() <= MAX_RULES) else {
            return HttpResponse::error(
                400,
                &format!(
                    "the request body must be {{\"rules\": {{NAME: RULE}}}}, with at most {MAX_RULES} rules"
                ),
            );
        };
        let (mut values, mut budget) = (BTreeMap::new(), MetricQueryBudget::default());
        for (name, rule) in rules {
            let rule = ParsedMetricQuery::parse(&rule, &budget);
            match rule.and_then(|rule| evaluate(&rule, &self.history, now, &mut budget)) {
                Ok(result) => values.insert(name, result),
                Err(reason) => return HttpResponse::error(400, &format!("{name}: {reason}")),
            };
        }
        HttpResponse::json(&QueryResponse { values })
    }

    fn peers_response(&self, now: ClockReading) -> HttpResponse {
        let gossip = self.gossip.iter();
        let peers = gossip.clone().flat_map(|gossip| gossip.peer_views(now));
        let pending = gossip.flat_map(GossipStateMachine::pending);
        let body = PeerListResponse {
            peers: peers.collect(),
            pending: pending
                .map(|(addr, attempts)| PendingPeerJson { addr, attempts })
                .collect(),
            startup_time: now.to_wall_time(self.started),
            has_cluster_key: self.gossip.as_ref().map(|_| !self.keys.all().is_empty()),
            monitoring_gaps: self.alerts.gaps(),
        };
        HttpResponse::json(&body)
    }
}

#[cfg(test)]
pub mod tests {
    use std::path::Path;
    use std::time::Duration;

    use cluster::http::HttpMethod;
    use sys::poller::EpollPoller;
    use sys::testing::TestTempDir;
    use sys::time::MonotonicTime;

    use super::*;
    use crate::carbon::CarbonExporter;
    use crate::history::MetricHistory;
    use crate::history::tests::LIMITS;
    use crate::scan::MetricScanner;
    use crate::storage::MonitoringAgentStorage;

    const NOW: ClockReading = ClockReading {
        wall: UnixTime::from_millis(1_900_000_000_000),
        monotonic: MonotonicTime::from_millis(5000),
    };

    pub fn test_state() -> MonitoringAgentState {
        MonitoringAgentState {
            names: ["alpha", "alpha.example"].map(String::from),
            allowed_host_names: vec!["alpha".into()],
            started: MonotonicTime::from_millis(1000),
            gossip: None,
            keys: Default::default(),
            challenges: cluster::AuthChallengeIssuer::new().unwrap(),
            carbon: CarbonExporter::new(None, "alpha", &EpollPoller::new().unwrap(), 100),
            scan: MetricScanner::new(Path::new("/"), 1000).unwrap(),
            history: MetricHistory::new(LIMITS),
            scan_duration: Duration::ZERO,
            storage: None,
            alerts: Default::default(),
            config: Default::default(),
            events: Default::default(),
            usage: Default::default(),
        }
    }

    /// Handles a request and returns the status code and body of the response.
    pub fn send_request(
        state: &mut MonitoringAgentState,
        method: HttpMethod,
        path: &str,
        body: &str,
    ) -> (u16, Vec<u8>) {
        let request = HttpRequest {
            method,
            path: path.into(),
            query: String::new(),
            headers: Default::default(),
            body: body.into(),
        };
        match state.handle_request(&request, NOW) {
            AgentApiReply::Immediate(response) | AgentApiReply::FanOut(_, response) => {
                (response.status(), response.body().to_vec())
            }
        }
    }

    #[test]
    fn all_get_routes_respond_before_first_scan() {
        let mut state = test_state();
        for path in ROUTES
            .0
            .iter()
            .filter(|route| route.method == HttpMethod::Get)
            .map(|r| r.path)
        {
            let Some(plain) = path.strip_suffix(".*") else {
                assert_eq!(
                    send_request(&mut state, HttpMethod::Get, path, "").0,
                    200,
                    "{path}"
                );
                continue;
            };
            for extension in ["", ".json", ".pretty"] {
                let (status, body) =
                    send_request(&mut state, HttpMethod::Get, &format!("{plain}{extension}"), "");
                assert_eq!(status, 200, "{path}");
                assert!(serde_json::from_slice::<Json>(&body).is_ok(), "{path}");
            }
            let (status, body) = send_request(&mut state, HttpMethod::Get, &format!("{plain}.gron"), "");
            assert!(status == 200 && body.starts_with(b"json = "), "{path}");
        }
        let (_, all) = send_request(&mut state, HttpMethod::Get, "/v2/processes", "");
        assert_eq!(serde_json::from_slice::<Json>(&all).unwrap()["all"], json!([]));
    }

    #[test]
    fn status_keys_are_sorted() {
        let mut state = test_state();
        state.storage =
            Some(MonitoringAgentStorage::open(&TestTempDir::new().0, 1, &mut state.history, NOW).0);
        let (_, text) = send_request(&mut state, HttpMethod::Get, "/v2/status", "");
        let sorted: Json = serde_json::from_slice(&text).unwrap();
        assert_eq!(String::from_utf8(text).unwrap(), sorted.to_string());
    }

    #[test]
    fn invalid_queries_are_rejected_with_a_reason() {
        let mut state = test_state();
        let deep = format!("{{\"rules\": {}{}}}", "[".repeat(10_000), "]".repeat(10_000));
        for (body, part) in [
            ("", "not valid JSON: EOF"),
            ("nonsense", "not valid JSON: expected"),
            (&deep, "not valid JSON: recursion limit"),
            ("{}", "{NAME: RULE}"),
            ("{\"rules\": {\"a\": {}}}", "a: \\\"series\\\" is missing"),
        ] {
            let (status, response) = send_request(&mut state, HttpMethod::Post, "/v2/query", body);
            let response = String::from_utf8_lossy(&response).into_owned();
            assert!(status == 400 && response.contains(part), "{part}: {response}");
        }
        let (status, response) = send_request(&mut state, HttpMethod::Post, "/v2/query", "{\"rules\": {}}");
        assert_eq!((status, &*response), (200, &br#"{"values":{}}"#[..]));
    }
}
