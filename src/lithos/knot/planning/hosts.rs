//! Generates the contents of a container's `/etc/hosts` and `/etc/resolv.conf`. This module performs no I/O.
//!
//! A container in a `bridged-network` cannot reach systemd-resolved at 127.0.0.53, so it gets the upstream servers
//! instead. A volume at either path replaces the generated file.

use std::net::IpAddr;

use common::dns::hosts::{HIDDEN_FROM, HOSTNAME_ADDRESS, addresses_of};
use common::dns::resolv_conf::ResolverOverrides;
use common::dns::{self, resolv_conf};

use crate::config::container::ResolvConfOptions;
use crate::config::{LithosContainerConfig, SandboxConfig};
use crate::instance::ContainerInstanceConfig;
use crate::knot::planning::inputs::{ContainerSpecInputs, ProbedHostImageFiles};
use crate::knot::planning::spec::{ContainerNetworkMode, GeneratedContainerFile};

/// The names of the generated files in a container's state directory.
pub const HOSTS_FILE: &str = "hosts";
pub const RESOLV_CONF_FILE: &str = "resolv.conf";
/// The copy of the host's `resolv.conf`, if the container has a DNS server.
pub const UPSTREAM_FILE: &str = "upstream-resolv.conf";

/// The host data from which a container's `/etc/hosts` and `/etc/resolv.conf` are generated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostResolverFiles {
    /// Contents of the host file that the sandbox's `hosts-file` setting names. `None` unless the container's
    /// `/etc/hosts` is configured to include it or has aliases.
    pub hosts: Option<Vec<u8>>,
    /// Contents and mode of the host file that the sandbox's `resolv-conf` setting names. `None` unless the
    /// container is configured to use a copy of it.
    pub resolv_conf: Option<(Vec<u8>, u32)>,
    /// The `IP HOSTNAME` line that describes the host, for the container's `/etc/hosts`. Set if the
    /// `public-hostname` setting is enabled.
    pub public_hostname_entry: Option<String>,
}

/// The settings of the DNS server in the init process of an application's container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerDnsSpec {
    /// These servers replace the ones in [`UPSTREAM_FILE`].
    pub servers: Vec<IpAddr>,
    pub is_sealed: bool,
}

impl ContainerDnsSpec {
    pub fn new(s: &ContainerSpecInputs<'_>) -> Option<ContainerDnsSpec> {
        let is_application = s.sandbox.application.is_some() && s.sandbox.bridged_network.is_some();
        let has_files = s.container.hosts_file.copy_from_host && s.container.resolv_conf.copy_from_host;
        (is_application && has_files && s.address.is_some()).then(|| ContainerDnsSpec {
            servers: s.container.resolv_conf.servers.clone(),
            is_sealed: s.sandbox.is_copy(),
        })
    }
}

/// The addresses that determine a container's view of its application's hosts file.
#[derive(Debug)]
pub struct HostsView {
    address: Option<IpAddr>,
    /// The same address, if the container is an instance of a service.
    service_address: Option<IpAddr>,
}

impl HostsView {
    pub fn new(instance: &ContainerInstanceConfig) -> HostsView {
        HostsView {
            address: instance.ip_address,
            service_address: instance.service_address(),
        }
    }

    /// Returns the application's `hosts` without the services of other networks. The names of the container's own
    /// `service` get the container's address, because a program cannot listen on that of the load balancer.
    pub fn apply(&self, hosts: &[u8], service: &str) -> String {
        let last_byte = match self.address {
            Some(IpAddr::V4(address)) => Some(address.octets()[3]),
            _ => None,
        };
        let mut text = String::new();
        for line in String::from_utf8_lossy(hosts).lines() {
            let (line, excluded) = line.split_once(HIDDEN_FROM).unwrap_or((line, ""));
            let mut excluded = excluded.split_whitespace().flat_map(str::parse);
            if excluded.any(|byte| Some(byte) == last_byte) {
                continue;
            }
            let names = Vec::from_iter(line.split_whitespace().skip(1));
            match self.service_address.filter(|_| names.first() == Some(&service)) {
                Some(address) => text += &format!("{address} {}\n", names.join(" ")),
                None => text += &format!("{line}\n"),
            }
        }
        text
    }
}

