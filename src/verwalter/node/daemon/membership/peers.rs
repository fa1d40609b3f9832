//! Tracks the other nodes of the cluster, based on the peer list of the local cantal agent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use cluster::MachineId;
use cluster::cantal::peers::{GossipPeerJson, PeerListResponse};
use cluster::monitoring::MonitoringGaps;
use cluster::subnet::is_public;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_decisions::election::timing::MEMBERSHIP_RETENTION;

use crate::mesh::MemberList;

/// Maximum change in the cantal agent's reported start time that does not count as a restart of the agent.
/// The reported time shifts slightly when the system clock is adjusted.
const AGENT_START_TOLERANCE: Duration = Duration::from_millis(100);

/// A peer counts as up if cantal has received a report from it within this time.
const PEER_ALIVE_WINDOW: Duration = Duration::from_secs(30);

/// Another node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoveredPeer {
    /// The address of the peer's verwalter daemon, or `None` if cantal has no address for the peer.
    pub address: Option<SocketAddr>,
    /// The address of the peer's cantal agent.
    pub agent: Option<SocketAddr>,
    /// The name under which browsers reach the peer.
    pub name: String,
    /// The key that identifies the peer in schedules.
    pub hostname: String,
    /// The time at which cantal discovered the peer.
    pub known_since: UnixTime,
    /// The time of the last report that cantal received directly from the peer.
    pub last_report_direct: Option<UnixTime>,
}

/// A parsed peer list from the local cantal agent.
#[derive(Debug)]
pub struct CantalPeerList {
    peers: BTreeMap<MachineId, DiscoveredPeer>,
    /// The agent's start time.
    agent_started: UnixTime,
    monitoring_gaps: MonitoringGaps,
    /// The seed addresses that the cantal agent was configured to join and that have not responded.
    pending_joins: Vec<SocketAddr>,
}

/// The other nodes of the cluster.
///
/// A restarted cantal agent knows no peers at first, and it never rediscovers peers that were already
/// unreachable. The peers from before the restart are therefore retained, so that a restart does not shrink
/// the cluster.
#[derive(Debug, Default)]
pub struct ClusterPeerTable {
    all: BTreeMap<MachineId, DiscoveredPeer>,
    /// The name that each peer has announced for use in schedules. The peer list from the cantal agent
    /// contains only system hostnames, which may differ.
    hostnames: BTreeMap<MachineId, String>,
    agent_started: UnixTime,
    agent_gaps: MonitoringGaps,
    pending_joins: Vec<SocketAddr>,
    /// Peers that were known before the cantal agent restarted, and that the restarted agent has not listed
    /// yet.
    unlisted: BTreeSet<MachineId>,
    /// Time at which peers are dropped if the restarted cantal agent has still not listed them.
    unlisted_expire_at: MonotonicTime,
}

impl ClusterPeerTable {
    /// Returns all peers by machine ID.
    pub fn all(&self) -> &BTreeMap<MachineId, DiscoveredPeer> {
        &self.all
    }

    /// Returns the gaps that the local agent has reported. A node with peers needs no heartbeat.
    pub fn monitoring_gaps(&self) -> MonitoringGaps {
        let is_alone = self.all.is_empty() && self.pending_joins.is_empty();
        MonitoringGaps {
            lacks_heartbeat: self.agent_gaps.lacks_heartbeat && is_alone,
            ..self.agent_gaps
        }
    }

    /// Records the name that peer `id` uses in schedules. An empty name is ignored.
    pub fn set_hostname(&mut self, id: MachineId, hostname: &str) {
        let Some(peer) = self
            .all
            .get_mut(&id)
            .filter(|peer| !hostname.is_empty() && peer.hostname != hostname)
        else {
            return;
        };
        peer.hostname = hostname.into();
        self.hostnames.insert(id, hostname.into());
    }

    /// Returns the number of seed addresses that the local cantal agent was configured to join and that have
    /// not responded. Returns 0 once any peer is known.
    ///
    /// The count matters for scheduling, because the nodes at those addresses may already run the instances
    /// that this node would start.
    pub fn pending_join_count(&self) -> usize {
        if self.all.is_empty() {
            self.pending_joins.len()
        } else {
            0
        }
    }

