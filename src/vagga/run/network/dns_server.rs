//! The DNS server of a `keep-running` group. It resolves service names, and forwards all other queries.
//!
//! The server has Docker's address, which many nginx configurations contain. It listens in the bridge's namespace,
//! and each service has a route to it. A service can therefore still use port 53 itself.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use common::dns::server::{DnsServer, DnsZone, read_zone_file};
use common::dns::{PORT, SERVER_ADDRESS};
use sys::fd_passing::FdPassingSocket;
use sys::process::{self, ForkParentOrChild, NamespaceFlags};
use sys::{handover, poll};
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::forward::enter_bridge;
use super::helper_process::NetworkHelperProcess;
use super::one_off_names;
use super::setup::{DONE, ServiceGroupNamespaces, exit_helper, receive_from_helper};

/// No host name starts with this character.
const SERVERS_PREFIX: char = '@';

/// Returns the entry that makes the server forward a client's queries to `servers`, if it is among the client's names.
pub fn servers_entry(servers: &[IpAddr]) -> Option<String> {
    let list = Vec::from_iter(servers.iter().map(IpAddr::to_string)).join(",");
    (!servers.is_empty()).then(|| format!("{SERVERS_PREFIX}{list}"))
}

#[derive(Debug)]
pub struct ServiceDnsServer {
    /// A file in memory, which the server reads for each query.
    hosts: File,
    _process: NetworkHelperProcess,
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
        let (ours, theirs) = FdPassingSocket::pair().with_action(ACTION)?;
        let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty()).with_action(ACTION)?
        else {
            let resolver = Resolver {
                hosts: &hosts,
                upstream,
            };
            exit_helper(
                &theirs,
                enter_bridge(&bridge, &[hosts.as_fd(), theirs.as_fd()])
                    .and_then(|()| resolver.serve(&theirs)),
            );
        };
        drop(theirs);
        let server = ServiceDnsServer {
            hosts,
            _process: NetworkHelperProcess(child),
        };
        receive_from_helper(&ours).map(|_| server)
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
    fn serve(&self, parent: &FdPassingSocket) -> io::Result<()> {
        let mut server = DnsServer::bind((SERVER_ADDRESS, PORT).into())?;
        parent.send(DONE, &[])?;
        loop {
            poll::wait_with_conditions(&server.listeners(), server.conditions(), server.deadline())?;
            server.serve(self, Instant::now());
        }
    }
}

impl DnsZone for Resolver<'_> {
    fn hosts(&self) -> String {
        read_zone_file(self.hosts) + &one_off_names::hosts()
    }

    fn upstream(&self, client: IpAddr) -> Vec<SocketAddr> {
        let (hosts, prefix) = (self.hosts(), format!("{client}\t{SERVERS_PREFIX}"));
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
