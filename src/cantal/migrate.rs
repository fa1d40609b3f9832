//! Support for the previous release. The history, alert and peer files of every release have today's format, so
//! they need no code here.
//!
//! The routes and the gossip flag serve a rolling upgrade from 0.16. Delete them when the oldest supported release is 0.17.

use cluster::http::{HttpRequest, HttpRoute, HttpRouteMatch, HttpRouteTable};

use crate::routes::CantalEndpoint;

/// An agent of 0.16 discards a gossip packet whose status report lacks this flag. Its value has no effect.
pub const GOSSIP_REPORT_FLAG: &str = "has_remote";

/// The paths outside `/v2` that programs of 0.16 request. The API reference does not list them.
const ROUTES_OF_0_16: HttpRouteTable<CantalEndpoint> = HttpRouteTable(&[
    // verwalter's membership depends on this list.
    HttpRoute::get("/all_peers.json", "", "", CantalEndpoint::Peers),
    // verwalter's scheduler metrics, another agent's cluster query, and `cantal query`.
    HttpRoute::post("/query.json", "", "", "", CantalEndpoint::Query),
    // `verwalter join` and `cantal top`.
    HttpRoute::get("/status.json", "", "", CantalEndpoint::Status),
    HttpRoute::get("/all_processes.json", "", "", CantalEndpoint::Processes),
    // `cantal add-host`.
    HttpRoute::post("/add_host.json", "", "", "", CantalEndpoint::AddHost),
]);

/// Returns the route of a request that uses a path of 0.16.
pub fn find_route(request: &HttpRequest) -> Option<HttpRouteMatch<'_, CantalEndpoint>> {
    ROUTES_OF_0_16.find(request).ok()
}

#[cfg(test)]
pub mod tests {
    use cluster::ClockReading;
    use cluster::http::HttpMethod::{Get, Post};
    use sys::time::{MonotonicTime, UnixTime};

    use crate::api::tests::{send_request, test_state};
    use crate::history::MetricHistory;
    use crate::history::tests::LIMITS;

    pub const RECORDED_ALERTS: &[u8] = include_bytes!("../../tests/fixtures/0.10.0/cantal/alerts.json");

    #[test]
    fn loads_history_file_of_release_0_10() {
        let file = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/fixtures/0.10.0/cantal/history"
        );
        let now = ClockReading {
            wall: UnixTime::from_millis(1_798_277_000_000),
            monotonic: MonotonicTime::from_millis(5000),
        };
        let mut history = MetricHistory::new(LIMITS);
        history.load(file.as_ref(), now).unwrap();
        let samples = history.get(&[("metric", "load_avg_1min")]).unwrap().samples(9999);
        assert!(
            samples.len() > 5 && samples.iter().all(Option::is_some),
            "{samples:?}"
        );
        assert_eq!(samples.len(), history.times().count());
    }

    #[test]
    fn paths_of_0_16_respond_like_their_successors() {
        let mut state = test_state();
        for (method, old, new, body) in [
            (Get, "/all_peers.json", "/v2/peers", ""),
            (Get, "/status.json", "/v2/status", ""),
            (Get, "/all_processes.json", "/v2/processes", ""),
            (Post, "/query.json", "/v2/query", r#"{"rules": {}}"#),
            (Post, "/add_host.json", "/v2/peers", r#"{"addr": "127.0.0.2:1"}"#),
        ] {
            let response = send_request(&mut state, method, old, body);
            assert_ne!(response.0, 404, "{old}");
            assert_eq!(response, send_request(&mut state, method, new, body), "{old}");
        }
    }
}
