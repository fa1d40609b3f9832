//! Where the programs of the command line find a verwalter.

use std::net::{IpAddr, SocketAddr};

/// The port of a verwalter, if nothing else is said.
pub const PORT: u16 = 8379;
/// The scheduler answers within so long, milliseconds.
pub const PATIENCE: u64 = 60_000;

/// `IP:PORT`, or an address with the usual port.
pub fn address(text: &str) -> Option<SocketAddr> {
    let ip = || text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT));
    text.parse().or_else(|_| ip()).ok()
}

/// An error of a connection, with what it means.
pub fn explained(error: String) -> String {
    match error.contains("Connection refused") {
        true => error + "; check that verwalter is running at that address",
        false => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_the_usual_port() {
        assert_eq!(address("10.1.0.2").unwrap().to_string(), "10.1.0.2:8379");
        assert_eq!(address("[::1]:80").unwrap().port(), 80);
        assert_eq!(address("alpha"), None);
    }
}
