//! Address parsing and connection defaults for command line tools that connect to a verwalter daemon.

use std::net::{IpAddr, SocketAddr};

/// The default port of the verwalter daemon.
pub const DEFAULT_PORT: u16 = 8379;
/// The request timeout, which is long enough for a scheduler run to complete.
pub const REQUEST_TIMEOUT_MS: u64 = 60_000;

/// Parses `IP:PORT`, or an IP address with the default port.
pub fn parse_address(text: &str) -> Option<SocketAddr> {
    let ip = || text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, DEFAULT_PORT));
    text.parse().or_else(|_| ip()).ok()
}

/// Appends a troubleshooting hint to a "connection refused" error.
pub fn add_connection_hint(error: String) -> String {
    match error.contains("Connection refused") {
        true => error + "; check that verwalter is running at that address",
        false => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_without_port_uses_default_port() {
        assert_eq!(parse_address("10.1.0.2").unwrap().to_string(), "10.1.0.2:8379");
        assert_eq!(parse_address("[::1]:80").unwrap().port(), 80);
        assert_eq!(parse_address("alpha"), None);
    }
}
