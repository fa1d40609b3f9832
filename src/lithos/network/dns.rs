//! The DNS server that the init process of an application's container runs at 127.0.0.11.
//!
//! The server forwards queries from the container's own network namespace. The seal of a copy and the node's
//! firewall therefore apply to them, and no process of the host parses a container's packets.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};

use common::dns::server::{DnsServer, DnsZone, read_zone_file};
use common::dns::{PORT, SERVER_ADDRESS, resolv_conf};
use sys::netlink::NetlinkSocket;
use sys::netlink::nftables::{
    NetfilterHook, NftablesChain, NftablesFamily, NftablesMatchCondition, NftablesRule, NftablesTable,
    NftablesVerdict,
};

/// A socket on port 53 would keep the service from listening on that port, so queries are redirected to an unused one.
pub const LISTEN_PORT: u16 = 54;

/// The files belong to the container's state directory, where `lithos_tree` keeps them current.
#[derive(Debug)]
pub struct ContainerDnsZone {
    pub hosts: File,
    /// A `resolv.conf` with the host's name servers.
    pub upstream: File,
    /// These servers replace the host's.
    pub servers: Vec<IpAddr>,
    pub is_sealed: bool,
}

impl ContainerDnsZone {
    pub fn fds(&self) -> [BorrowedFd<'_>; 2] {
        [self.hosts.as_fd(), self.upstream.as_fd()]
    }
}

impl DnsZone for ContainerDnsZone {
    fn hosts(&self, _client: IpAddr) -> String {
        read_zone_file(&self.hosts)
    }

    fn upstream(&self, _client: IpAddr) -> Vec<SocketAddr> {
        let mut servers = self.servers.clone();
        if servers.is_empty() {
            servers.extend(resolv_conf::servers(&read_zone_file(&self.upstream)));
        }
        let others = servers.into_iter().filter(|server| *server != SERVER_ADDRESS);
        others.map(|server| (server, PORT).into()).collect()
    }

    fn is_sealed(&self) -> bool {
        self.is_sealed
    }
}

/// Opens the server in the current network namespace. The caller needs `CAP_NET_ADMIN` there.
pub fn listen() -> io::Result<DnsServer> {
    let redirect = |port| NftablesRule {
        matches: vec![NftablesMatchCondition::Destination(SERVER_ADDRESS, 32), port],
        verdict: NftablesVerdict::Redirect(SERVER_ADDRESS, LISTEN_PORT),
    };
    let table = NftablesTable {
        family: NftablesFamily::Ip,
        name: "dns".into(),
        chains: vec![NftablesChain {
            hook: NetfilterHook::OutputNat,
            rules: vec![
                redirect(NftablesMatchCondition::UdpPort(PORT)),
                redirect(NftablesMatchCondition::TcpPort(PORT)),
            ],
        }],
    };
    NetlinkSocket::netfilter()
        .and_then(|mut netfilter| netfilter.replace_table(&table, false))
        .and_then(|()| DnsServer::bind((SERVER_ADDRESS, LISTEN_PORT).into()))
        .map_err(|e| {
            let text = format!(
                "cannot start the container's DNS server: {e}; check that the kernel has nftables with NAT"
            );
            io::Error::new(e.kind(), text)
        })
}
