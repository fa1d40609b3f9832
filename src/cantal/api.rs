//! Handlers of the agent's HTTP API. They build responses from the request and the agent's state.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_derive::Serialize;
use serde_json::{json, Value as Json};

use super::access::Access;
use super::alerts::Alert;
use super::cbor;
use super::fan_out::{Form, Machine};
use super::gossip::{Gossip, PeerView};
use super::graphql::{Answers, SCHEMA};
use super::known::Known;
use super::page::page;
use super::prometheus::{self, Format};
use super::query::{metrics, tip, Budget, Rule, StateTip, Tip};
use super::routes::{Call, ROUTES};
use super::scan::{Ended, Process};
use super::storage::Written;
use crate::cluster::{MachineId, Now};
use crate::http::{protect, Request, Response};

/// Maximum number of query rules in one request.
const MAX_RULES: usize = 100;

/// The result of handling an API request.
pub enum Reply {
    /// The response can be sent immediately.
    Now(Response),
    /// The query must be forwarded to all nodes. The variant holds the output format and this node's own
    /// response.
    Everywhere(Form, Response),
}

#[derive(Serialize)]
struct Pending {
    addr: SocketAddr,
    attempts: u32,
}

/// The body of the `/status` response, which health checks poll frequently.
///
/// The fields are in alphabetical order, to match the key order of JSON objects that are built at run time.
#[derive(Serialize)]
struct Status<'a> {
    applications: usize,
    boot_time: u64,
    carbon: Json,
    cluster_name: Option<&'a str>,
    has_cluster_key: bool,
    history_bytes: usize,
    hostname: &'a str,
    id: Option<MachineId>,
    kernel: &'a str,
    name: &'a str,
    /// The subnets given with `--network`. `verwalter_ctl join` inherits them.
    networks: Vec<String>,
    num_peers: usize,
    num_stale: usize,
    processes: usize,
    scan_duration: u64,
    self_report: &'a Json,
    series: usize,
    series_refused: u64,
    startup_time: u64,
    storage: Option<Written>,
    threads_report: &'a Json,
    time: u64,
    version: &'a str,
}

impl Known {
    /// Routes and handles an API request. `is_local` returns true if the client runs on this node.
    pub fn answer(&mut self, request: &Request, is_local: impl Fn() -> bool, now: Now) -> Reply {
        if let Some(page) = page(request) {
            return Reply::Now(page);
        }
        let found = match ROUTES.find(request) {
            Ok(found) => found,
            Err(answer) => return Reply::Now(answer),
        };
        if let Err(answer) = protect(request, &self.all_names) {
            return Reply::Now(answer);
        }
        match (found.call, found.ending) {
            (Call::Everywhere(_), "cbor") => {
                Reply::Everywhere(Form::Cbor, self.query(&request.body, "cbor", now))
            }
            (Call::Everywhere(form), _) => Reply::Everywhere(*form, self.query(&request.body, "json", now)),
            (Call::AddHost, _) => Reply::Now(self.add_host(request, is_local(), now)),
            (Call::RemoveHost, _) => Reply::Now(self.remove_host(request, is_local(), now)),
            (call, ending) => Reply::Now(self.reply(*call, request, ending, is_local, now)),
        }
    }

    fn reply(
        &mut self,
        call: Call,
        request: &Request,
        ending: &str,
        is_local: impl Fn() -> bool,
        now: Now,
    ) -> Response {
        let access = || Access::of(self, request, &is_local, now);
        match call {
            Call::Status => self.status(ending, now),
            Call::Peers => self.peers(ending, now, false),
            Call::PeersWithRemote => self.peers(ending, now, true),
            Call::Processes => self.processes(ending, access()),
            Call::Sockets => Response::value(&self.scan.connections(), ending),
            Call::Metrics => self.metrics(ending, now),
            Call::Names => Response::json(&json!({ "metrics": metrics(&self.history) })),
            Call::Query => self.query(&request.body, ending, now),
            Call::Prometheus => self.prometheus(Format::of(request.headers.get("accept")), now),
            // `handle_request` handles these routes itself.
            Call::Everywhere(_) | Call::AddHost | Call::RemoveHost => Response::error(
                500,
                "internal error: the request reached the wrong handler; this is a bug, please report it",
            ),
            Call::Start => Response::json(&json!({ "ok": true })),
            Call::Remote => self.remote(ending, now),
            Call::Description => Response::json(&ROUTES.openapi("cantal", env!("CARGO_PKG_VERSION"))),
            Call::Graphql => SCHEMA.respond(
                request,
                &Answers {
                    known: self,
                    access: access(),
                    now,
                },
            ),
            Call::Alerts => self.alerts(now),
            Call::Events => Response::json(&json!({ "events": self.events.iter().collect::<Vec<_>>() })),
        }
    }

