//! Forwards requests to the other daemons of the cluster, so that a browser needs only one node's URL.
//!
//! | prefix | destination |
//! |---|---|
//! | `/v1/leader` | verwalter on the leader |
//! | `/v1/node/HOSTNAME` | verwalter on the node with that host name or machine ID |
//! | `/v1/cantal` | cantal on this node, or on the node that a preceding prefix selects |
//!
//! The destination decides about access. A forwarded request never has more rights than its client.
//!
//! The status is 503 without a leader, and 502 for an unreachable destination or a response over 32 MiB.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::http::{
    HttpConnectionId, HttpMethod, HttpRequest, HttpResponse, OutgoingHttpRequest, ReceivedHttpResponse,
};
use cluster::read_access::REQUIRE_LOGIN_HEADER;
use cluster::{ClockReading, api_client, auth};
use verwalter_model::ssh::login::USER_HEADER;

use super::access;
use crate::daemon::VerwalterDaemon;

/// A forwarded response is held in memory. Clients read larger logs with range requests.
const MAX_RESPONSE_BYTES: usize = 32 << 20;
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// An action waits for the scheduler. This timeout expires before the server's own response timeout.
const ACTION_TIMEOUT: Duration = Duration::from_secs(110);
pub const VIA: &str = "1.1 verwalter";
const REQUEST_HEADERS: [&str; 7] = [
    "Accept",
    "Accept-Encoding",
    "If-None-Match",
    "If-Range",
    "Range",
    auth::LOGIN_HEADER,
    USER_HEADER,
];
const RESPONSE_HEADERS: [&str; 12] = [
    "Accept-Ranges",
    "Allow",
    "Cache-Control",
    "Content-Encoding",
    "Content-Range",
    "Content-Security-Policy",
    "Content-Type",
    "ETag",
    "Location",
    "Vary",
    "WWW-Authenticate",
    REQUIRE_LOGIN_HEADER,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ForwardingNode<'a> {
    Local,
    Leader,
    Named(&'a str),
}

/// The destination that the prefixes of a request's path select.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ForwardingTarget<'a> {
    node: ForwardingNode<'a>,
    pub is_cantal: bool,
    /// The path without the prefixes.
    pub path: &'a str,
}

impl<'a> ForwardingTarget<'a> {
    /// Returns `None` if `path` has no forwarding prefix.
    ///
    /// A page below one prefix requests paths with a second one. Only the last node counts, so that a request
    /// is forwarded once and cannot loop.
    pub fn parse(path: &'a str) -> Option<ForwardingTarget<'a>> {
        let mut target = ForwardingTarget {
            node: ForwardingNode::Local,
            is_cantal: false,
            path,
        };
        while !target.is_cantal {
            let Some((kind, mut rest)) = target.path.strip_prefix("/v1").and_then(split_first_segment) else {
                break;
            };
            match (kind, split_first_segment(rest)) {
                ("cantal", _) => target.is_cantal = true,
                ("leader", _) => target.node = ForwardingNode::Leader,
                ("node", Some((name, after))) => (target.node, rest) = (ForwardingNode::Named(name), after),
                _ => break,
            }
            target.path = rest;
        }
        (target.path != path).then_some(target)
    }

    /// Returns the host name or machine ID in the path, if it has one.
    pub fn node_name(&self) -> Option<&'a str> {
        match self.node {
            ForwardingNode::Named(name) => Some(name),
            ForwardingNode::Local | ForwardingNode::Leader => None,
        }
    }

    fn address(&self, daemon: &VerwalterDaemon) -> Result<SocketAddr, HttpResponse> {
        let (options, network) = (&daemon.options, &daemon.network);
        let status = network.status();
        let id = match self.node {
            ForwardingNode::Local => options.id,
            ForwardingNode::Leader if status.is_leader => options.id,
            ForwardingNode::Leader => status.leader.ok_or_else(|| {
                HttpResponse::error(503, "the cluster has no leader; try again in a few seconds")
            })?,
            ForwardingNode::Named(name) if name == options.hostname || name.parse() == Ok(options.id) => {
                options.id
            }
            ForwardingNode::Named(name) => {
                let found = network
                    .peers()
                    .iter()
                    .find(|(id, peer)| peer.hostname == name || name.parse() == Ok(**id));
                let unknown = || format!("unknown node {name:?}; `verwalter nodes` lists the nodes");
                *found.ok_or_else(|| HttpResponse::error(404, &unknown()))?.0
            }
        };
        let address = match (id == options.id, self.is_cantal) {
            (true, true) => Some(options.cantal),
            (true, false) => Some(options.address),
            (false, true) => network.peers().get(&id).and_then(|peer| peer.agent),
            (false, false) => network.address(id),
        };
        address.ok_or_else(|| HttpResponse::error(502, "the node has no known address; see `cantal peers`"))
    }
}

