//! Numbers the nodes of the private network, which all applications share.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::Value;
use verwalter_model::application::variables::NetworkMember;

use crate::json::items;
use crate::placement::ClusterState;
use crate::releases::input::NetworkMembership;

const MAX_NODE_NUMBER: u8 = 254;

pub type Memberships = BTreeMap<String, NetworkMembership>;

/// Updates `members` from the reports. A node whose address is in one of the previous `networks` that has services is
/// excluded, so that those services keep their network.
pub fn update(members: &mut Memberships, cluster: &ClusterState, networks: &Value) {
    for (host, node) in cluster.up_nodes() {
        if let Some(member) = members
            .get_mut(host)
            .filter(|member| member.id.as_ref() != Some(&node.id))
        {
            *member = NetworkMembership {
                number: member.number,
                ..NetworkMembership::default()
            };
        }
        let Some(tunnel) = &node.applications.wireguard else {
            continue;
        };
        let known = members.get(host).map(|member| member.number);
        let Some(number) = known.or_else(|| allocate_number(members, cluster)) else {
            continue;
        };
        let address = tunnel.address.or(node.addr.map(|addr| addr.ip()));
        let address = address.or_else(|| members.get(host)?.address);
        let in_use = items(networks).filter(|network| !network["services"].is_null());
        let conflict = in_use
            .filter_map(|network| network["network"].as_str())
            .find(|subnet| contains(subnet, address));
        let mut member = NetworkMembership {
            number,
            conflict: conflict.map(String::from),
            ..NetworkMembership::default()
        };
        if conflict.is_none() {
            member.id = Some(node.id.clone());
            member.key = Some(tunnel.key.clone());
            member.address = address;
            member.has_timers = node.applications.has_timers;
        }
        members.insert(host.clone(), member);
    }
}

/// Returns the lowest unused number. If there is none, takes the number of a node that has left the cluster.
fn allocate_number(members: &mut Memberships, cluster: &ClusterState) -> Option<u8> {
    let unused = (1..=MAX_NODE_NUMBER).find(|number| members.values().all(|member| member.number != *number));
    unused.or_else(|| {
        let former = members
            .iter()
            .filter(|(host, _)| !cluster.nodes.contains_key(*host));
        let number = former.map(|(_, member)| member.number).min()?;
        members.retain(|_, member| member.number != number);
        Some(number)
    })
}

/// Returns whether the /16 network `subnet` contains `address`.
pub fn contains(subnet: &str, address: Option<IpAddr>) -> bool {
    let Some(IpAddr::V4(address)) = address else {
        return false;
    };
    let [first, second, ..] = address.octets();
    subnet.starts_with(&format!("{first}.{second}."))
}

/// Returns the variable `members` of the network role.
pub fn role_variable(members: &Memberships, cluster: &ClusterState) -> BTreeMap<String, NetworkMember> {
    let connected = members.iter().filter_map(|(host, member)| {
        let variables = NetworkMember {
            number: member.number,
            address: member.address,
            wireguard_key: Some(member.key.clone()?),
            is_unreachable: !cluster.nodes.get(host)?.is_up,
        };
        Some((host.clone(), variables))
    });
    connected.collect()
}
