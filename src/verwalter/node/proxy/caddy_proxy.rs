//! Generates the `reverse_proxy` directives of one route.
//!
//! | Request | Connection | After a failed connection attempt |
//! |---|---|---|
//! | GET or HEAD | Reused | Retried |
//! | With a body below 1 MB, or with another method | New | Retried |
//! | POST, PUT or PATCH with a larger or streamed body | New | Fails |
//!
//! A server may close an idle connection just when the next request is sent. Only a GET or HEAD can be repeated
//! safely in that case, so other methods reuse connections only with `keep-alive: all`.
//!
//! nftables selects an instance for each new connection, so a connection must not be reused for long. Caddy has no
//! maximum age for connections, but it keeps a pool for each spelling of an address. The upstream is therefore written
//! as an IPv4-mapped address whose zone contains the current second. The zone has no effect on the connection itself.

use std::net::SocketAddrV4;

use common::lithos_config::sites::{KeepAlive, SiteConfig};

use super::caddy_site::{block, file_exists, matcher};
use crate::network::rollout_assets;

/// The time for which a request waits for a ready instance.
const RETRY_SECS: u32 = 5;
/// Covers the exit of the old instance and the start of the new one.
const STOP_FIRST_RETRY_SECS: u32 = 60;
/// The time for which the repetition of a request waits for another instance.
const REPETITION_RETRY_SECS: u32 = 1;
/// Go's HTTP client repeats a failed GET on every idle connection of its pool, so a request that crashes its instance
/// would crash all others. With many pools of one connection each, the client repeats it once.
const POOL_COUNT: usize = 32;
/// A node refuses a connection to a release that it does not run, and each attempt selects another node. The limit
/// is a count, because a short timeout would end the search early on a busy or distant node.
const ASSET_SEARCH_RETRIES: u32 = 40;
const SMALL_BODY: &str = "header_regexp Content-Length ^[0-9]{1,6}$";
const IS_READ: &str = "method GET HEAD\nheader !Content-Length\n";
/// Only a request that has passed the login and reached `reverse_proxy` has this placeholder.
const LAST_UPSTREAM: &str = "{http.reverse_proxy.upstream.hostport}";

/// Caddy 2.6 closes a request's body when a connection attempt fails, so a retry would arrive without it. The
/// placeholder in `vars` replaces a small body with a copy in memory, and other bodies are not retried.
///
/// The size limit works around a race in Go's HTTP/1.1 proxying. After it has sent a request body, the proxy reads
/// the body once more. If a fast response has already closed the body, that read fails, and the client gets an empty
/// response. The reader that enforces the limit remembers the end of the body, so it never reads the closed body.
pub(super) fn body_directives() -> String {
    format!("@small_body {SMALL_BODY}\nvars @small_body buffered_body {{http.request.body}}\n")
        + &block("request_body", "max_size 1TB\n")
}

#[derive(Clone, Copy)]
enum Connections {
    New,
    Reused,
}

pub(super) struct RouteProxy<'a> {
    /// The position of the route within its site.
    pub number: usize,
    /// The matchers that select the route's paths.
    pub condition: &'a str,
    pub address: SocketAddrV4,
    pub stops_first: bool,
    pub site: &'a SiteConfig,
}

