//! Address parsing and connection defaults for command line tools that connect to a verwalter daemon.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use cluster::api_client::{DaemonApiError, DaemonResponseResult, parse_json_response};
use serde::de::DeserializeOwned;
use serde_json::Value;
use sys::hostnames;

/// The default port of the verwalter daemon.
pub const DEFAULT_PORT: u16 = 8379;
/// The default port of the image distribution process.
pub const DEFAULT_DEPLOY_PORT: u16 = DEFAULT_PORT + 1;
/// The address of the daemon on this node.
pub const LOCAL_DAEMON: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), DEFAULT_PORT);
/// The request timeout, which is long enough for a scheduler run to complete.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Parses `IP:PORT`, or an IP address with the default port.
pub fn parse_address(text: &str) -> Option<SocketAddr> {
    let ip = || text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, DEFAULT_PORT));
    text.parse().or_else(|_| ip()).ok()
}

/// Resolves a hostname or IP address, with an optional port, to the socket addresses of the image
/// distribution process on that node.
pub fn resolve_addresses(text: &str) -> Result<Vec<SocketAddr>, String> {
    if let Ok(address) = text.parse() {
        return Ok(vec![address]);
    }
    let with_port = text
        .split_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = with_port.unwrap_or((text.trim_matches(['[', ']']), DEFAULT_DEPLOY_PORT));
    hostnames::resolve(host, port).map_err(|e| {
        format!(
            "cannot resolve the node address {text}: {e}; check \
        the spelling, or use the node's IP address"
        )
    })
}

/// Returns the local source address for packets to `to`, without sending a packet.
pub fn source_address(to: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The hint for a deployment port that refuses connections.
pub const ENCRYPTED_CLUSTER_HINT: &str = "An encrypted cluster needs ssh://HOST in `deploy-to` or `--to`";

/// Returns the message for a request to a deployment port that got no response.
pub fn explain_unreachable_node(error: DaemonApiError) -> String {
    let message = format!("{error}; check that the node is up and that verwalter runs there");
    match error {
        DaemonApiError::ConnectionRefused(_) => format!("{message}. {ENCRYPTED_CLUSTER_HINT}"),
        _ => message,
    }
}

/// Converts the body of a response to its type.
pub fn decode<T: DeserializeOwned>(body: Value) -> Result<T, String> {
    serde_json::from_value(body)
        .map_err(|e| format!("unexpected response: {e}; use the same verwalter version as the nodes"))
}

/// Decodes the response of a deployment port.
pub fn decode_response<T: DeserializeOwned>(response: DaemonResponseResult) -> Result<T, String> {
    decode(parse_json_response(response.map_err(explain_unreachable_node)?)?)
}

/// Returns the message for a failed request, with a hint if the connection failed.
pub fn explain_error(error: DaemonApiError) -> String {
    match error {
        DaemonApiError::ConnectionRefused(message) => {
            format!("verwalter is unreachable at {message}; check that it is running there")
        }
        DaemonApiError::ConnectionFailed(message) => format!(
            "the request to verwalter failed: {message}; check the address, the firewall and that the node is up"
        ),
        DaemonApiError::Other(message) => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_default_to_the_distribution_port() {
        let first = |text| resolve_addresses(text).unwrap()[0].to_string();
        assert_eq!(first("10.1.0.2"), "10.1.0.2:8380");
        assert_eq!(first("10.1.0.2:80"), "10.1.0.2:80");
        assert_eq!(
            (first("::1"), first("[::1]")),
            ("[::1]:8380".into(), "[::1]:8380".into())
        );
        assert!(first("localhost:80").ends_with(":80"));
    }

    #[test]
    fn connection_error_gets_only_one_hint() {
        let refused = "10.1.0.2:22682: Connection refused (os error 111)";
        let expected = format!("verwalter is unreachable at {refused}; check that it is running there");
        assert_eq!(
            explain_error(DaemonApiError::ConnectionRefused(refused.into())),
            expected
        );
        let explained = format!("{refused}; check that cantal is running there");
        assert_eq!(explain_error(DaemonApiError::Other(explained.clone())), explained);
    }

    #[test]
    fn address_without_port_uses_default_port() {
        assert_eq!(parse_address("10.1.0.2").unwrap().to_string(), "10.1.0.2:8379");
        assert_eq!(parse_address("[::1]:80").unwrap().port(), 80);
        assert_eq!(parse_address("alpha"), None);
    }
}
