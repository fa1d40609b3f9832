//! Implements `pass-tcp-socket`, which creates a listening socket in the host's network namespace and passes
//! it to the command.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;

use sys::hostnames;
use vagga_base::failure::VaggaError;

/// A parsed `pass-tcp-socket` address.
#[derive(Debug, Clone, PartialEq, Eq)]
enum PassTcpSocketAddress {
    /// An IP address and port that need no name resolution.
    Numeric(SocketAddr),
    /// A host name that must be resolved, and a port.
    Named(String, u16),
}

/// Error message for an invalid port.
const INVALID_PORT_MESSAGE: &str = "the port must be a number up to 65535";

/// Creates a listening socket for the address `value`, with `SO_REUSEADDR` and close-on-exec. Fails with exit
/// code 121.
pub fn listen(value: &str) -> Result<OwnedFd, VaggaError> {
    let fail = |reason: String| {
        let text = format!("cannot listen on {value:?}: {reason}");
        VaggaError::new(text).with_hint("check the command's `pass-tcp-socket`")
    };
    let address = match parse(value).map_err(|reason| fail(reason.into()))? {
        PassTcpSocketAddress::Numeric(address) => address,
        PassTcpSocketAddress::Named(name, port) => {
            let addresses = hostnames::resolve(&name, port).map_err(|e| fail(e.to_string()))?;
            addresses
                .first()
                .copied()
                .ok_or_else(|| fail("the hostname does not resolve to an address".into()))?
        }
    };
    let listener = TcpListener::bind(address).map_err(|e| {
        let failure = fail(e.to_string());
        match e.kind() {
            io::ErrorKind::PermissionDenied => failure.with_hint(privileged_port_hint(address.port())),
            _ => failure,
        }
    })?;
    Ok(listener.into())
}

/// Returns the hint shown when the user is not allowed to bind a privileged port.
fn privileged_port_hint(port: u16) -> String {
    let setting = format!("net.ipv4.ip_unprivileged_port_start={port}");
    format!(
        "use port 1024 or higher, or allow all users of this host to bind this port: `sudo sysctl \
         {setting}`"
    )
}

/// Parses an address such as `8080`, `*:8080`, `192.0.2.1:8080`, `[2001:db8::1]:8080` or `name:8080`.
fn parse(value: &str) -> Result<PassTcpSocketAddress, &'static str> {
    if let Ok(port) = value.parse::<u16>() {
        return Ok(PassTcpSocketAddress::Numeric(([127, 0, 0, 1], port).into()));
    }
    if let Some(port) = value.strip_prefix("*:") {
        let port: u16 = port.parse().map_err(|_| INVALID_PORT_MESSAGE)?;
        return Ok(PassTcpSocketAddress::Numeric(([0, 0, 0, 0], port).into()));
    }
    if let Ok(address) = value.parse() {
        return Ok(PassTcpSocketAddress::Numeric(address));
    }
    let (name, port) = value.rsplit_once(':').ok_or(
        if value.bytes().all(|b| b.is_ascii_digit()) && !value.is_empty() {
            INVALID_PORT_MESSAGE
        } else {
            "expected PORT, *:PORT or ADDRESS:PORT"
        },
    )?;
    let port = port.parse().map_err(|_| INVALID_PORT_MESSAGE)?;
    if name.is_empty() || name.contains(':') || name.contains('[') {
        return Err("invalid address");
    }
    Ok(PassTcpSocketAddress::Named(name.to_string(), port))
}

#[cfg(test)]
mod tests {
    use vagga_base::failure::exit;

    use super::*;

    #[test]
    fn parses_documented_address_forms() {
        let numeric = |s: &str| match parse(s) {
            Ok(PassTcpSocketAddress::Numeric(a)) => a.to_string(),
            other => panic!("{s}: {other:?}"),
        };
        assert_eq!(numeric("8080"), "127.0.0.1:8080");
        assert_eq!(numeric("*:8080"), "0.0.0.0:8080");
        assert_eq!(numeric("192.0.2.1:80"), "192.0.2.1:80");
        assert_eq!(numeric("[2001:db8::1]:80"), "[2001:db8::1]:80");
        assert_eq!(
            parse("localhost:80"),
            Ok(PassTcpSocketAddress::Named("localhost".into(), 80))
        );
        for bad in ["foo", "", "70000", "*:x", "a:b", ":80", "::1:80x"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
        assert_eq!(parse("70000"), Err(INVALID_PORT_MESSAGE));
    }

    #[test]
    fn invalid_address_is_launcher_error_that_quotes_it() {
        let e = listen("foo").unwrap_err();
        assert_eq!(e.exit, exit::LAUNCHER);
        assert!(e.message.starts_with("cannot listen on \"foo\": "), "{e}");
    }

    #[test]
    fn socket_accepts_connections() {
        let fd = listen("127.0.0.1:0").unwrap();
        let listener = TcpListener::from(fd);
        let address = listener.local_addr().unwrap();
        std::net::TcpStream::connect(address).unwrap();
    }
}
