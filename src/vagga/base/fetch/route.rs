//! Chooses between a direct connection and the proxy that the environment sets for a URL's scheme.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use common::url::{self, is_https};
use ureq::config::Config;
use ureq::tls::{RootCerts, TlsConfig};
use ureq::{Agent, Proxy};

use super::resolver;
use crate::proxies;

/// The source of the proxy settings for downloads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProxySettingsSource {
    /// Uses `http_proxy`, `https_proxy`, `all_proxy` and `no_proxy`, in lower or upper case. See [`proxies`].
    Environment,
    /// Uses the environment variables, and the given proxies where the environment sets none.
    EnvironmentWithFallback(FallbackProxies),
    /// Connects directly (the setting `proxy-env-vars: false`).
    None,
}

/// Proxies to use if the environment does not set any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FallbackProxies {
    /// Proxy URL for HTTP requests.
    pub http: Option<String>,
    /// Proxy URL for HTTPS requests.
    pub https: Option<String>,
    /// Hosts that bypass the proxy.
    pub direct: Vec<String>,
}

impl ProxySettingsSource {
    /// Returns the proxy source for the `proxy-env-vars` setting: the environment if `enabled` is true, and
    /// otherwise no proxy.
    pub fn from_setting(enabled: bool) -> ProxySettingsSource {
        if enabled {
            ProxySettingsSource::Environment
        } else {
            ProxySettingsSource::None
        }
    }
}

/// Environment variables that set the HTTP proxy, in order of precedence.
const HTTP_VARIABLES: [&str; 2] = ["http_proxy", "all_proxy"];
/// Environment variables that set the HTTPS proxy, in order of precedence.
const HTTPS_VARIABLES: [&str; 2] = ["https_proxy", "all_proxy"];

/// The connection pools for direct, HTTP-proxied and HTTPS-proxied requests.
#[derive(Debug, Clone)]
pub struct HttpAgentPools {
    direct: Agent,
    http: Option<Agent>,
    https: Option<Agent>,
    no_proxy: String,
}

impl HttpAgentPools {
    /// Creates the pools, reading the proxy variables from the environment.
    pub fn new(proxies: &ProxySettingsSource, roots: &RootCerts) -> HttpAgentPools {
        let no_fallback = FallbackProxies::default();
        let fallback = match proxies {
            ProxySettingsSource::EnvironmentWithFallback(fallback) => fallback,
            ProxySettingsSource::Environment | ProxySettingsSource::None => &no_fallback,
        };
        let variable = |name: &str| proxies::value(name, &|name| std::env::var(name).ok());
        let proxy = |names: &[&'static str], fallback_url: &Option<String>| match proxies {
            ProxySettingsSource::None => None,
            _ => names
                .iter()
                .find_map(|name| parse_proxy(name, &variable(name)?))
                .or_else(|| {
                    parse_proxy(
                        "the proxy in the host's apt configuration",
                        fallback_url.as_deref()?,
                    )
                }),
        };
        let http = proxy(&HTTP_VARIABLES, &fallback.http);
        let https = proxy(&HTTPS_VARIABLES, &fallback.https);
        let listed = variable("no_proxy");
        let listed = listed.iter().chain(&fallback.direct).map(String::as_str);
        HttpAgentPools {
            direct: resolver::agent(config(roots, None)),
            http: http.map(|p| resolver::agent(config(roots, Some(p)))),
            https: https.map(|p| resolver::agent(config(roots, Some(p)))),
            no_proxy: listed.collect::<Vec<_>>().join(","),
        }
    }

    /// Returns the ureq agent (HTTP client) that should send requests for `url`.
    pub fn agent_for(&self, url: &str) -> &Agent {
        let proxied = if is_https(url) { &self.https } else { &self.http };
        match proxied {
            Some(agent) if !bypasses_proxy(url, &self.no_proxy) => agent,
            _ => &self.direct,
        }
    }
}

