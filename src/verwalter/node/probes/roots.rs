//! Requests the root of each route of an application when the release machine asks for it.
//!
//! The requests go to the service's address, as Caddy's do. They need neither DNS nor a certificate, and they do not
//! appear in the request log. An application gets one request at a time.
//!
//! An application's own proxy gets them on its port for HTTPS. If nothing listens there, as before its first certificate,
//! they go to its port for HTTP.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use common::application::process::{HTTP_PORT, HTTPS_PORT};
use common::daemon::http_check::HttpCheckError;
use common::daemon::page_request::{PageRequest, PageResponse, PageState, PageUrl, REDIRECT_LOOP_STATUS};
use sys::time::MonotonicTime;
use verwalter_model::application::published_ports::PublishedPort;
use verwalter_model::application::requests::{RootCheckReport, RootCheckRequest, RootResult};
use verwalter_model::application::sites::{checked_routes, example_host, split_route};
use verwalter_model::application::variables::ApplicationNetwork;

use super::responses::routed_service;
use super::{style_sheet, tls_handshake};
use crate::network::topology::NetworkTopology;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A root that does not work is requested again after a quarter of the check's age, within these limits.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(30);

struct RunningRequest {
    request: PageRequest,
    route: String,
    started_at: MonotonicTime,
    /// The result of the root, while its style sheet is requested.
    page: Option<RootResult>,
    /// Whether the application's own proxy has refused the connection for HTTPS.
    lacks_tls: bool,
}

struct RootCheck {
    node: String,
    report: RootCheckReport,
    started_at: MonotonicTime,
    /// The time of the next request for each route that does not work.
    retry_at: BTreeMap<String, MonotonicTime>,
    running: Option<RunningRequest>,
    /// `None` if all roots work, or if another node checks them.
    due_at: Option<MonotonicTime>,
}

#[derive(Default)]
pub struct RootChecker {
    checks: BTreeMap<String, RootCheck>,
}

impl RootChecker {
    pub fn set_requests(&mut self, requests: BTreeMap<String, RootCheckRequest>, now: MonotonicTime) {
        self.checks.retain(|name, check| {
            requests
                .get(name)
                .is_some_and(|request| request.since == check.report.since && request.node == check.node)
        });
        for (name, request) in requests {
            self.checks.entry(name).or_insert(RootCheck {
                node: request.node,
                report: RootCheckReport {
                    since: request.since,
                    routes: BTreeMap::new(),
                },
                started_at: now,
                retry_at: BTreeMap::new(),
                running: None,
                due_at: Some(now),
            });
        }
    }

    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.checks.values().filter_map(|check| check.due_at).min()
    }

    pub fn advance(&mut self, topology: &NetworkTopology, now: MonotonicTime) {
        for (name, check) in &mut self.checks {
            let network = topology.networks().find(|(other, ..)| other == name);
            check.due_at = match network.filter(|_| check.node == topology.node()) {
                Some((_, _, network)) => check.advance(network, now),
                None => None,
            };
        }
    }

    pub fn report(&self, application: &str, node: &str) -> Option<RootCheckReport> {
        let check = self.checks.get(application).filter(|check| check.node == node)?;
        Some(check.report.clone())
    }
}

/// Starts a request to the service that receives the visitors' requests for `url`.
fn begin(
    network: &ApplicationNetwork,
    route: &str,
    url: &PageUrl,
    lacks_tls: bool,
) -> Option<Result<PageRequest, HttpCheckError>> {
    let request = |name: &str, port: Option<u16>| {
        let service = network.services.get(name)?;
        let address = SocketAddr::new(service.address.into(), port.or(service.port)?);
        Some(PageRequest::begin(
            address,
            url.clone(),
            Instant::now() + REQUEST_TIMEOUT,
        ))
    };
    if !network.has_own_proxy {
        let path = url.path().split('?').next()?;
        return request(routed_service(network, split_route(route).0, path)?, None);
    }
    let tls = proxy_port(network, HTTPS_PORT).filter(|_| !lacks_tls);
    let port = tls.or(proxy_port(network, HTTP_PORT))?;
    let begun = request(&port.service, Some(port.service_port))?;
    Some(match tls {
        Some(_) => begun.and_then(|request| request.with_tls(tls_handshake::connect)),
        None => begun,
    })
}

/// A withheld port counts too, because it is no fault of the release. The network role reports it.
fn proxy_port<'a>(network: &'a ApplicationNetwork, name: &str) -> Option<&'a PublishedPort> {
    let mut ports = network.ports.iter().chain(&network.withheld_ports);
    ports.find(|port| port.name() == name)
}

/// Returns the status with which Caddy would respond.
fn error_status(error: &HttpCheckError) -> u16 {
    match error {
        HttpCheckError::Io(_) => 502,
        // A gRPC server does not speak HTTP/1.1.
        _ => 0,
    }
}

