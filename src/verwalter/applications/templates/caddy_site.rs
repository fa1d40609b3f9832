//! Generates the Caddy directives of one domain: its settings, and the proxying of each route.
//!
//! | Request | After a failed connection attempt | After a failure of the instance that received it |
//! |---|---|---|
//! | GET or HEAD | Retried | Repeated once, unless the service has a single writer |
//! | With a body below 1 MB, or with another method | Retried | Fails |
//! | POST, PUT or PATCH with a larger or streamed body | Fails | Fails |
//!
//! The routes use matchers instead of `handle` blocks. Caddy would run such a block before the owner's own
//! directives, such as `respond`, which would then have no effect.

use std::cmp::Reverse;
use std::net::SocketAddr;

use crate::lithos_config::sites::SiteConfig;
use crate::verwalter::applications::model::sites::split_route;
use crate::verwalter::applications::model::variables::ApplicationNetwork;

/// The time for which a request waits for a ready instance.
const RETRY_SECS: u32 = 5;
/// Covers the exit of the old instance and the start of the new one.
const STOP_FIRST_RETRY_SECS: u32 = 60;
/// The time for which the repetition of a request waits for another instance.
const REPETITION_RETRY_SECS: u32 = 1;
const SMALL_BODY: &str = "header_regexp Content-Length ^[0-9]{1,6}$";

/// Caddy 2.6 closes a request's body when a connection attempt fails, so a retry would arrive without it. The
/// placeholder in `vars` replaces a small body with a copy in memory, and other bodies are not retried.
///
/// The size limit works around a race in Go's HTTP/1.1 proxying. After it has sent a request body, the proxy reads
/// the body once more. If a fast response has already closed the body, that read fails, and the client gets an empty
/// response. The reader that enforces the limit remembers the end of the body, so it never reads the closed body.
fn body_directives() -> String {
    format!("@small_body {SMALL_BODY}\nvars @small_body buffered_body {{http.request.body}}\n")
        + &block("request_body", "max_size 1TB\n")
}

pub(super) fn indent(text: &str) -> String {
    Vec::from_iter(text.lines().map(|line| format!("\t{line}\n"))).concat()
}

fn block(header: &str, body: &str) -> String {
    format!("{header} {{\n{}}}\n", indent(body))
}

pub(super) fn directives(network: &ApplicationNetwork, domain: &str) -> String {
    let default = SiteConfig::default();
    let site = network.sites.get(domain).unwrap_or(&default);
    let mut text = match &site.redirect {
        Some(target) => format!("redir https://{target}{{uri}} 308\n"),
        None => route_directives(network, domain, site),
    };
    if !site.passwords.is_empty() {
        let users = Vec::from_iter(
            site.passwords
                .iter()
                .map(|(user, hash)| format!("{user} {hash}\n")),
        );
        text += &block("basicauth", &users.concat());
    }
    if site.compress {
        text += "encode zstd gzip\n";
    }
    if let Some(own) = &site.caddy {
        text += &format!("{}\n", own.trim_end());
    }
    text
}

fn route_directives(network: &ApplicationNetwork, domain: &str, site: &SiteConfig) -> String {
    let routes = network
        .domains
        .iter()
        .map(|(route, service)| (split_route(route), service));
    let mut routes = Vec::from_iter(routes.filter(|((host, _), _)| *host == domain));
    routes.sort_by_key(|((_, path), _)| Reverse(path.len()));
    let (mut text, mut repetitions, mut longer_paths) = (String::new(), String::new(), String::new());
    for (number, ((_, path), service)) in routes.into_iter().enumerate() {
        let paths = format!("path {path} {path}/*\n");
        let condition = if path.is_empty() { "" } else { &paths };
        let service = network.services.get(service);
        match service.and_then(|service| Some((SocketAddr::from((service.address, service.port?)), service)))
        {
            Some((address, service)) => {
                let proxy = RouteProxy {
                    number,
                    address,
                    site,
                };
                text += &proxy.first_attempt(condition, service.stops_first);
                // Caddy would repeat the request without the effects of the owner's directives, such as a rewrite.
                if !service.stops_first && site.caddy.is_none() {
                    repetitions += &proxy.repetition();
                }
            }
            // `respond` runs before `reverse_proxy`, so it must exclude the other routes itself.
            None => {
                let (definition, name) =
                    matcher(&format!("route{number}"), &format!("{condition}{longer_paths}"));
                text += &format!("{definition}respond {name}\"No release is deployed.\" 503\n");
            }
        }
        longer_paths += &format!("not {paths}");
    }
    text += &body_directives();
    if !repetitions.is_empty() {
        text += &block("handle_errors", &repetitions);
    }
    text
}

/// Returns the definition of a named matcher, and its name with a trailing space. Without conditions, both are empty.
fn matcher(name: &str, conditions: &str) -> (String, String) {
    match conditions {
        "" => Default::default(),
        _ => (block(&format!("@{name}"), conditions), format!("@{name} ")),
    }
}

struct RouteProxy<'a> {
    /// The position of the route within its site.
    number: usize,
    address: SocketAddr,
    site: &'a SiteConfig,
}

impl RouteProxy<'_> {
    fn first_attempt(&self, condition: &str, stops_first: bool) -> String {
        let mut text = String::new();
        if self.site.grpc {
            let options = "flush_interval -1\n".to_owned()
                + &block("transport http", "dial_timeout 2s\nversions h2c\n");
            // gRPC-Web has a similar content type, but uses HTTP/1.1.
            let is_grpc = "header_regexp Content-Type ^application/grpc($|[+;])";
            text += &self.reverse_proxy("grpc", &format!("{condition}{is_grpc}\n"), &options);
        }
        let is_unbuffered = format!("{condition}method POST PUT PATCH\nnot {SMALL_BODY}\n");
        text += &self.reverse_proxy("unbuffered", &is_unbuffered, &http_options(0));
        let retry_secs = if stops_first {
            STOP_FIRST_RETRY_SECS
        } else {
            RETRY_SECS
        };
        text + &self.reverse_proxy("route", condition, &http_options(retry_secs))
    }

    /// Only a request that has passed the login and reached `reverse_proxy` has the placeholder with the address.
    fn repetition(&self) -> String {
        let conditions = format!(
            "method GET HEAD\nheader !Content-Length\nvars {{http.reverse_proxy.upstream.hostport}} {}\n",
            self.address
        );
        self.reverse_proxy("repeat", &conditions, &http_options(REPETITION_RETRY_SECS))
    }

    fn reverse_proxy(&self, name: &str, conditions: &str, options: &str) -> String {
        let (definition, name) = matcher(&format!("{name}{}", self.number), conditions);
        let mut options = options.to_owned();
        if !self.site.trusted_proxies.is_empty() {
            options += &format!("trusted_proxies {}\n", self.site.trusted_proxies.join(" "));
        }
        definition + &block(&format!("reverse_proxy {name}{}", self.address), &options)
    }
}

/// Without keep-alive, each attempt is a new connection, which nftables sends to an instance that is ready now.
///
/// `lb_retry_match` matches no request, so that only connection attempts are repeated. A request that crashes its
/// instance would otherwise crash all others.
fn http_options(retry_secs: u32) -> String {
    let mut text = String::new();
    if retry_secs > 0 {
        text += &format!("lb_try_duration {retry_secs}s\nlb_try_interval 100ms\n");
        text += &block("lb_retry_match", "not path *\n");
    }
    text + "flush_interval 100ms\n" + &block("transport http", "dial_timeout 2s\nkeepalive off\n")
}
