//! The address and protocol with which Caddy accepts requests, as `verwalter setup --behind-proxy` selects them.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;

use super::caddy_log;
use super::caddy_site::block;
use crate::host::files::{read_optional, remove_path, write_file};
use crate::host::ports::NodePort;

/// Exists only on a node behind a proxy, and has one line with `ADDRESS:PORT`.
pub const BEHIND_PROXY_FILE: &str = "/etc/verwalter/behind-proxy";
/// "Misdirected Request". By default, Caddy responds to an unknown domain with status 200 and an empty page.
pub const UNKNOWN_DOMAIN_STATUS: u16 = 421;
/// Only the programs of the host can connect from these addresses. Containers have their own loopback interface.
pub(super) const LOCAL_PROXIES: [&str; 2] = ["127.0.0.1", "::1"];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CaddyListener {
    /// Ports 80 and 443 of all addresses, with certificates.
    #[default]
    Https,
    /// Plain HTTP, for another proxy that terminates TLS.
    BehindProxy(SocketAddr),
}

impl FromStr for CaddyListener {
    type Err = String;

    fn from_str(text: &str) -> Result<CaddyListener, String> {
        match text.parse::<SocketAddr>() {
            _ if text == "none" => Ok(CaddyListener::Https),
            Ok(address) if NodePort::all().any(|port| port.number == address.port()) => Err(format!(
                "port {} is reserved; choose another one, such as 8080",
                address.port()
            )),
            Ok(address) if address.port() != 0 => Ok(CaddyListener::BehindProxy(address)),
            _ => Err(format!(
                "invalid address {text:?}; write an IP address and a port, such as 127.0.0.1:8080, or `none`"
            )),
        }
    }
}

/// Formats the value of `--behind-proxy`.
impl fmt::Display for CaddyListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CaddyListener::Https => f.write_str("none"),
            CaddyListener::BehindProxy(address) => write!(f, "{address}"),
        }
    }
}

impl CaddyListener {
    pub fn from_option(value: Option<&str>) -> Result<Option<CaddyListener>, String> {
        value
            .map(str::parse)
            .transpose()
            .map_err(|e| format!("--behind-proxy: {e}"))
    }

    /// Parses the content of [`BEHIND_PROXY_FILE`]. A damaged file is an error, because the default would take the
    /// ports of the other proxy.
    pub fn from_file(text: Option<&str>) -> Result<CaddyListener, String> {
        text.unwrap_or("none")
            .trim()
            .parse()
            .map_err(|e| format!("{BEHIND_PROXY_FILE}: {e}"))
    }

    pub fn load() -> Result<CaddyListener, String> {
        CaddyListener::from_file(read_optional(BEHIND_PROXY_FILE.as_ref())?.as_deref())
    }

    pub fn save(self) -> Result<(), String> {
        match self {
            CaddyListener::Https => remove_path(BEHIND_PROXY_FILE.as_ref()),
            CaddyListener::BehindProxy(address) => {
                write_file(BEHIND_PROXY_FILE.as_ref(), &format!("{address}\n"), 0o644)
            }
        }
    }

    pub fn is_behind_proxy(self) -> bool {
        self != CaddyListener::Https
    }

    /// Returns the address at which this node's own programs reach a Caddy behind a proxy.
    pub fn plain_http_address(self) -> Option<SocketAddr> {
        match self {
            CaddyListener::Https => None,
            CaddyListener::BehindProxy(address) if address.ip().is_unspecified() => {
                Some((Ipv4Addr::LOCALHOST, address.port()).into())
            }
            CaddyListener::BehindProxy(address) => Some(address),
        }
    }

    /// Returns the line of a plan that switches a node to this listener.
    pub fn describe_change(self) -> String {
        match self {
            CaddyListener::Https => "make Caddy serve HTTPS on ports 80 and 443".into(),
            CaddyListener::BehindProxy(address) => {
                format!("make Caddy serve plain HTTP on {address}, for your proxy")
            }
        }
    }

    pub fn scheme(self) -> &'static str {
        match self {
            CaddyListener::Https => "https",
            CaddyListener::BehindProxy(_) => "http",
        }
    }

    pub(super) fn ports(self) -> Vec<u16> {
        match self {
            CaddyListener::Https => vec![80, 443],
            CaddyListener::BehindProxy(address) => vec![address.port()],
        }
    }

    /// With a port in a site's address, Caddy 2.6 would log only the requests that have that port in `Host`.
    pub(super) fn global_options(self) -> String {
        let host = match self {
            CaddyListener::Https => return String::new(),
            CaddyListener::BehindProxy(SocketAddr::V4(address)) => address.ip().to_string(),
            CaddyListener::BehindProxy(SocketAddr::V6(address)) => format!("[{}]", address.ip()),
        };
        format!("\thttp_port {}\n\tdefault_bind {host}\n", self.ports()[0])
    }
}

/// Returns the site for all other domains behind a proxy. If it had no log, Caddy would not log wildcard domains.
pub(super) fn unknown_domain_site() -> String {
    let response = format!(
        "respond \"No application has this domain. The proxy must pass on the Host header.\" {UNKNOWN_DOMAIN_STATUS}\n"
    );
    block("\nhttp://", &(response + &caddy_log::site_directive()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ip_address_with_a_free_port_is_accepted() {
        for text in ["none", "127.0.0.1:8080", "[::]:81"] {
            assert_eq!(text.parse::<CaddyListener>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "8080",
            "localhost:8080",
            "127.0.0.1:0",
            "0.0.0.0:80",
            "[::1]:8379",
        ] {
            assert!(text.parse::<CaddyListener>().is_err(), "{text}");
        }
    }
}