    /// Returns an error message if this node was configured to join other nodes but has reached none of them.
    /// If this node has had peers in the past, it does not become the leader while it is isolated.
    pub fn isolation_error(&self, is_leader: impl FnOnce() -> bool) -> Option<String> {
        if self.pending_join_count() == 0 {
            return None;
        }
        let addresses = Vec::from_iter(self.pending_joins.iter().map(SocketAddr::to_string)).join(", ");
        Some(if is_leader() {
            format!(
                "this node is scheduling alone, because the cantal agents at {addresses} (from --join) \
            are unreachable; if there are no other nodes, start the cantal agent without --join"
            )
        } else {
            format!(
                "no cantal agent is reachable at {addresses}; add a new address with \"cantal add-host \
            IP:PORT\", or remove an old one with \"cantal remove-host IP:PORT\""
            )
        })
    }

    /// The survivor of an exclusion is not a new node that waits for its cluster, although `--join` names the lost nodes.
    pub fn ignore_pending_joins(&mut self) {
        self.pending_joins.clear();
    }

    /// Drops the removed nodes, and selects the mesh addresses. During a migration, cantal reports other addresses.
    pub fn apply_member_list(&mut self, list: &MemberList) {
        self.all.retain(|id, _| !list.is_removed(*id));
        // cantal keeps the address of a removed node in its options and in its saved peers.
        let is_member = |seed: &SocketAddr| list.members.iter().any(|member| seed.ip() == member.address);
        self.pending_joins
            .retain(|seed| !list.is_encrypted() || is_member(seed));
        for member in list.members.iter().filter(|_| list.is_encrypted()) {
            if let Some(peer) = self.all.get_mut(&member.machine_id) {
                for address in peer.address.iter_mut().chain(&mut peer.agent) {
                    address.set_ip(member.address.into());
                }
            }
        }
    }

    /// Replaces the peers with a new list from the local cantal agent.
    pub fn update(&mut self, list: CantalPeerList, now: MonotonicTime) {
        let before = std::mem::replace(&mut self.all, list.peers);
        self.agent_gaps = list.monitoring_gaps;
        self.pending_joins = list.pending_joins;
        let started = list.agent_started;
        if started > self.agent_started + AGENT_START_TOLERANCE
            || started < self.agent_started - AGENT_START_TOLERANCE
        {
            self.agent_started = started;
            self.unlisted = before.keys().copied().collect();
            self.unlisted_expire_at = now + MEMBERSHIP_RETENTION;
        }
        if now >= self.unlisted_expire_at {
            self.unlisted.clear();
        }
        self.unlisted.retain(|id| !self.all.contains_key(id));
        let unlisted = before.into_iter().filter(|(id, _)| self.unlisted.contains(id));
        self.all.extend(unlisted);
        self.hostnames.retain(|id, _| self.all.contains_key(id));
        for (id, hostname) in &self.hostnames {
            if let Some(peer) = self.all.get_mut(id) {
                peer.hostname.clone_from(hostname);
            }
        }
    }
}

/// Returns an error message if two live nodes use the same name in schedules, as happens with cloned disks.
/// Both nodes would run the same instances. `local_node` is the name and address of this node.
pub fn duplicate_hostname_error(
    peers: &BTreeMap<MachineId, DiscoveredPeer>,
    local_node: (&str, SocketAddr),
    now: UnixTime,
) -> Option<String> {
    let is_alive = |peer: &&DiscoveredPeer| {
        peer.last_report_direct
            .is_some_and(|at| now < at + PEER_ALIVE_WINDOW)
    };
    let others = peers.values().filter(is_alive);
    let mut known = BTreeMap::from([(local_node.0, Some(local_node.1))]);
    for peer in others {
        if let Some(first) = known.insert(&peer.hostname, peer.address) {
            let show =
                |address: Option<SocketAddr>| address.map_or("?".into(), |address| address.to_string());
            return Some(format!(
                "two nodes are named {} ({} and {}), so both run the same instances; rename one with --hostname",
                peer.hostname,
                show(first),
                show(peer.address)
            ));
        }
    }
    None
}

