//! The DNS server of a `keep-running` group. It resolves service names, and forwards all other queries.
//!
//! The server has Docker's address, which many nginx configurations contain. It listens in the bridge's namespace,
//! and each service has a route to it. A service can therefore still use port 53 itself.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use common::application::process::are_separated;
use common::dns::server::{DnsServer, DnsZone, read_zone_file};
use common::dns::{PORT, SERVER_ADDRESS};
use sys::process::{HelperChannel, HelperProcess, NamespaceFlags, ScopedChild};
use sys::{handover, poll};
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::forward::enter_bridge;
use super::one_off_names;
use super::setup::ServiceGroupNamespaces;
use super::topology::NetworkedService;

/// No host name starts with one of these characters.
const SERVERS_PREFIX: char = '@';
const NETWORK_PREFIX: char = '+';

/// Returns the entries that give the server the name servers and the networks of `client`, if they are among its names.
pub fn settings_entries(client: &NetworkedService) -> impl Iterator<Item = String> {
    let servers = Vec::from_iter(client.resolver.servers.iter().map(IpAddr::to_string)).join(",");
    let networks = client
        .networks
        .iter()
        .map(|network| format!("{NETWORK_PREFIX}{network}"));
    networks.chain((!servers.is_empty()).then(|| format!("{SERVERS_PREFIX}{servers}")))
}

/// Returns the `entries` whose address shares a network with `client`.
fn visible_entries(entries: &str, client: IpAddr) -> String {
    let pairs = || entries.lines().filter_map(|line| line.split_once('\t'));
    let mut networks = BTreeMap::<&str, Vec<String>>::new();
    for (address, name) in pairs() {
        let network = name.strip_prefix(NETWORK_PREFIX).map(String::from);
        networks.entry(address).or_default().extend(network);
    }
    let own = networks.get(&*client.to_string()).map_or(&[][..], Vec::as_slice);
    let visible = pairs().filter(|(address, _)| !are_separated(own, &networks[address]));
    visible
        .map(|(address, name)| format!("{address}\t{name}\n"))
        .collect()
}

#[derive(Debug)]
pub struct ServiceDnsServer {
    /// A file in memory, which the server reads for each query.
    hosts: File,
    _process: ScopedChild,
}

impl ServiceDnsServer {
    pub fn start(
        group: &ServiceGroupNamespaces,
        hosts: &str,
        upstream: &[IpAddr],
    ) -> Result<Self, VaggaError> {
        const ACTION: &str = "start the DNS server of the services";
        let hosts = handover::data(c"service-names", hosts.as_bytes()).with_action(ACTION)?;
        let bridge = group.bridge_namespaces().with_action(ACTION)?;
        let serve = |parent: &HelperChannel| {
            enter_bridge(&bridge, &[hosts.as_fd(), parent.as_fd()])?;
            let hosts = &hosts;
            Resolver { hosts, upstream }.serve(parent)
        };
        let mut helper = HelperProcess::start(NamespaceFlags::empty(), serve).with_action(ACTION)?;
        let [] = helper.receive().with_action(ACTION)?;
        Ok(ServiceDnsServer {
            hosts,
            _process: helper.into_child(),
        })
    }

    pub fn set_hosts(&self, hosts: &str) -> io::Result<()> {
        self.hosts.write_all_at(hosts.as_bytes(), 0)?;
        self.hosts.set_len(hosts.len() as u64)
    }
}

struct Resolver<'a> {
    hosts: &'a File,
    upstream: &'a [IpAddr],
}

impl Resolver<'_> {
    fn serve(&self, parent: &HelperChannel) -> io::Result<()> {
        let mut server = DnsServer::bind((SERVER_ADDRESS, PORT).into())?;
        parent.send(&[])?;
        loop {
            poll::wait_with_conditions(&server.listeners(), server.conditions(), server.deadline())?;
            server.serve(self, Instant::now());
        }
    }
}

impl DnsZone for Resolver<'_> {
    fn hosts(&self, client: IpAddr) -> String {
        visible_entries(&(read_zone_file(self.hosts) + &one_off_names::hosts()), client)
    }

    fn upstream(&self, client: IpAddr) -> Vec<SocketAddr> {
        let (hosts, prefix) = (self.hosts(client), format!("{client}\t{SERVERS_PREFIX}"));
        let servers = match hosts.lines().find_map(|line| line.strip_prefix(&prefix)) {
            Some(own) => Vec::from_iter(own.split(',').filter_map(|server| server.parse().ok())),
            None => Vec::from_iter(
                self.upstream
                    .iter()
                    .copied()
                    .filter(|server| !server.is_loopback()),
            ),
        };
        let others = servers.into_iter().filter(|server| *server != SERVER_ADDRESS);
        // A service's loopback address stands for the service itself.
        others
            .map(|server| (if server.is_loopback() { client } else { server }, PORT).into())
            .collect()
    }

    fn is_sealed(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use common::dns::hosts::addresses_of;

    use super::*;

    #[test]
    fn a_client_resolves_only_the_names_in_its_networks() {
        let entries = "10.0.0.1\tweb\n10.0.0.2\tdb\n10.0.0.9\thost\n\
                       10.0.0.1\t+front\n10.0.0.2\t+back\n10.0.0.3\t+front\n10.0.0.3\t+back\n";
        let names = |last_byte: u8| {
            let hosts = visible_entries(entries, [10, 0, 0, last_byte].into());
            ["web", "db", "host"].map(|name| addresses_of(&hosts, name).count())
        };
        assert_eq!([names(1), names(2), names(3)], [[1, 0, 1], [0, 1, 1], [1, 1, 1]]);
    }
}
