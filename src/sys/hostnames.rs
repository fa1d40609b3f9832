//! Resolves host names with getaddrinfo(3) and reads the configured name services from nsswitch.conf(5).
//!
//! glibc loads a shared library for each name service in `nsswitch.conf`. In a statically linked program
//! these libraries load the host's C library as a second copy, which crashes the program. This module
//! therefore restricts glibc to its built-in name services, `/etc/hosts` and DNS. Some names need other
//! services, such as `nas.local` and often the host's own name. They are resolved by running the host's
//! getent(1).

use std::ffi::{c_char, c_int};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::process::{Command, Stdio};
use std::sync::Once;
use std::{fs, io};

/// The host's name service configuration.
const NSSWITCH_PATH: &str = "/etc/nsswitch.conf";

/// Returns the kernel's name for this host, or `localhost` if it has none.
pub fn own_name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    match name.to_string_lossy() {
        name if name.is_empty() => "localhost".into(),
        name => name.into_owned(),
    }
}

/// Resolves `host`, a name or an IP address, to a non-empty list of addresses in the order in which to try
/// them.
///
/// Fails if the name is unknown or no name server is reachable.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    use_built_in_nss_services();
    #[allow(clippy::disallowed_methods)]
    let result = (host, port).to_socket_addrs().map(Vec::from_iter);
    match result {
        Ok(resolved) if !resolved.is_empty() => Ok(resolved),
        failed => match resolve_with_getent(host) {
            ips if !ips.is_empty() => Ok(ips.into_iter().map(|ip| (ip, port).into()).collect()),
            _ => failed.and(Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the name does not resolve to any address in DNS or /etc/hosts",
            ))),
        },
    }
}

#[cfg(target_env = "gnu")]
fn use_built_in_nss_services() {
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    static ONCE: Once = Once::new();
    // SAFETY: both arguments are static NUL-terminated strings, which glibc copies. The call only fails for
    // an unknown NSS database name.
    ONCE.call_once(|| unsafe {
        __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr());
    });
}

#[cfg(not(target_env = "gnu"))]
fn use_built_in_nss_services() {}

/// Resolves `host` with getent(1). Returns an empty list if the host has no name services other than `files`
/// and `dns`.
fn resolve_with_getent(host: &str) -> Vec<IpAddr> {
    let has_other_services = nss_services("hosts")
        .iter()
        .any(|name| name != "files" && name != "dns");
    if !has_other_services || host.starts_with('-') {
        return Vec::new();
    }
    let stdout = getent_command(host).output().map(|output| output.stdout);
    parse_getent_output(&String::from_utf8_lossy(&stdout.unwrap_or_default()))
}

/// Builds the `getent ahosts` command for `host`, for callers that cannot block on the lookup.
/// `parse_getent_output` parses its output.
pub fn getent_command(host: &str) -> Command {
    let mut command = crate::host_program::command("getent");
    command
        .args(["ahosts", host])
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    command
}

/// Parses the addresses from `getent ahosts` lines such as `192.0.2.1  STREAM name`. Each address is listed
/// once per socket type, so only `STREAM` lines are used.
pub fn parse_getent_output(text: &str) -> Vec<IpAddr> {
    let address = |line: &str| {
        let mut words = line.split_whitespace();
        let address = words.next()?.parse().ok()?;
        (words.next() == Some("STREAM")).then_some(address)
    };
    text.lines().filter_map(address).collect()
}

/// Returns the names under which this host may be reached. These are its host name `host`, the short name
/// without the domain, the short name followed by `.local`, and the aliases of `host` in `/etc/hosts`.
pub fn host_aliases(host: &str) -> Vec<String> {
    let hosts = fs::read_to_string("/etc/hosts").unwrap_or_default();
    aliases_from_hosts_file(host, &hosts)
}

fn aliases_from_hosts_file(host: &str, hosts: &str) -> Vec<String> {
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

/// Returns the name services, such as `files`, that `nsswitch.conf` lists for `database`, such as `hosts`.
/// The list is empty if the file has no line for `database`.
pub fn nss_services(database: &str) -> Vec<String> {
    let text = fs::read_to_string(NSSWITCH_PATH).unwrap_or_default();
    parse_nss_services(&text, database)
}

fn parse_nss_services(text: &str, database: &str) -> Vec<String> {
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
    fn resolves_ip_literal_and_localhost() {
        let found = resolve("192.0.2.7", 80).unwrap();
        assert_eq!(found, ["192.0.2.7:80".parse().unwrap()]);
        assert!(
            resolve("localhost", 80)
                .unwrap()
                .iter()
                .all(|a| a.ip().is_loopback() && a.port() == 80)
        );
    }

    #[test]
    fn parses_getent_output() {
        let text = "192.0.2.1      STREAM nas.local\n192.0.2.1      DGRAM\n192.0.2.1      RAW\n2001:db8::1     STREAM\nx STREAM\n";
        let expected: Vec<IpAddr> = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse().unwrap()).into();
        assert_eq!(parse_getent_output(text), expected);
    }

    #[test]
    fn finds_host_aliases() {
        let hosts = "127.0.0.1 localhost\n127.0.1.1\tvm.corp.example vm # vm.evil\n10.1.0.9 other db\n";
        assert_eq!(
            aliases_from_hosts_file("vm", hosts),
            ["vm", "vm", "vm.local", "vm.corp.example", "vm"]
        );
        assert_eq!(
            aliases_from_hosts_file("web.shop.example", hosts),
            ["web.shop.example", "web", "web.local"]
        );
    }

    #[test]
    fn parses_nsswitch_services() {
        let text = "# hosts: x\npasswd: files systemd\n\
            hosts:\tfiles mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return]dns # no: more\nsubid: sss\n";
        assert_eq!(
            parse_nss_services(text, "hosts"),
            ["files", "mdns4_minimal", "resolve", "dns"]
        );
        assert_eq!(parse_nss_services(text, "subid"), ["sss"]);
        assert!(parse_nss_services(text, "networks").is_empty());
    }
}