    /// Returns the live peers to which a query can be forwarded.
    pub fn machines(&self, now: Now) -> Vec<Machine> {
        let peers = self
            .gossip
            .iter()
            .flat_map(|gossip| gossip.view(now))
            .filter(|peer| peer.is_alive);
        let machine = |peer: PeerView<'_>| {
            let (id, name, address) = (peer.id.to_string(), peer.name.to_string(), peer.primary_addr?);
            Some(Machine { id, name, address })
        };
        peers.filter_map(machine).collect()
    }

    /// Lists the live peers in the response format of cantal 0.5.
    fn remote(&self, ending: &str, now: Now) -> Response {
        let one =
            |machine: Machine| json!({"id": machine.id, "current_addr": machine.address, "connected": true});
        let peers: Vec<Json> = self.machines(now).into_iter().map(one).collect();
        Response::value(&json!({"enabled": self.gossip.is_some(), "peers": peers}), ending)
    }

    fn alerts(&self, now: Now) -> Response {
        #[derive(Serialize)]
        struct One<'a> {
            #[serde(flatten)]
            alert: &'a Alert,
            since: u64,
        }
        let one = |alert| One {
            alert,
            since: now.date(alert.since),
        };
        let (on, waiting): (Vec<_>, Vec<_>) = self.alerts.iter().map(one).partition(|one| one.alert.is_on);
        let unmatched = self.alerts.unmatched(&self.history);
        Response::json(
            &json!({ "rules": self.alerts.rules(), "alerts": on, "waiting": waiting, "unmatched": unmatched }),
        )
    }

    fn status(&self, ending: &str, now: Now) -> Response {
        let (num_peers, num_stale) = self.gossip.as_ref().map_or((0, 0), |gossip| gossip.count(now));
        let me = self.gossip.as_ref().map(Gossip::me);
        let usage = self.usage.report(now.wall);
        let (applications, refused) = self.scan.applications();
        let status = Status {
            applications,
            boot_time: self.scan.boot_time(),
            carbon: self.carbon.status(now),
            cluster_name: me.map(|me| &*me.cluster),
            has_cluster_key: !self.keys.all().is_empty(),
            history_bytes: self.history.bytes() + self.history.day().bytes(),
            hostname: &self.names[0],
            id: me.map(|me| me.id),
            kernel: self.scan.kernel(),
            name: &self.names[1],
            networks: self
                .gossip
                .iter()
                .flat_map(Gossip::networks)
                .map(ToString::to_string)
                .collect(),
            num_peers,
            num_stale,
            processes: self.scan.processes().len(),
            scan_duration: self.scan_duration,
            self_report: &usage.process,
            series: self.history.count(),
            series_refused: self.history.refused() + refused,
            startup_time: now.date(self.started),
            storage: self
                .storage
                .as_ref()
                .map(|storage| storage.last.unwrap_or_default()),
            threads_report: &usage.threads,
            time: now.wall,
            version: env!("CARGO_PKG_VERSION"),
        };
        Response::value(&status, ending)
    }

    fn processes(&self, ending: &str, access: Access) -> Response {
        #[derive(Serialize)]
        struct All<'a> {
            boot_time: u64,
            all: Vec<Cow<'a, Process>>,
            #[serde(skip_serializing_if = "Option::is_none")]
            ended: Option<Ended<'a>>,
            #[serde(skip_serializing_if = "Option::is_none")]
            hidden: Option<&'a str>,
        }
        let all = All {
            boot_time: self.scan.boot_time(),
            all: self
                .scan
                .processes()
                .map(|process| access.view(process))
                .collect(),
            ended: self.scan.ended(),
            hidden: access.notice(),
        };
        Response::value(&all, ending)
    }

    fn metrics(&self, ending: &str, now: Now) -> Response {
        #[derive(Serialize)]
        struct All {
            metrics: Vec<Tip>,
            states: Vec<StateTip>,
        }
        let times: Vec<u64> = self.history.times().map(|at| now.past(at)).collect();
        let history = &self.history;
        let metrics: Vec<Tip> = history.series().filter_map(|view| tip(&view, &times)).collect();
        let states = history
            .states()
            .map(|(key, state)| StateTip::new(key, state, now));
        let states: Vec<StateTip> = states.collect();
        match ending {
            "cbor" => Response::bytes(200, "application/cbor", cbor::metrics(&metrics, &states)),
            ending => Response::value(&All { metrics, states }, ending),
        }
    }

    fn prometheus(&self, format: Format, now: Now) -> Response {
        let machine = prometheus::Machine {
            host: &self.names[0],
            kernel: self.scan.kernel(),
            boot_time: self.scan.boot_time(),
            time: now.wall as f64 / 1000.0,
            scan: self.scan_duration as f64 / 1000.0,
            own: self
                .scan
                .processes()
                .find(|process| process.pid == std::process::id()),
            fresh: self.scan.machine(),
            kernel_now: Some(&self.scan),
        };
        Response::bytes(
            200,
            format.kind(),
            prometheus::text(&self.history, &machine, format),
        )
    }

    fn query(&self, body: &[u8], ending: &str, now: Now) -> Response {
        let json: Json = match serde_json::from_slice(body) {
            Ok(json) => json,
            Err(e) => return Response::error(400, &format!("the request body is not valid JSON: {e}")),
        };
        let Some(rules) = json
            .get("rules")
            .and_then(Json::as_object)
            .filter(|r| r.len() <= MAX_RULES)
        else {
            return Response::error(
                400,
                &format!(
                    "the request body must be {{\"rules\": {{NAME: RULE}}}}, with at most {MAX_RULES} rules"
                ),
            );
        };
        let (mut values, mut budget) = (BTreeMap::new(), Budget::new());
        for (name, rule) in rules {
            let rule = Rule::parse(rule, &budget);
            match rule.and_then(|rule| rule.answer(&self.history, now, &mut budget)) {
                Ok(answer) => values.insert(name.as_str(), answer),
                Err(why) => return Response::error(400, &format!("{name}: {why}")),
            };
        }
        match ending {
            "cbor" => Response::bytes(200, "application/cbor", cbor::answers(&values)),
            ending => Response::value(&BTreeMap::from([("values", values)]), ending),
        }
    }

    fn peers(&self, ending: &str, now: Now, only_remote: bool) -> Response {
        #[derive(Serialize)]
        struct All<'a> {
            peers: Vec<PeerView<'a>>,
            pending: Vec<Pending>,
            startup_time: u64,
            /// `None` if the agent is not in a cluster, in which case no node can be added.
            has_cluster_key: Option<bool>,
        }
        let gossip = self.gossip.iter();
        let peers = gossip.clone().flat_map(|gossip| gossip.view(now));
        let pending = gossip.flat_map(Gossip::pending);
        let all = All {
            peers: peers.filter(|peer| peer.has_remote || !only_remote).collect(),
            pending: pending
                .map(|(addr, attempts)| Pending { addr, attempts })
                .collect(),
            startup_time: now.date(self.started),
            has_cluster_key: self.gossip.as_ref().map(|_| !self.keys.all().is_empty()),
        };
        Response::value(&all, ending)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::cantal::carbon::Carbon;
    use crate::cantal::history::tests::LIMITS;
    use crate::cantal::history::History;
    use crate::cantal::scan::Scan;
    use crate::cantal::storage::Storage;
    use crate::http::Method;
    use crate::sys::fs::tests::Temp;
    use crate::sys::poller::Poller;

    const NOW: Now = Now {
        wall: 1_900_000_000_000,
        steady: 5000,
    };

    fn known() -> Known {
        Known {
            names: ["alpha", "alpha.example"].map(String::from),
            all_names: vec!["alpha".into()],
            started: 1000,
            gossip: None,
            keys: Default::default(),
            challenges: crate::cluster::Challenges::new().unwrap(),
            carbon: Carbon::new(None, "alpha", &Poller::new().unwrap(), 100),
            scan: Scan::new(Path::new("/"), 1000).unwrap(),
            history: History::new(LIMITS),
            scan_duration: 0,
            storage: None,
            alerts: Default::default(),
            events: Default::default(),
            usage: Default::default(),
        }
    }

    /// Handles a request and returns the status code and body of the response.
    fn ask(known: &mut Known, method: Method, path: &str, body: &str) -> (u16, Vec<u8>) {
        let request = Request {
            method,
            path: path.into(),
            query: String::new(),
            headers: Default::default(),
            body: body.into(),
        };
        match known.answer(&request, || true, NOW) {
            Reply::Now(answer) | Reply::Everywhere(_, answer) => (answer.status(), answer.body().to_vec()),
        }
    }

    #[test]
    fn everything_has_an_answer_before_the_first_scan() {
        let mut known = known();
        for path in ROUTES
            .0
            .iter()
            .filter(|route| route.method == Method::Get)
            .map(|r| r.path)
        {
            let Some(plain) = path.strip_suffix(".*") else {
                assert_eq!(ask(&mut known, Method::Get, path, "").0, 200, "{path}");
                continue;
            };
            for ending in ["", ".json", ".pretty"] {
                let (status, body) = ask(&mut known, Method::Get, &format!("{plain}{ending}"), "");
                assert_eq!(status, 200, "{path}");
                assert!(serde_json::from_slice::<Json>(&body).is_ok(), "{path}");
            }
            let (status, body) = ask(&mut known, Method::Get, &format!("{plain}.gron"), "");
            assert!(status == 200 && body.starts_with(b"json = "), "{path}");
            // Only series data is available as CBOR.
            let (status, _) = ask(&mut known, Method::Get, &format!("{plain}.cbor"), "");
            assert_eq!(status, if path == "/all_metrics.*" { 200 } else { 406 }, "{path}");
        }
        let (_, all) = ask(&mut known, Method::Get, "/all_processes.json", "");
        assert_eq!(serde_json::from_slice::<Json>(&all).unwrap()["all"], json!([]));
    }

    #[test]
    fn the_status_has_its_names_in_order() {
        let mut known = known();
        known.storage = Some(Storage::open(&Temp::new().0, 1, &mut known.history, NOW).0);
        let (_, text) = ask(&mut known, Method::Get, "/status.json", "");
        let sorted: Json = serde_json::from_slice(&text).unwrap();
        assert_eq!(String::from_utf8(text).unwrap(), sorted.to_string());
    }

    #[test]
    fn questions_that_are_none_are_told_why() {
        let mut known = known();
        let deep = format!("{{\"rules\": {}{}}}", "[".repeat(10_000), "]".repeat(10_000));
        for (body, part) in [
            ("", "not valid JSON: EOF"),
            ("nonsense", "not valid JSON: expected"),
            (&deep, "not valid JSON: recursion limit"),
            ("{}", "{NAME: RULE}"),
            ("{\"rules\": {\"a\": {}}}", "a: \\\"series\\\" is missing"),
        ] {
            let (status, answer) = ask(&mut known, Method::Post, "/query.cbor", body);
            let answer = String::from_utf8_lossy(&answer).into_owned();
            assert!(status == 400 && answer.contains(part), "{part}: {answer}");
        }
        let (status, answer) = ask(&mut known, Method::Post, "/query.cbor", "{\"rules\": {}}");
        assert_eq!((status, &*answer), (200, &b"\xa1\x66values\xa0"[..]));
    }
}
