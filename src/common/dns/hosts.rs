//! Reads hosts(5) files.

use std::net::IpAddr;

pub const MAX_NAME_BYTES: usize = 253;
/// Starts a comment in an application's hosts file. The words after it are the last bytes of the addresses whose
/// containers must not get the line.
pub const HIDDEN_FROM: &str = " # hidden from";

pub fn is_hostname(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
}

/// Returns the addresses of `name` in the text `hosts`.
pub fn addresses_of<'a>(hosts: &'a str, name: &'a str) -> impl Iterator<Item = IpAddr> + 'a {
    hosts.lines().filter_map(move |line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = words.next()?.parse().ok()?;
        words
            .any(|word| word.eq_ignore_ascii_case(name))
            .then_some(address)
    })
}