impl RootCheck {
    /// Returns the time of the next call.
    fn advance(&mut self, network: &ApplicationNetwork, now: MonotonicTime) -> Option<MonotonicTime> {
        loop {
            if let Some(mut running) = self.running.take() {
                let Some(result) = running.request.poll(Instant::now()) else {
                    let delay = now.duration_since(running.started_at) / 4;
                    self.running = Some(running);
                    return Some(now + delay.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
                };
                self.handle_response(network, running, result, now);
                continue;
            }
            let routes = checked_routes(&network.domains, &network.sites).map(|(route, _)| route);
            let pending = routes.filter_map(|route| match self.report.routes.contains_key(route) {
                true => Some((*self.retry_at.get(route)?, route)),
                false => Some((MonotonicTime::ZERO, route)),
            });
            let (due_at, route) = pending.min()?;
            if due_at > now {
                return Some(due_at);
            }
            self.request_root(network, route, false, now);
        }
    }

    fn request_root(
        &mut self,
        network: &ApplicationNetwork,
        route: &str,
        lacks_tls: bool,
        now: MonotonicTime,
    ) {
        match PageUrl::parse(&example_host(route)).and_then(|url| begin(network, route, &url, lacks_tls)) {
            Some(Ok(request)) => {
                self.running = Some(RunningRequest {
                    request,
                    route: route.into(),
                    started_at: now,
                    page: None,
                    lacks_tls,
                })
            }
            Some(Err(error)) => self.record_status(route, error_status(&error), now),
            None => self.record_status(route, if lacks_tls { 502 } else { 503 }, now),
        }
    }

    fn handle_response(
        &mut self,
        network: &ApplicationNetwork,
        running: RunningRequest,
        result: Result<PageResponse, HttpCheckError>,
        now: MonotonicTime,
    ) {
        let (route, lacks_tls) = (running.route, running.lacks_tls);
        let has_used_tls = !lacks_tls && proxy_port(network, HTTPS_PORT).is_some();
        if let Some(mut page) = running.page {
            let missing = result.ok().filter(|response| response.status == 404);
            page.missing_style_sheet = missing.map(|response| response.url.to_string());
            return self.record(&route, page, now);
        }
        let response = match result {
            // Port 80 only redirects to the port that does not work.
            Ok(response) if lacks_tls && response.status == REDIRECT_LOOP_STATUS => {
                return self.record_status(&route, 502, now);
            }
            Ok(response) => response,
            Err(HttpCheckError::Io(error))
                if has_used_tls && error.kind() == ErrorKind::ConnectionRefused =>
            {
                return self.request_root(network, &route, true, now);
            }
            Err(error) => return self.record_status(&route, error_status(&error), now),
        };
        let page = RootResult {
            url: response.url.to_string(),
            status: response.status,
            missing_style_sheet: None,
            lacks_tls,
        };
        let is_html = response
            .header("content-type")
            .is_some_and(|kind| kind.to_ascii_lowercase().starts_with("text/html"));
        let style_sheet =
            style_sheet::find_first(&response.url, &response.text).filter(|_| is_html && page.status == 200);
        // The owner's directives may serve the file from elsewhere.
        let has_directives = network
            .sites
            .get(split_route(&route).0)
            .is_some_and(|site| site.caddy.is_some());
        match style_sheet
            .filter(|_| !has_directives)
            .and_then(|url| begin(network, &route, &url, lacks_tls)?.ok())
        {
            Some(request) => {
                self.running = Some(RunningRequest {
                    request,
                    route,
                    started_at: now,
                    page: Some(page),
                    lacks_tls,
                })
            }
            None => self.record(&route, page, now),
        }
    }

    fn record_status(&mut self, route: &str, status: u16, now: MonotonicTime) {
        let result = RootResult {
            url: format!("https://{route}"),
            status,
            ..RootResult::default()
        };
        self.record(route, result, now);
    }

    fn record(&mut self, route: &str, result: RootResult, now: MonotonicTime) {
        self.retry_at.remove(route);
        // Only the leader knows whether the root had a 2xx status before.
        if PageState::after_success(result.status) != PageState::Working {
            let delay = now.duration_since(self.started_at) / 4;
            self.retry_at.insert(
                route.into(),
                now + delay.clamp(MIN_RETRY_INTERVAL, MAX_RETRY_INTERVAL),
            );
        }
        self.report.routes.insert(route.into(), result);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use serde_json::json;

    use super::*;

    #[test]
    fn each_route_is_requested_until_it_works() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let network: ApplicationNetwork = serde_json::from_value(json!({
            "services": {"web": {"address": "127.0.0.1", "port": listener.local_addr().unwrap().port()}},
            "domains": {"a.test": "web", "a.test/api": "web", "b.test": "", "www.a.test": "web"},
            "sites": {"www.a.test": {"redirect": "a.test"}},
        }))
        .unwrap();
        let page = "200 OK\r\nContent-Type: text/html\r\n\r\n<link rel=stylesheet href=main.css>";
        let server = std::thread::spawn(move || {
            [page, "404 Missing", "500 Error", "200 OK"].map(|response| {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let request = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
                write!(stream, "HTTP/1.1 {response}\r\n\r\n").unwrap();
                request[0].split(' ').nth(1).unwrap().to_owned()
            })
        });
        let (mut checker, mut now) = (RootChecker::default(), MonotonicTime::ZERO);
        let request = serde_json::from_value(json!({"shop": {"node": "alpha", "since": 1}})).unwrap();
        checker.set_requests(request, now);
        let check = checker.checks.get_mut("shop").unwrap();
        while check
            .report
            .routes
            .get("a.test/api")
            .is_none_or(|result| result.status != 200)
        {
            now = check.advance(&network, now).unwrap();
        }
        assert_eq!(server.join().unwrap(), ["/", "/main.css", "/api", "/api"]);
        let routes = checker.report("shop", "alpha").unwrap().routes;
        assert_eq!(
            Vec::from_iter(routes.values().map(|result| result.status)),
            [200, 200, 503]
        );
        assert_eq!(
            routes["a.test"].missing_style_sheet.as_deref(),
            Some("https://a.test/main.css")
        );
        assert_eq!(checker.report("shop", "beta"), None);
    }
}
