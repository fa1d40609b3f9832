//! Resolves host names with getaddrinfo(3) and reads the configured name services from nsswitch.conf(5).
//!
//! glibc loads a shared library for each service in `nsswitch.conf`. In a statically linked program these
//! libraries pull in the host's C library as a second copy, which crashes the program. This module therefore
//! only uses the built-in services, `/etc/hosts` and DNS. Names that need other services, such as `nas.local`
//! and often the host's own name, are resolved by running the host's getent(1).

use std::ffi::{c_char, c_int};
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::process::{Command, Stdio};
use std::sync::Once;

/// The host's name service configuration.
const SWITCH: &str = "/etc/nsswitch.conf";

/// Resolves `host`, a name or an IP address, to a non-empty list of addresses in the order in which to try
/// them.
///
/// Fails if the name is unknown or no name server is reachable.
pub fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    ask_built_in_sources();
    #[allow(clippy::disallowed_methods)]
    let found = (host, port).to_socket_addrs().map(Vec::from_iter);
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        failed => match by_getent(host) {
            found if !found.is_empty() => Ok(found.into_iter().map(|ip| (ip, port).into()).collect()),
            _ => failed.and(Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the name does not resolve to any address; check its spelling, DNS and /etc/hosts",
            ))),
        },
    }
}

#[cfg(target_env = "gnu")]
fn ask_built_in_sources() {
    extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    static ONCE: Once = Once::new();
    // SAFETY: both arguments are static NUL-terminated strings, which glibc copies. The call only fails for
    // an unknown database.
    ONCE.call_once(|| unsafe {
        __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr());
    });
}

#[cfg(not(target_env = "gnu"))]
fn ask_built_in_sources() {}

/// Resolves `host` with getent(1). Returns an empty list if the host has no name services other than `files`
/// and `dns`.
fn by_getent(host: &str) -> Vec<IpAddr> {
    let others = sources("hosts")
        .iter()
        .any(|name| name != "files" && name != "dns");
    if !others || host.starts_with('-') {
        return Vec::new();
    }
    let said = getent(host).output().map(|output| output.stdout);
    listed(&String::from_utf8_lossy(&said.unwrap_or_default()))
}

/// Builds the `getent ahosts` command for `host`, for callers that cannot block on the lookup.
/// `parse_getent_output` parses its output.
pub fn getent(host: &str) -> Command {
    let mut command = Command::new("getent");
    command
        .args(["ahosts", host])
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    command
}

/// Parses the addresses from `getent ahosts` lines such as `192.0.2.1  STREAM name`. Each address is listed
/// once per socket type, so only `STREAM` lines are used.
pub fn listed(text: &str) -> Vec<IpAddr> {
    let address = |line: &str| {
        let mut words = line.split_whitespace();
        let address = words.next()?.parse().ok()?;
        (words.next() == Some("STREAM")).then_some(address)
    };
    text.lines().filter_map(address).collect()
}

/// Returns the names under which this host may be reached, given its host name `host`: the name itself, its
/// short form, `SHORT.local`, and its aliases in `/etc/hosts`.
pub fn of_this_machine(host: &str) -> Vec<String> {
    let hosts = fs::read_to_string("/etc/hosts").unwrap_or_default();
    beside(host, &hosts)
}

fn beside(host: &str, hosts: &str) -> Vec<String> {
    let short = host.split('.').next().unwrap_or_default();
    let mut names = vec![host.to_string(), short.to_string(), format!("{short}.local")];
    for line in hosts.lines() {
        let line = line.split('#').next().unwrap_or_default();
        let all: Vec<&str> = line.split_whitespace().skip(1).collect();
        if all
            .iter()
            .any(|name| name.eq_ignore_ascii_case(host) || name.eq_ignore_ascii_case(short))
        {
            names.extend(all.into_iter().map(String::from));
        }
    }
    names
}

/// Returns the name services, such as `files`, that `nsswitch.conf` lists for `database`. The list is empty
/// if there is no entry.
pub fn sources(database: &str) -> Vec<String> {
    let text = fs::read_to_string(SWITCH).unwrap_or_default();
    named(&text, database)
}

fn named(text: &str, database: &str) -> Vec<String> {
    let line = text.lines().find_map(|line| {
        let (name, rest) = line.split('#').next()?.split_once(':')?;
        name.trim().eq_ignore_ascii_case(database).then_some(rest)
    });
    // Skip the actions in brackets, such as `[NOTFOUND=return]`.
    let parts = line.unwrap_or_default().split('[').enumerate();
    let outside = parts.map(|(n, part)| match n {
        0 => part,
        _ => part.split_once(']').map_or("", |(_, rest)| rest),
    });
    outside
        .flat_map(str::split_whitespace)
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_names_of_this_machine() {
        let found = addresses("192.0.2.7", 80).unwrap();
        assert_eq!(found, ["192.0.2.7:80".parse().unwrap()]);
        assert!(addresses("localhost", 80)
            .unwrap()
            .iter()
            .all(|a| a.ip().is_loopback() && a.port() == 80));
    }

    #[test]
    fn what_getent_lists() {
        let text = "192.0.2.1      STREAM nas.local\n192.0.2.1      DGRAM\n192.0.2.1      RAW\n2001:db8::1     STREAM\nx STREAM\n";
        let expected: Vec<IpAddr> = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse().unwrap()).into();
        assert_eq!(listed(text), expected);
    }

    #[test]
    fn names_of_a_machine() {
        let hosts = "127.0.0.1 localhost\n127.0.1.1\tvm.corp.example vm # vm.evil\n10.1.0.9 other db\n";
        assert_eq!(
            beside("vm", hosts),
            ["vm", "vm", "vm.local", "vm.corp.example", "vm"]
        );
        assert_eq!(
            beside("web.shop.example", hosts),
            ["web.shop.example", "web", "web.local"]
        );
    }

    #[test]
    fn sources_of_a_database() {
        let text = "# hosts: x\npasswd: files systemd\n\
            hosts:\tfiles mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return]dns # no: more\nsubid: sss\n";
        assert_eq!(named(text, "hosts"), ["files", "mdns4_minimal", "resolve", "dns"]);
        assert_eq!(named(text, "subid"), ["sss"]);
        assert!(named(text, "networks").is_empty());
    }
}
