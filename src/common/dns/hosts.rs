//! Reads and extends hosts(5) files.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// The address of the hostname of a container that has no address of its own. Debian uses it too, because 127.0.0.1
/// is `localhost`.
pub const HOSTNAME_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);
pub const MAX_NAME_BYTES: usize = 253;
/// Starts a comment in an application's hosts file. The words after it are the last bytes of the addresses whose
/// containers must not get the line.
pub const HIDDEN_FROM: &str = " # hidden from";

pub fn is_hostname(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
}

/// Returns the address and the names of each entry in the text `hosts`.
pub fn entries(hosts: &str) -> impl Iterator<Item = (&str, impl Iterator<Item = &str>)> {
    hosts.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        Some((words.next()?, words))
    })
}

pub fn names(hosts: &str) -> BTreeSet<&str> {
    entries(hosts).flat_map(|(_, names)| names).collect()
}

/// Returns the addresses of `name` in the text `hosts`.
pub fn addresses_of<'a>(hosts: &'a str, name: &'a str) -> impl Iterator<Item = IpAddr> + 'a {
    entries(hosts).filter_map(move |(address, mut names)| {
        names.find(|other| other.eq_ignore_ascii_case(name))?;
        address.parse().ok()
    })
}

/// Returns `hosts` with one more entry.
pub fn with_entry(hosts: &str, address: Ipv4Addr, names: &[&str]) -> String {
    let separator = if hosts.is_empty() || hosts.ends_with('\n') {
        ""
    } else {
        "\n"
    };
    format!("{hosts}{separator}{address}\t{}\n", names.join(" "))
}