/// Returns a warning if this node communicates with a peer at a public address.
pub fn public_address_warning(peers: &BTreeMap<MachineId, DiscoveredPeer>) -> Option<String> {
    let mut public = peers.values().filter_map(|peer| {
        let ip = peer.address?.ip();
        is_public(ip).then_some((&peer.hostname, ip))
    });
    let (hostname, ip) = public.next()?;
    let others = match public.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "unencrypted cluster traffic uses a public address: {hostname} ({ip}){others}; run `verwalter setup --transport encrypted`, or use a private network or a VPN, and set --network and --join to it in /etc/default/cantal"
    ))
}

/// Parses the response to `GET /v2/peers`, skipping invalid entries and the node `local_id`. `port` is
/// verwalter's port, which is the same on all nodes.
///
/// Fails if the response is not a peer list.
pub fn parse_peer_list(response: &[u8], local_id: MachineId, port: u16) -> Result<CantalPeerList, String> {
    let reply: PeerListResponse = serde_json::from_slice(response).map_err(|e| {
        format!("invalid peer list: {e}; check that --cantal is the address of a cantal agent")
    })?;
    let others = reply.valid_peers().filter(|entry| entry.id != local_id);
    Ok(CantalPeerList {
        peers: others.map(|entry| peer_from_entry(entry, port)).collect(),
        agent_started: reply.startup_time,
        monitoring_gaps: reply.monitoring_gaps,
        pending_joins: reply.pending.iter().map(|entry| entry.addr).collect(),
    })
}