/// Replaces the application's names in a `generated` hosts file. An empty line separates them from the container's
/// own entries.
pub fn replace_application_names(generated: &str, names: &str) -> Option<String> {
    let (_, own_entries) = generated.rsplit_once("\n\n")?;
    Some(format!("{names}\n{own_entries}"))
}

/// Returns a container's `resolv.conf`, given the host's.
pub fn container_resolv_conf(host_file: &[u8], options: &ResolvConfOptions, has_dns_server: bool) -> Vec<u8> {
    let overrides = ResolverOverrides {
        servers: match has_dns_server {
            true => vec![dns::SERVER_ADDRESS.into()],
            false => options.servers.clone(),
        },
        search: options.search.clone(),
        options: options.options.clone(),
    };
    overrides.apply(&String::from_utf8_lossy(host_file)).into_bytes()
}

/// Returns `true` if the container's `/etc/hosts` should include the host's name.
pub fn includes_public_hostname(container: &LithosContainerConfig) -> bool {
    let file = &container.hosts_file;
    file.public_hostname.unwrap_or(!file.copy_from_host)
}

/// Returns the first IPv4 address, or else the first IPv6 address. IPv6 link-local addresses are skipped,
/// because a hosts file cannot name their interface.
pub fn public_address(addresses: impl Iterator<Item = IpAddr>) -> Option<IpAddr> {
    let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    // `min_by_key` returns the first of equal elements, which preserves the resolver's order.
    addresses
        .filter(|ip| !is_link_local(ip))
        .min_by_key(IpAddr::is_ipv6)
}

/// Returns `true` if the `resolv.conf` in `text` lists only the systemd-resolved stub, which is reachable
/// only from the host's network namespace.
pub fn uses_only_systemd_stub(text: &[u8]) -> bool {
    let servers = Vec::from_iter(resolv_conf::servers(&String::from_utf8_lossy(text)));
    let stubs = [resolv_conf::RESOLVED_STUB, resolv_conf::RESOLVED_PROXY].map(IpAddr::from);
    !servers.is_empty() && servers.iter().all(|server| stubs.contains(server))
}

/// Returns the `IP NAME` hosts entry that lets a container resolve its own hostname, if it has one.
pub fn container_hosts_entry(name: Option<&String>, network: &ContainerNetworkMode) -> Option<String> {
    let ip = match network {
        ContainerNetworkMode::Bridged(attachment, _) => attachment.address.ip,
        ContainerNetworkMode::Host | ContainerNetworkMode::Loopback => HOSTNAME_ADDRESS.into(),
    };
    name.map(|name| format!("{ip} {name}"))
}

/// Generates `resolv.conf` and `hosts` as the container file requests. `self_entry` is the hosts entry for
/// the container itself.
///
/// Fails if a file has `mount: true` but cannot be mounted.
pub fn generate_files(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
    facts: &ProbedHostImageFiles,
    self_entry: Option<String>,
    has_dns_server: bool,
) -> Result<Vec<GeneratedContainerFile>, String> {
    let mut files = Vec::new();
    if let Some((content, mode)) = &facts.resolver_files.resolv_conf {
        let file = |name, content| GeneratedContainerFile {
            name,
            target: None,
            mode: *mode,
            content,
        };
        files.push(file(
            RESOLV_CONF_FILE,
            container_resolv_conf(content, &container.resolv_conf, has_dns_server),
        ));
        files.extend(has_dns_server.then(|| file(UPSTREAM_FILE, content.clone())));
    }
    files.extend(generate_hosts(sandbox, container, facts, self_entry));
    let (resolv_conf, hosts_file) = (container.resolv_conf.mount, container.hosts_file.mount);
    for (key, name, should_mount, can_mount) in [
        (
            "resolv-conf",
            RESOLV_CONF_FILE,
            resolv_conf,
            facts.has_resolv_conf,
        ),
        ("hosts-file", HOSTS_FILE, hosts_file, facts.has_hosts),
    ] {
        let generated = files.iter_mut().find(|file| file.name == name);
        match (should_mount, generated) {
            (Some(false), _) | (None, None) => {}
            (None, Some(file)) => file.target = can_mount.then(|| format!("/etc/{name}").into()),
            (Some(true), Some(file)) if can_mount => file.target = Some(format!("/etc/{name}").into()),
            (Some(true), Some(_)) => {
                return Err(format!(
                    "{key}: `mount: true` needs a regular file /etc/{name} in the image; add an empty \
                     /etc/{name} and rebuild the image"
                ));
            }
            (Some(true), None) => {
                return Err(format!(
                    "{key}: `mount: true` has nothing to mount because the generated file is empty; remove \
                     `mount`, or set `copy-from-host: true`"
                ));
            }
        }
    }
    Ok(files)
}