/// Builds the configuration of a ureq agent (HTTP client).
///
/// Only the connect and per-read timeouts are set. A DNS or overall timeout would make ureq spawn threads,
/// and the process could then no longer fork safely. The caller follows redirects itself, because each
/// redirect target may need a different proxy.
fn config(roots: &RootCerts, proxy: Option<Proxy>) -> Config {
    // Use the `ring` cryptography provider. Newer rustls versions default to a provider with post-quantum
    // algorithms, which takes minutes to compile.
    #[allow(deprecated)]
    let tls = TlsConfig::builder()
        .root_certs(roots.clone())
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .build();
    Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .tls_config(tls)
        .proxy(proxy)
        .user_agent(concat!("vagga/", env!("CARGO_PKG_VERSION")))
        .accept_encoding("identity")
        .timeout_connect(Some(Duration::from_secs(30)))
        .timeout_per_read(Some(Duration::from_secs(60)))
        .build()
}

fn parse_proxy(name: &str, value: &str) -> Option<Proxy> {
    let proxy = Proxy::new(value);
    if proxy.is_err() {
        log::warn!("ignoring {name}: not a valid proxy URL; expected a URL such as http://HOST:PORT");
    }
    proxy.ok()
}

/// Returns `true` if the host of `url` matches the `no_proxy` list, interpreted as in curl, Go and Python.
///
/// An entry is `*`, a host name, a domain with or without a leading dot, an IP address or a network such as
/// `10.0.0.0/8`. All entries except networks may include a port.
fn bypasses_proxy(url: &str, list: &str) -> bool {
    let (host, port) = host_and_port(url);
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let address: Option<IpAddr> = host.parse().ok();
    let mut entries = list
        .split([',', ' '])
        .map(str::trim)
        .filter(|entry| !entry.is_empty());
    entries.any(|entry| match (entry.split_once('/'), address) {
        (Some((network, bits)), Some(address)) => is_in_network(address, network, bits),
        (Some(_), None) => false,
        (None, _) => matches_host(entry, &host, address, port),
    })
}

/// Returns `true` if the `no_proxy` entry matches `host`. If the entry has a port, the port must match too.
fn matches_host(entry: &str, host: &str, address: Option<IpAddr>, port: &str) -> bool {
    // The colons in a bare IPv6 address are not port separators.
    let (name, entry_port) = match entry.parse::<IpAddr>() {
        Ok(_) => (entry, ""),
        Err(_) => split_port(entry),
    };
    let name = name
        .trim_start_matches("*.")
        .trim_matches('.')
        .to_ascii_lowercase();
    let name_matches = match address {
        Some(address) => name.parse() == Ok(address),
        None => host == name || host.strip_suffix(&name).is_some_and(|rest| rest.ends_with('.')),
    };
    (entry == "*" || name_matches) && (entry_port.is_empty() || entry_port == port)
}

/// Returns `true` if `address` is in `network/bits`.
fn is_in_network(address: IpAddr, network: &str, bits: &str) -> bool {
    let to_bits = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96, 32),
        IpAddr::V6(ip) => (ip.to_bits(), 128),
    };
    let (Ok(network), Ok(bits)) = (network.parse::<IpAddr>(), bits.parse::<u32>()) else {
        return false;
    };
    let ((a, width), (b, network_width)) = (to_bits(address), to_bits(network));
    let differing = (a ^ b).checked_shr(128 - bits.min(128)).unwrap_or(0);
    width == network_width && bits <= width && differing == 0
}

/// Returns the host of `url`, without credentials or brackets, and its port. The port defaults to that of the
/// scheme.
fn host_and_port(url: &str) -> (&str, &str) {
    let (scheme, authority, _) = url::split(url);
    let host_port = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    match split_port(host_port) {
        (host, "") if scheme.eq_ignore_ascii_case("https") => (host, "443"),
        (host, "") => (host, "80"),
        both => both,
    }
}