fn peer_from_entry(entry: GossipPeerJson<'_>, port: u16) -> (MachineId, DiscoveredPeer) {
    let address = entry.primary_addr;
    let non_empty = |name: &str| (!name.is_empty()).then(|| name.to_string());
    let hostname = non_empty(entry.hostname).unwrap_or_else(|| entry.id.to_string());
    let peer = DiscoveredPeer {
        address: address.map(|address| SocketAddr::new(address.ip(), port)),
        agent: address,
        name: non_empty(entry.name).unwrap_or_else(|| hostname.clone()),
        hostname,
        known_since: entry.known_since,
        last_report_direct: entry.last_report_direct,
    };
    (entry.id, peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL_ID: [u8; 16] = [0x77; 16];

    fn list(response: &str) -> CantalPeerList {
        parse_peer_list(
            response.as_bytes(),
            MachineId::from_bytes(&LOCAL_ID).unwrap(),
            8379,
        )
        .unwrap()
    }

    #[test]
    fn invalid_entries_are_skipped() {
        let response = r#"{"peers": [
            {"id": "0f1e2d3c4b5a69788796a5b4c3d2e1f0", "hostname": "beta", "name": "beta.example.net", "addresses": [],
             "primary_addr": "10.1.0.2:22682", "known_since": 5, "last_report_direct": 7, "more": {}},
            {"id": "11111111111111111111111111111111", "primary_addr": null},
            {"id": "77777777777777777777777777777777"}, {"id": "12"}, null, {"hostname": "gamma"}], "pending": []}"#;
        let list = list(response);
        let all: Vec<_> = list.peers.values().collect();
        assert_eq!(all.len(), 2);
        assert_eq!(all[0].address, Some(([10, 1, 0, 2], 8379).into()));
        assert_eq!(
            (all[0].known_since, all[0].last_report_direct),
            (UnixTime::from_millis(5), Some(UnixTime::from_millis(7)))
        );
        assert_eq!((all[1].address, all[1].hostname.len()), (None, 32));
        let me = MachineId::from_bytes(&LOCAL_ID).unwrap();
        assert!(parse_peer_list(b"{}", me, 1).unwrap_err().contains("peers"));
    }

    #[test]
    fn announced_hostname_overrides_system_hostname() {
        let response = r#"{"peers": [{"id": "11111111111111111111111111111111", "hostname": "system"}]}"#;
        let id = MachineId::from_bytes(&[0x11; 16]).unwrap();
        let mut peers = ClusterPeerTable::default();
        peers.update(list(response), MonotonicTime::ZERO);
        for (announced, expected) in [
            ("", "system"),
            ("shop1", "shop1"),
            ("", "shop1"),
            ("system", "system"),
        ] {
            peers.set_hostname(id, announced);
            assert_eq!(peers.all()[&id].hostname, expected);
            peers.update(list(response), MonotonicTime::ZERO);
            assert_eq!(peers.all()[&id].hostname, expected);
        }
    }

    #[test]
    fn reports_isolation_when_no_join_address_responds() {
        let mut peers = ClusterPeerTable::default();
        let mut isolation_error = |response: &str| {
            peers.update(list(response), MonotonicTime::ZERO);
            peers.isolation_error(|| true)
        };
        let pending = r#""pending": [{"addr": "10.1.0.2:22682", "attempts": 5}]"#;
        let message = isolation_error(&format!("{{\"peers\": [], {pending}}}")).unwrap();
        assert!(message.contains("at 10.1.0.2:22682 (from --join)"), "{message}");
        let known = r#"{"peers": [{"id": "11111111111111111111111111111111"}], "#;
        assert_eq!(isolation_error(&format!("{known}{pending}}}")), None);
        assert_eq!(isolation_error(r#"{"peers": [], "pending": []}"#), None);
    }

    #[test]
    fn only_public_peer_addresses_cause_a_warning() {
        let warning = |address: &str| {
            let peer = format!(
                r#"{{"id": "{:032x}", "hostname": "beta", "primary_addr": "{address}:22682"}}"#,
                1
            );
            public_address_warning(&list(&format!(r#"{{"peers": [{peer}]}}"#)).peers)
        };
        assert_eq!(warning("10.1.0.2"), None);
        assert!(
            warning("203.0.113.2")
                .unwrap()
                .contains("public address: beta (203.0.113.2);")
        );
    }

    #[test]
    fn reports_duplicate_hostnames_of_live_nodes() {
        let response = r#"{"peers": [
            {"id": "11111111111111111111111111111111", "hostname": "a", "primary_addr": "10.1.0.2:22682", "last_report_direct": 50000},
            {"id": "22222222222222222222222222222222", "hostname": "b", "primary_addr": "10.1.0.3:22682", "last_report_direct": 9000}]}"#;
        let peers = list(response).peers;
        let duplicate_error = |name, now| {
            duplicate_hostname_error(
                &peers,
                (name, ([10, 1, 0, 1], 8379).into()),
                UnixTime::from_millis(now),
            )
        };
        let message = duplicate_error("a", 51_000).unwrap();
        assert!(
            message.starts_with("two nodes are named a (10.1.0.1:8379 and 10.1.0.2:8379)"),
            "{message}"
        );
        // Two peers with the same name are not an error if one is unreachable. That peer has probably been
        // replaced.
        for (name, now) in [("a", 90_000), ("b", 51_000), ("c", 51_000)] {
            assert_eq!(duplicate_error(name, now), None);
        }
    }

    #[test]
    fn agent_restart_does_not_shrink_the_cluster() {
        let mut peers = ClusterPeerTable::default();
        let mut now = MonotonicTime::ZERO;
        let mut check_update = |started: u64, ids: &str, expected: &str| {
            let listed = ids
                .chars()
                .map(|c| format!("{{\"id\": \"{}\"}}", c.to_string().repeat(32)));
            let listed = listed.collect::<Vec<_>>().join(",");
            now += Duration::from_secs(1);
            peers.update(
                list(&format!("{{\"peers\": [{listed}], \"startup_time\": {started}}}")),
                now,
            );
            let known = peers.all().keys().map(|id| id.to_string().remove(0));
            assert_eq!(known.collect::<String>(), expected, "{started} {ids}");
        };
        check_update(5000, "123", "123");
        // The start time that the cantal agent reports changes slightly, which does not count as a restart of
        // the agent. A peer that the agent no longer lists is therefore removed.
        check_update(5009, "12", "12");
        // The cantal agent restarts. It rediscovers one of the two old peers and finds a new peer, but it
        // never finds the second old peer.
        check_update(90_000, "", "12");
        check_update(90_000, "1", "12");
        check_update(90_000, "14", "124");
        // The restarted cantal agent stops listing a peer that it had already rediscovered. That peer is
        // removed as usual.
        check_update(90_000, "4", "24");
        now += MEMBERSHIP_RETENTION;
        let empty = list("{\"peers\": [], \"startup_time\": 90000}");
        peers.update(empty, now);
        assert!(peers.all().is_empty());
    }
}