impl RouteProxy<'_> {
    /// An error handler would send the request without the effects of the owner's directives, such as a rewrite.
    fn has_error_handlers(&self) -> bool {
        self.site.caddy.is_none()
    }

    fn reuses_only_for_reads(&self) -> bool {
        self.site.keep_alive.is_none() && self.has_error_handlers()
    }

    fn retry_secs(&self) -> u32 {
        if self.stops_first {
            STOP_FIRST_RETRY_SECS
        } else {
            RETRY_SECS
        }
    }

    pub(super) fn first_attempt(&self) -> String {
        let (condition, mut text) = (self.condition, String::new());
        if self.has_error_handlers() && !self.stops_first {
            text += &self.asset_search();
        }
        if self.reuses_only_for_reads() {
            // A retry would select another pool, so an error handler makes it instead.
            let conditions = format!("{condition}{IS_READ}header !Upgrade\n");
            text += &self.http_proxy("read", &conditions, Connections::Reused, "");
        }
        if self.site.grpc {
            let options = "flush_interval -1\n".to_owned()
                + &block("transport http", "dial_timeout 2s\nversions h2c\n");
            // gRPC-Web has a similar content type, but uses HTTP/1.1.
            let conditions = format!("{condition}header_regexp Content-Type ^application/grpc($|[+;])\n");
            text += &self.reverse_proxy("grpc", &conditions, &self.address.to_string(), &options);
        }
        let is_unbuffered = format!("{condition}method POST PUT PATCH\nnot {SMALL_BODY}\n");
        text += &self.http_proxy("unbuffered", &is_unbuffered, Connections::New, "");
        let connections = match self.site.keep_alive {
            Some(KeepAlive::All) => Connections::Reused,
            _ => Connections::New,
        };
        text + &self.http_proxy("route", condition, connections, &retry_options(self.retry_secs()))
    }

    /// During a rollout, looks for a missing asset in the new release and then in the old one.
    fn asset_search(&self) -> String {
        let if_missing = |directive: &str| {
            // A single-page application responds to an unknown path with its start page.
            "@missing status 404\n@page header Content-Type text/html*\n".to_owned()
                + &block("handle_response @missing", directive)
                + &block("handle_response @page", directive)
        };
        let release_proxy = |port: u16, options: &str| {
            let options = format!("lb_retries {ASSET_SEARCH_RETRIES}\n")
                + &retries("3s", "1ms")
                + &transport("keepalive off\n")
                + options;
            self.reverse_proxy("", "", &format!("{}:{port}", self.address.ip()), &options)
        };
        let old = release_proxy(rollout_assets::OLD_RELEASE_PORT, "");
        let new = release_proxy(rollout_assets::NEW_RELEASE_PORT, &if_missing(&old));
        let options = retry_options(RETRY_SECS) + &if_missing(&new);
        let conditions = format!("{}{IS_READ}{}", self.condition, self.is_rolling_out());
        let (definition, name) = matcher(&format!("asset{}", self.number), rollout_assets::IS_ASSET);
        // The nesting spares all other requests the check of the file.
        let proxy = self.http_proxy("rollout", &conditions, Connections::New, &options);
        definition + &block(&format!("route {}", name.trim_end()), &proxy)
    }

    fn is_rolling_out(&self) -> String {
        file_exists(&rollout_assets::marker(*self.address.ip()))
    }

    /// Returns the directives that send a failed GET or HEAD once more, over a new connection.
    pub(super) fn error_handlers(&self) -> String {
        let (ip, mut text) = (self.address.ip(), String::new());
        let mut repeat = |name, conditions: String, retry_secs| {
            let conditions = format!("{IS_READ}{conditions}");
            text += &self.http_proxy(name, &conditions, Connections::New, &retry_options(retry_secs));
        };
        if self.reuses_only_for_reads() {
            let is_pooled = format!("{LAST_UPSTREAM} != null && {LAST_UPSTREAM}.startsWith('[::ffff:{ip}%')");
            // A reset means that the instance has not read the request, or that its node is lost.
            let is_undelivered = "{http.error.message}.matches('dial tcp|connection reset')";
            repeat(
                "undelivered",
                format!("expression `{is_pooled} && {is_undelivered}`\n"),
                self.retry_secs(),
            );
            if !self.stops_first {
                // The instance of such a slow request may have been stopped at the end of its drain timeout.
                let is_slow = format!("expression `{is_pooled} && {{http.request.duration_ms}} > 1500.0`\n");
                repeat(
                    "interrupted",
                    is_slow + &self.is_rolling_out(),
                    REPETITION_RETRY_SECS,
                );
            }
        }
        if self.has_error_handlers() && !self.stops_first {
            let ports = [
                self.address.port(),
                rollout_assets::NEW_RELEASE_PORT,
                rollout_assets::OLD_RELEASE_PORT,
            ];
            let upstreams = ports.map(|port| format!("{ip}:{port}")).join(" ");
            repeat(
                "repeat",
                format!("vars {LAST_UPSTREAM} {upstreams}\n"),
                REPETITION_RETRY_SECS,
            );
        }
        text
    }

    fn http_proxy(&self, name: &str, conditions: &str, connections: Connections, options: &str) -> String {
        let (upstreams, own_options) = match connections {
            Connections::New => (self.address.to_string(), transport("keepalive off\n")),
            Connections::Reused => {
                let (ip, port) = (self.address.ip(), self.address.port());
                let pools =
                    (0..POOL_COUNT).map(|pool| format!("[::ffff:{ip}%{pool}-{{time.now.unix}}]:{port}"));
                let options = transport("keepalive 1s\nkeepalive_idle_conns_per_host 1\n");
                (
                    Vec::from_iter(pools).join(" "),
                    format!("lb_policy least_conn\n{options}"),
                )
            }
        };
        self.reverse_proxy(name, conditions, &upstreams, &(own_options + options))
    }

    fn reverse_proxy(&self, name: &str, conditions: &str, upstreams: &str, options: &str) -> String {
        let (definition, name) = matcher(&format!("{name}{}", self.number), conditions);
        let mut options = options.to_owned();
        if !self.site.trusted_proxies.is_empty() {
            options += &format!("trusted_proxies {}\n", self.site.trusted_proxies.join(" "));
        }
        definition + &block(&format!("reverse_proxy {name}{upstreams}"), &options)
    }
}

/// With `compression`, Caddy would request gzip for a client that does not accept it, and decompress the response.
fn transport(options: &str) -> String {
    "flush_interval 100ms\n".to_owned()
        + &block(
            "transport http",
            &format!("dial_timeout 2s\ncompression off\n{options}"),
        )
}

fn retry_options(retry_secs: u32) -> String {
    retries(&format!("{retry_secs}s"), "100ms")
}

/// `lb_retry_match` matches no request, so that only connection attempts are repeated. A request that crashes its
/// instance would otherwise crash all others.
fn retries(duration: &str, interval: &str) -> String {
    format!("lb_try_duration {duration}\nlb_try_interval {interval}\n")
        + &block("lb_retry_match", "not path *\n")
}