pub fn is_from_peer(request: &HttpRequest) -> bool {
    request.headers.get("via") == Some(VIA)
}

/// Splits `/a/b` into `a` and `/b`.
fn split_first_segment(path: &str) -> Option<(&str, &str)> {
    let path = path.strip_prefix('/')?;
    Some(path.split_at(path.find('/')?))
}

/// Sends `request` to `target`. The client gets the response when it arrives.
pub fn start(
    daemon: &mut VerwalterDaemon,
    client: HttpConnectionId,
    request: &HttpRequest,
    target: ForwardingTarget<'_>,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    // The server itself omits the body of a response to HEAD.
    let method = match request.method {
        HttpMethod::Head => HttpMethod::Get,
        method => method,
    };
    let mut url = api_client::percent_encode_path(target.path);
    if !request.query.is_empty() {
        url = format!("{url}?{}", request.query);
    }
    let is_action = !method.is_safe() && !target.is_cantal;
    // `Via` keeps the destination from auditing the request again.
    let mut call = OutgoingHttpRequest::new(method, target.address(daemon)?, &url)
        .header("Via", VIA)
        .max_response_bytes(MAX_RESPONSE_BYTES)
        .idle_timeout(if is_action { ACTION_TIMEOUT } else { IDLE_TIMEOUT });
    for name in REQUEST_HEADERS {
        if let Some(value) = request.headers.get(name) {
            call = call.header(name, value);
        }
    }
    if !method.is_safe() {
        call = call.body("application/json", request.body.clone());
    }
    let is_known_reader = access::check_read_access(daemon, request, now).is_ok();
    let key = daemon.options.keys.all().first();
    // Other requests are forwarded too, because a browser loads pages and scripts without credentials.
    if is_known_reader {
        call = api_client::with_read_token(call, key);
    }
    // A login is valid on every node. Other credentials are valid only here, so this node vouches for them.
    // It never signs a write, because that signature could be replayed.
    if method == HttpMethod::Get
        && request.headers.get(auth::LOGIN_HEADER).is_none()
        && access::check_secret_access(daemon, request, now).is_ok()
    {
        call = api_client::sign_get(call, key, target.path);
    }
    daemon.forward(call, client, None)
}

/// Converts the result of a forwarded request to the response for the client.
pub fn client_response(result: io::Result<ReceivedHttpResponse>) -> HttpResponse {
    let received = match result {
        Ok(received) => received,
        Err(e) => {
            let message = format!("cannot forward the request to {e}; check that the node is up");
            return HttpResponse::error(502, &message);
        }
    };
    let mut response = HttpResponse::new(received.status).with_body(received.body);
    for name in RESPONSE_HEADERS {
        if let Some(value) = received.headers.get(name) {
            response = response.header(name, value);
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use super::ForwardingNode::{Leader, Local, Named};
    use super::*;

    #[test]
    fn last_node_prefix_selects_the_destination() {
        let parse = |path| ForwardingTarget::parse(path).map(|to| (to.node, to.is_cantal, to.path));
        for (path, expected) in [
            ("/v1/leader/v1/action", (Leader, false, "/v1/action")),
            ("/v1/node/beta/", (Named("beta"), false, "/")),
            ("/v1/cantal/alerts", (Local, true, "/alerts")),
            ("/v1/node/beta/v1/leader/v1/peers", (Leader, false, "/v1/peers")),
            (
                "/v1/node/é/v1/cantal/v1/leader/",
                (Named("é"), true, "/v1/leader/"),
            ),
        ] {
            assert_eq!(parse(path), Some(expected), "{path}");
        }
        for path in [
            "/",
            "/v1/",
            "/v1/cantal",
            "/v1/node/beta",
            "/v1/leader-redirect-by-node-name",
        ] {
            assert_eq!(parse(path), None, "{path}");
        }
    }
}