/// Splits `name:port` or `[address]:port`. The port is empty if it is missing.
fn split_port(text: &str) -> (&str, &str) {
    match text.strip_prefix('[').and_then(|v6| v6.split_once(']')) {
        Some((v6, rest)) => (v6, rest.trim_start_matches(':')),
        None => text.split_once(':').unwrap_or((text, "")),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    /// Most proxies refuse a `CONNECT` to port 80.
    #[test]
    fn http_proxy_receives_absolute_urls() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Proxy::new(&format!("http://user:pw@{}", listener.local_addr().unwrap())).unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut seen = Vec::new();
            for _ in 0..2 {
                let lines = BufReader::new(stream.try_clone().unwrap()).lines();
                let head: Vec<String> = lines
                    .map_while(Result::ok)
                    .take_while(|l| !l.is_empty())
                    .collect();
                seen.push(head);
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
                    .unwrap();
            }
            seen
        });
        let agent = resolver::agent(config(&RootCerts::new_with_certs(&[]), Some(proxy)));
        for name in ["a", "b"] {
            let url = format!("http://no-such-host.invalid:81/{name}?q");
            let text = agent
                .get(&url)
                .call()
                .unwrap()
                .body_mut()
                .read_to_string()
                .unwrap();
            assert_eq!(text, "ok");
        }
        for (head, name) in server.join().unwrap().iter().zip(["a", "b"]) {
            assert_eq!(
                head[0],
                format!("GET http://no-such-host.invalid:81/{name}?q HTTP/1.1")
            );
            assert!(
                head.iter()
                    .filter_map(|line| line.split_once(": "))
                    .any(|(name, value)| {
                        name.eq_ignore_ascii_case("proxy-authorization") && value == "Basic dXNlcjpwdw=="
                    }),
                "{head:?}"
            );
            assert!(
                head.iter()
                    .any(|l| l.eq_ignore_ascii_case("host: no-such-host.invalid:81")),
                "{head:?}"
            );
        }
    }

    #[test]
    fn scheme_selects_the_proxy_in_any_case() {
        let mut pools = HttpAgentPools::new(&ProxySettingsSource::None, &RootCerts::new_with_certs(&[]));
        pools.https = Some(pools.direct.clone());
        let https = pools.https.as_ref().unwrap();
        for (url, expected) in [("https://h/", true), ("HTTPS://h/", true), ("HTTP://h/", false)] {
            assert_eq!(std::ptr::eq(pools.agent_for(url), https), expected, "{url}");
        }
    }

    #[test]
    fn no_proxy_matches_hosts_domains_and_networks() {
        for (url, list, expected) in [
            ("http://a.example.org/x", "example.org", true),
            ("http://a.example.org:80/x", ".example.org", true),
            ("http://badexample.org/x", "example.org", false),
            ("https://u:p@host/x", "other, host", true),
            ("http://[::1]:80/", "::1", true),
            ("http://[2001:db8::1]/", "2001:DB8:0::1", true),
            ("http://x/", "*", true),
            ("http://10.1.2.3:8081/x", "localhost,10.0.0.0/8", true),
            ("http://11.1.2.3/x", "10.0.0.0/8", false),
            ("http://10.1.2.3/x", "10.1.2.3/32 192.0.2.0/24", true),
            ("http://10.1.2.3/x", "0.0.0.0/0", true),
            (
                "http://10.1.2.3/x",
                "::/0,10.0.0.0/33,10.0.0.0/x,/,10.1.2.3/",
                false,
            ),
            ("http://[2001:db8::1]:80/x", "2001:db8::/32", true),
            ("http://10.example.org/x", "10.0.0.0/8", false),
            ("http://1.10.1.2/x", "10.1.2", false),
            ("http://host:8080/x", "host:8080", true),
            ("http://host/x", "host:80", true),
            ("https://host/x", "host:80", false),
            ("http://[::1]:8080/x", "[::1]:8080", true),
            ("http://Example.ORG./x", "example.org.", true),
            ("http://x/", "", false),
        ] {
            assert_eq!(bypasses_proxy(url, list), expected, "{url} {list}");
        }
    }
}
