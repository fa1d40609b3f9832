//! Address parsing and connection defaults for command line tools that connect to a verwalter daemon.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use crate::cluster::api_client::DaemonApiError;

/// The default port of the verwalter daemon.
pub const DEFAULT_PORT: u16 = 8379;
/// The request timeout, which is long enough for a scheduler run to complete.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Parses `IP:PORT`, or an IP address with the default port.
pub fn parse_address(text: &str) -> Option<SocketAddr> {
    let ip = || text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, DEFAULT_PORT));
    text.parse().or_else(|_| ip()).ok()
}

/// Returns the local source address for packets to `to`, without sending a packet.
pub fn source_address(to: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the message for a failed request, with a hint if the connection failed.
pub fn explain_error(error: DaemonApiError) -> String {
    match error {
        DaemonApiError::ConnectionRefused(message) => {
            format!("verwalter is unreachable at {message}; check that it is running there")
 }
 DaemonApiError::ConnectionFailed(message) => format!("the request to verwalter failed: {message}; check the address, the firewall and that the node is up"),
 DaemonApiError::Other(message) => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
