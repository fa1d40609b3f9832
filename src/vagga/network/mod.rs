//! Networks for service groups: a bridge with a veth pair to each service.
//!
//! The network is first planned as a value (`topology`). Then `setup` creates the namespaces and devices
//! inside the caller's user namespace, without any privileges on the host. Only the launcher's file
//! descriptors keep the network alive, so the kernel removes it when vagga exits for any reason.

pub mod forward;
pub mod gateway;
pub mod hosts;
pub mod legacy;
pub mod lookup;
pub mod partition;
pub mod place;
pub mod setup;
pub mod steps;
pub mod topology;

use std::io;

use crate::sys::netlink::nftables::{Family, Table};
use crate::sys::netlink::Netlink;

/// Installs `table` in the current network namespace with nf_tables, falling back to ip_tables. An error
/// names the missing kernel feature.
fn install(table: &Table) -> io::Result<()> {
    Netlink::netfilter()
        .and_then(|mut filter| filter.replace_table(table, false))
        .or_else(|e| instead(e, table))
}

/// Installs NAT rules with ip_tables if the error `e` shows that the kernel lacks nf_tables.
fn instead(e: io::Error, table: &Table) -> io::Result<()> {
    if !unknown(&e) || table.family != Family::Ip {
        return Err(lacking(e, table.family));
    }
    legacy::install(table).map_err(|older| {
        let newer = lacking(e, table.family);
        io::Error::new(
            newer.kind(),
            format!("{newer}; the fallback to ip_tables also failed: {older}"),
        )
    })
}

/// Returns `true` if the kernel has no nf_tables support at all.
fn by_ip_tables() -> bool {
    Netlink::netfilter().is_err_and(|e| unknown(&e))
}

/// Formats `table` in the syntax of the packet filter that `install_rules` would use.
fn said(table: &Table) -> String {
    match by_ip_tables() {
        true => legacy::script(table),
        false => table.to_string(),
    }
}

/// Returns `true` if the error means that the kernel does not support the requested packet filter rules.
fn unknown(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::Unsupported | io::ErrorKind::NotFound)
}

/// Adds a hint to `e` if the kernel does not support the requested packet filter rules.
fn lacking(e: io::Error, family: Family) -> io::Error {
    let missing = match family {
        Family::Ip => "nf_tables with NAT support",
        Family::Bridge => "nf_tables for bridges (CONFIG_NF_TABLES_BRIDGE)",
    };
    match unknown(&e) {
        true => io::Error::new(
            e.kind(),
            format!("{e}: this kernel lacks {missing}; run `vagga _doctor` for details"),
        ),
        false => e,
    }
}

/// Directory in which bridge commands find the namespace files and the network table.
pub const VISIBLE: &str = "/tmp/vagga";
/// Directory with the network and UTS namespace files of all services: `bridge`, `net.IP` and `uts.IP`.
pub const NAMESPACES: &str = "/tmp/vagga/namespaces";
/// File that lists the services of the network, as formatted by `Topology::table`.
pub const TABLE: &str = "/tmp/vagga/network";
