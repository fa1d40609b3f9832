//! Drops the applications' packets while their firewall rules are missing, such as after `nft flush ruleset`.
//!
//! The daemon's netlink socket owns the guard's tables, so no other program can flush or change them. The tables with
//! the real rules cannot have an owner, because `nft` processes update them. They set a bit in the packet's mark just
//! before the guard, which drops a packet without that bit. They clear the bit just afterwards, so that the host's
//! other firewalls never see it.

use std::io;

use sys::netlink::NetlinkSocket;
use sys::netlink::nftables::NftablesMatchCondition::{InputDevice, MarkLacks, OutputDevice, Source};
use sys::netlink::nftables::{
    NetfilterHook, NftablesChain, NftablesFamily, NftablesMatchCondition, NftablesRule, NftablesTable,
    NftablesVerdict,
};

use super::isolation::{self, BRIDGE_TABLE};
use super::nft_script::{TABLE, TABLE_NAME};
use super::topology::NetworkTopology;
use crate::mesh::wireguard::INTERFACE as WIREGUARD_INTERFACE;

const GUARD_TABLE_NAME: &str = "verwalter-guard";
/// Exists only in a table that marks its packets. The guard would drop all traffic beside any other table.
pub const MARKING_COUNTER: &str = "marking";
/// Tailscale, wg-quick and Kubernetes use other bits.
const MARK_BIT: u32 = 0x80;
const PRIORITY: i32 = -1000;
const APPLICATION_BRIDGES: &str = "app-*";
const CONTAINER_DEVICES: &str = "li_*";
const APPLICATION_PREFIX: u8 = 16;

/// Returns the `nft` commands that let packets pass the guard while the main table exists.
pub(super) fn marking_rules() -> String {
    let [from_bridge, to_bridge] =
        ["iifname", "oifname"].map(|key| format!("{key} \"{APPLICATION_BRIDGES}\""));
    let from_tunnel = format!("iifname \"{WIREGUARD_INTERFACE}\"");
    format!("add counter {TABLE} {MARKING_COUNTER}\n")
        + &marking_chains(TABLE, "input", &[&from_bridge, &from_tunnel])
        + &marking_chains(TABLE, "forward", &[&from_bridge, &to_bridge])
}

/// Like [`marking_rules`], for the table that filters within a bridge.
pub(super) fn bridge_marking_rules() -> String {
    marking_chains(
        BRIDGE_TABLE,
        "forward",
        &[&format!("iifname \"{CONTAINER_DEVICES}\"")],
    )
}

fn marking_chains(table: &str, hook: &str, conditions: &[&str]) -> String {
    let mut script = String::new();
    for (name, priority, change) in [
        ("mark", PRIORITY - 1, format!("| {MARK_BIT:#x}")),
        ("unmark", PRIORITY + 1, format!("& {:#x}", !MARK_BIT)),
    ] {
        let chain = format!("{table} {name}-{hook}");
        script += &format!("add chain {chain} {{ type filter hook {hook} priority {priority}; }}\n");
        for condition in conditions {
            script += &format!("add rule {chain} {condition} meta mark set meta mark {change}\n");
        }
    }
    script
}

fn drop_unmarked(hook: NetfilterHook, conditions: Vec<Vec<NftablesMatchCondition>>) -> NftablesChain {
    let rule = |conditions| NftablesRule {
        matches: [vec![MarkLacks(MARK_BIT)], conditions].concat(),
        verdict: NftablesVerdict::Drop,
    };
    NftablesChain {
        hook,
        rules: conditions.into_iter().map(rule).collect(),
    }
}

fn tables(topology: &NetworkTopology) -> Vec<NftablesTable> {
    let table = |family, chains| NftablesTable {
        family,
        name: GUARD_TABLE_NAME.into(),
        chains,
    };
    let from_bridge = vec![InputDevice(APPLICATION_BRIDGES.into())];
    let to_bridge = vec![OutputDevice(APPLICATION_BRIDGES.into())];
    // The daemons keep using the tunnel.
    let from_tunnel = topology.networks().map(|(_, subnet, _)| {
        let source = Source(subnet.address(0, 0), APPLICATION_PREFIX);
        vec![InputDevice(WIREGUARD_INTERFACE.into()), source]
    });
    let chains = vec![
        drop_unmarked(
            NetfilterHook::Input,
            from_tunnel.chain([from_bridge.clone()]).collect(),
        ),
        drop_unmarked(NetfilterHook::Forward, vec![from_bridge, to_bridge]),
    ];
    let mut tables = vec![table(NftablesFamily::Inet, chains)];
    if isolation::has_separated_services(topology) {
        let from_container = vec![InputDevice(CONTAINER_DEVICES.into())];
        let chain = drop_unmarked(NetfilterHook::Forward, vec![from_container]);
        tables.push(table(NftablesFamily::Bridge, vec![chain]));
    }
    tables
}

/// The loaded tables. The kernel deletes each one when its socket is closed.
#[derive(Default)]
pub(super) struct FirewallGuard(Vec<(NftablesTable, NetlinkSocket)>);

impl FirewallGuard {
    /// `topology` is that of the loaded rules, or `None` on a node without applications.
    pub fn update(&mut self, topology: Option<&NetworkTopology>) {
        let wanted = topology.map(tables).unwrap_or_default();
        self.0.truncate(wanted.len());
        for (index, table) in wanted.into_iter().enumerate() {
            match self.load(index, table) {
                Ok(()) => {}
                // The forwarding check has the rules loaded again, which repeats this update.
                Err(e) if e.kind() == io::ErrorKind::NotFound => return,
                Err(e) => {
                    return log::warn!("cannot protect the applications against a flush of nftables: {e}");
                }
            }
        }
    }

    fn load(&mut self, index: usize, table: NftablesTable) -> io::Result<()> {
        match self.0.get_mut(index) {
            Some((loaded, _)) if *loaded == table => {}
            Some((loaded, socket)) => {
                socket.replace_table_at(&table, true, Some(PRIORITY))?;
                *loaded = table;
            }
            None => {
                let mut socket = NetlinkSocket::netfilter()?;
                socket.counted_packets(TABLE_NAME, MARKING_COUNTER)?;
                socket.replace_table_at(&table, true, Some(PRIORITY))?;
                self.0.push((table, socket));
            }
        }
        Ok(())
    }
}
