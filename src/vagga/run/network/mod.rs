//! Networks for service groups: a bridge with a veth pair to each service.
//!
//! The `topology` module first plans the network without any I/O. The `setup` module then creates the
//! namespaces and devices inside the caller's user namespace, without any privileges on the host. Only the
//! file descriptors of the main vagga process keep the network alive, so the kernel removes it when vagga
//! exits for any reason.

pub mod dns;
pub mod dns_server;
pub mod forward;
pub mod gateway;
mod isolation;
pub mod legacy;
pub mod namespaces;
pub mod one_off;
mod one_off_names;
pub mod outbound;
pub mod partition;
pub mod setup;
pub mod steps;
pub mod topology;
mod udp_relay;

use std::io;

use sys::netlink::NetlinkSocket;
use sys::netlink::nftables::{NftablesFamily, NftablesTable};

/// Installs `table` in the current network namespace with nf_tables, falling back to ip_tables. An error
/// names the missing kernel feature.
fn install_rules(table: &NftablesTable) -> io::Result<()> {
    NetlinkSocket::netfilter()
        .and_then(|mut filter| filter.replace_table(table, false))
        .or_else(|e| fall_back_to_ip_tables(e, table))
}

/// Installs NAT rules with ip_tables if the error `e` shows that the kernel lacks nf_tables.
fn fall_back_to_ip_tables(e: io::Error, table: &NftablesTable) -> io::Result<()> {
    if !is_unsupported(&e) || table.family != NftablesFamily::Ip {
        return Err(with_kernel_hint(e, table.family));
    }
    legacy::install(table).map_err(|ip_tables_error| {
        let nf_tables_error = with_kernel_hint(e, table.family);
        io::Error::new(
            nf_tables_error.kind(),
            format!("{nf_tables_error}; the fallback to ip_tables also failed: {ip_tables_error}"),
        )
    })
}

/// Returns `true` if the kernel has no nf_tables support at all.
fn uses_ip_tables() -> bool {
    NetlinkSocket::netfilter().is_err_and(|e| is_unsupported(&e))
}

/// Formats `table` in the syntax of the packet filter that `install_rules` would use.
fn format_rules(table: &NftablesTable) -> String {
    if uses_ip_tables() {
        legacy::script(table)
    } else {
        table.to_string()
    }
}

/// Returns `true` if the error means that the kernel does not support the requested packet filter rules.
fn is_unsupported(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::Unsupported | io::ErrorKind::NotFound)
}

/// Adds a hint to `e` if the kernel does not support the requested packet filter rules.
fn with_kernel_hint(e: io::Error, family: NftablesFamily) -> io::Error {
    let missing = match family {
        NftablesFamily::Ip => "nf_tables with NAT support",
        NftablesFamily::Bridge => "nf_tables for bridges (CONFIG_NF_TABLES_BRIDGE)",
    };
    if is_unsupported(&e) {
        io::Error::new(
            e.kind(),
            format!("{e}: this kernel lacks {missing}; run `vagga doctor` for details"),
        )
    } else {
        e
    }
}

/// Directory in which a `!BridgeCommand` (a service that controls the network bridge) finds the namespace
/// files and the list of the network's services.
pub const BRIDGE_INFO_DIR: &str = "/tmp/vagga";
/// Directory with the network and UTS namespace files of all services: `bridge`, `net.IP` and `uts.IP`.
pub const NAMESPACES_DIR: &str = "/tmp/vagga/namespaces";
/// File that lists the services of the network, as formatted by `ServiceNetworkTopology::table`.
pub const NETWORK_TABLE_FILE: &str = "/tmp/vagga/network";
