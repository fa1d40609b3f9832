//! Generates `/etc/hosts` for containers: the host's file, plus an entry for the hostname if that is missing.
//!
//! Many distributions (Fedora, Arch, NixOS) resolve the hostname with the C library module nss-myhostname(8),
//! which images do not have. Without an entry, sudo prints warnings, and Java, Erlang and databases that look
//! up their own address fail to start.

use std::fs;

use common::dns::hosts::{HOSTNAME_ADDRESS, is_hostname, names, with_entry};

/// Returns the host's `/etc/hosts` with the hostname added, or `None` if the file is to be used unchanged.
pub fn with_hostname() -> Option<String> {
    let name = nix::unistd::gethostname().ok()?.into_string().ok()?;
    add_hostname(&read_host_file()?, &name)
}

/// Returns the contents of `/etc/hosts` for containers, with the hostname added if necessary.
pub fn contents() -> String {
    with_hostname().or_else(read_host_file).unwrap_or_default()
}

/// Returns the paths and contents of `/etc/resolv.conf` and `/etc/hosts` for use during builds.
pub fn files() -> [(&'static str, Vec<u8>); 2] {
    let servers = fs::read("/etc/resolv.conf").unwrap_or_default();
    [
        ("/etc/resolv.conf", servers),
        ("/etc/hosts", contents().into_bytes()),
    ]
}

fn read_host_file() -> Option<String> {
    let text = sys::fs::read_small("/etc/hosts").ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Appends an entry for `name` to a hosts file. Returns `None` if the name is already listed or is not a
/// valid hostname.
fn add_hostname(text: &str, name: &str) -> Option<String> {
    if !is_hostname(name) || names(text).contains(name) {
        return None;
    }
    let short = name
        .split('.')
        .next()
        .filter(|short| *short != name && !short.is_empty());
    let names: Vec<&str> = std::iter::once(name).chain(short).collect();
    Some(with_entry(text, HOSTNAME_ADDRESS, &names))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_hostname_only_if_missing() {
        let with = |text: &str, name: &str| add_hostname(text, name);
        assert_eq!(with("127.0.0.1 localhost box # pc\n", "box"), None);
        assert_eq!(
            with("127.0.0.1 localhost # box", "box").as_deref(),
            Some("127.0.0.1 localhost # box\n127.0.1.1\tbox\n")
        );
        assert_eq!(with("", "a.example").as_deref(), Some("127.0.1.1\ta.example a\n"));
        assert_eq!(with("", "no name"), None);
    }
}