fn generate_hosts(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
    facts: &ProbedHostImageFiles,
    self_entry: Option<String>,
) -> Option<GeneratedContainerFile> {
    let file = &container.hosts_file;
    let mut content = Vec::new();
    if let (Some(text), true) = (&facts.resolver_files.hosts, file.copy_from_host) {
        content.extend_from_slice(text);
        content.push(b'\n');
    }
    let localhost = file.localhost.unwrap_or(!file.copy_from_host);
    let mut lines = Vec::new();
    if localhost {
        lines.push("127.0.0.1 localhost.localdomain localhost".to_string());
    }
    lines.extend(facts.resolver_files.public_hostname_entry.clone());
    lines.extend(
        sandbox
            .additional_hosts
            .iter()
            .map(|(name, ip)| format!("{ip} {name}")),
    );
    lines.extend(file.extra.iter().map(|(name, ip)| format!("{ip} {name}")));
    let sandbox_hosts = String::from_utf8_lossy(facts.resolver_files.hosts.as_deref().unwrap_or_default());
    for (alias, name) in &file.aliases {
        lines.extend(addresses_of(&sandbox_hosts, name).map(|ip| format!("{ip} {alias}")));
    }
    // Add the line for the container's own hostname only if the generated `/etc/hosts` has other content.
    // That line alone does not justify replacing the image's `/etc/hosts`.
    if !content.is_empty() || !lines.is_empty() {
        lines.extend(self_entry);
    }
    for line in lines {
        content.extend_from_slice(line.as_bytes());
        content.push(b'\n');
    }
    if content.is_empty() {
        return None;
    }
    Some(GeneratedContainerFile {
        name: HOSTS_FILE,
        target: None,
        mode: 0o644,
        content,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_systemd_stub_by_address() {
        for (text, expected) in [
            ("# by systemd\nnameserver 127.0.0.53\noptions edns0\n", true),
            ("nameserver\t127.0.0.54", true),
            ("nameserver 127.0.0.53\nnameserver 10.0.0.1", false),
            ("nameserver 127.0.0.1", false),
            ("search example.org\n#nameserver 127.0.0.53", false),
        ] {
            assert_eq!(uses_only_systemd_stub(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn new_names_replace_the_old_ones_and_keep_the_entries_of_the_container() {
        let address = Some([10, 0, 1, 2].into());
        let view = HostsView {
            address,
            service_address: address,
        };
        let hosts =
            b"10.0.0.2 web www\n10.0.0.4 postgres db # hidden from 22\n10.0.0.5 vault # hidden from 7 2";
        let names = view.apply(hosts, "web");
        assert_eq!(
            replace_application_names("10.0.1.2 web\n10.0.0.3 db\n\n10.0.1.2 web-0\n", &names).unwrap(),
            "10.0.1.2 web www\n10.0.0.4 postgres db\n\n10.0.1.2 web-0\n"
        );
    }

    #[test]
    fn public_address_prefers_ipv4() {
        let chosen = |texts: &[&str]| {
            public_address(texts.iter().map(|text| text.parse().unwrap())).map(|ip| ip.to_string())
        };
        assert_eq!(
            chosen(&["2001:db8::7", "10.1.1.1", "10.1.1.2"]).unwrap(),
            "10.1.1.1"
        );
        assert_eq!(
            chosen(&["fe80::1", "2001:db8::7", "2001:db8::8"]).unwrap(),
            "2001:db8::7"
        );
        assert_eq!(chosen(&["::1"]).unwrap(), "::1");
        assert_eq!((chosen(&["fe80::1"]), chosen(&[])), (None, None));
    }
}
