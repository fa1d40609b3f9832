//! Generates the nftables rules that refuse connections within an application.
//!
//! The rules apply to every packet, so they also end the connections that were open before. Caddy, the checks and
//! `port-forward` connect from the nodes' own addresses, which no rule mentions.

use std::collections::BTreeSet;

use verwalter_model::application::network_settings::ApplicationSubnet;

use super::topology::NetworkTopology;

const BRIDGE_TABLE: &str = "bridge verwalter";
/// Ignores the node's number in an address.
const ANY_NODE_MASK: &str = "255.255.0.255";

fn on_any_node(field: &str, subnet: ApplicationSubnet, last_bytes: &BTreeSet<u8>) -> String {
    let addresses = Vec::from_iter(last_bytes.iter().map(|byte| subnet.address(0, *byte).to_string()));
    format!("ip {field} & {ANY_NODE_MASK} == {{ {} }}", addresses.join(", "))
}

/// Returns the conditions for packets between containers that share no network.
fn separated(topology: &NetworkTopology) -> Vec<String> {
    let mut conditions = Vec::new();
    for (_, subnet, network) in topology.networks() {
        for rule in network
            .isolation
            .iter()
            .filter(|rule| !rule.unreachable.is_empty())
        {
            let source = on_any_node("saddr", subnet, &rule.sources);
            conditions.push(format!(
                "{source} {}",
                on_any_node("daddr", subnet, &rule.unreachable)
            ));
        }
    }
    conditions
}

/// Returns the condition for the connections that internal containers open, with the subnet of their application.
fn from_internal(topology: &NetworkTopology) -> impl Iterator<Item = (String, ApplicationSubnet)> + '_ {
    topology.networks().filter_map(|(_, subnet, network)| {
        let internal = network.isolation.iter().filter(|rule| rule.is_internal);
        let sources = BTreeSet::from_iter(internal.flat_map(|rule| &rule.sources).copied());
        let condition = format!("{} ct direction original", on_any_node("saddr", subnet, &sources));
        (!sources.is_empty()).then_some((condition, subnet))
    })
}

fn refuse(conditions: impl IntoIterator<Item = String>) -> Vec<String> {
    conditions
        .into_iter()
        .map(|condition| format!("{condition} goto refuse"))
        .collect()
}

/// Returns the first rules of the chain `forward`.
pub(super) fn forward_rules(topology: &NetworkTopology) -> Vec<String> {
    // The original destination shows whether a container has used a published port.
    let outbound = from_internal(topology)
        .map(|(condition, subnet)| format!("{condition} ct original ip daddr != {subnet}"));
    refuse(separated(topology).into_iter().chain(outbound))
}

/// Returns the first rules of the chain `input`.
pub(super) fn input_rules(topology: &NetworkTopology) -> Vec<String> {
    refuse(from_internal(topology).map(|(condition, _)| condition))
}

/// Returns an `nft` script that replaces the table for packets within one bridge, which bypass the chain `forward`
/// unless br_netfilter is loaded. Only a node that has or had separated services needs the kernel's bridge filter.
pub(super) fn bridge_table(topology: &NetworkTopology, previous: &NetworkTopology) -> String {
    let mut conditions = separated(topology);
    let deletion = format!("add table {BRIDGE_TABLE}\ndelete table {BRIDGE_TABLE}\n");
    if conditions.is_empty() {
        return if separated(previous).is_empty() {
            String::new()
        } else {
            deletion
        };
    }
    // Every container has a link-local IPv6 address. Other sandboxes of lithos may need neighbor discovery.
    conditions.push("iifname \"li_*\" ip6 saddr fe80::/10 meta l4proto != ipv6-icmp".into());
    let rules = conditions
        .iter()
        .map(|condition| format!("add rule {BRIDGE_TABLE} forward {condition} drop\n"));
    // The priority lets br_netfilter run first, because the chain `forward` can send a reset.
    format!(
        "{deletion}add table {BRIDGE_TABLE}\nadd chain {BRIDGE_TABLE} forward {{ type filter hook forward priority 1; }}\n{}",
        String::from_iter(rules)
    )
}
