//! Tracks the other nodes of the cluster, based on the peer list of the local cantal agent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde_derive::Deserialize;
use serde_json::Value;

use crate::cluster::subnet::is_public;
use crate::cluster::MachineId;
use crate::verwalter::election::timing::REMEMBERED;

/// A larger change of the agent's start time means that the agent has restarted. The reported time also
/// shifts slightly when the system clock is adjusted.
const STARTS: u64 = 100;

/// A peer counts as up if cantal has received a report from it within this time.
const HEARD: u64 = 30_000;

/// Another node of the cluster. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The address of the peer's verwalter daemon, or `None` if cantal has no address for the peer.
    pub address: Option<SocketAddr>,
    /// The address of the peer's cantal agent.
    pub agent: Option<SocketAddr>,
    /// The name under which browsers reach the peer.
    pub name: String,
    /// The key that identifies the peer in schedules.
    pub hostname: String,
    /// The time at which cantal discovered the peer.
    pub known_since: u64,
    /// The time of the last report that cantal received directly from the peer.
    pub last_report_direct: Option<u64>,
}

/// A parsed peer list from the local cantal agent.
#[derive(Debug)]
pub struct List {
    peers: BTreeMap<MachineId, Peer>,
    /// The agent's start time, or 0 if the agent is too old to report it.
    agent_started: u64,
    has_key: Option<bool>,
    /// Addresses that the agent was asked to join and that have not responded.
    unanswered: Vec<String>,
}

/// The other nodes of the cluster.
///
/// A restarted cantal agent knows no peers at first, and it never rediscovers peers that were already
/// unreachable. The peers from before the restart are therefore retained, so that a restart does not shrink
/// the cluster.
#[derive(Debug, Default)]
pub struct Peers {
    all: BTreeMap<MachineId, Peer>,
    /// The names that peers have announced for use in schedules. Cantal only knows their system hostnames.
    hostnames: BTreeMap<MachineId, String>,
    agent_started: u64,
    /// Whether the agent has a cluster key, or `None` if the agent is too old to report that.
    pub agent_has_key: Option<bool>,
    unanswered: Vec<String>,
    /// Peers from before the agent's restart that the new agent has not listed yet.
    unlisted: BTreeSet<MachineId>,
    /// Monotonic time at which the `unlisted` peers are dropped.
    until: u64,
}

impl Peers {
    /// Returns all peers by machine ID.
    pub fn all(&self) -> &BTreeMap<MachineId, Peer> {
        &self.all
    }

    /// Records the name that peer `id` uses in schedules. Older releases send an empty name, which is
    /// ignored.
    pub fn call(&mut self, id: MachineId, hostname: &str) {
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

    /// Returns the number of join addresses that have not responded, or 0 if any peer is known. Instances
    /// that this node would start may already be running on those nodes.
    pub fn unanswered(&self) -> usize {
        if self.all.is_empty() {
            self.unanswered.len()
        } else {
            0
        }
    }

    /// Returns a message if this node has join addresses but has reached no peer. A node that has had peers
    /// before does not become the leader in this situation.
    pub fn alone(&self, leads: impl FnOnce() -> bool) -> Option<String> {
        if self.unanswered() == 0 {
            return None;
        }
        let addresses = self.unanswered.join(", ");
        Some(if leads() {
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

    /// Replaces the peers with a new list from the agent.
    pub fn renew(&mut self, list: List, now: u64) {
        let before = std::mem::replace(&mut self.all, list.peers);
        self.agent_has_key = list.has_key;
        self.unanswered = list.unanswered;
        if list.agent_started.abs_diff(self.agent_started) > STARTS {
            self.agent_started = list.agent_started;
            self.unlisted = before.keys().copied().collect();
            self.until = now + REMEMBERED;
        }
        if now >= self.until {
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
pub fn one_name(peers: &BTreeMap<MachineId, Peer>, own: (&str, SocketAddr), now: u64) -> Option<String> {
    let heard = |peer: &&Peer| peer.last_report_direct.is_some_and(|at| now < at + HEARD);
    let others = peers.values().filter(heard);
    let mut known = BTreeMap::from([(own.0, Some(own.1))]);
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
pub fn public_address_warning(peers: &BTreeMap<MachineId, Peer>) -> Option<String> {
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
        "unencrypted cluster traffic uses a public address: {hostname} ({ip}){others}; use a private network or a VPN, and set --network and --join to it in /etc/default/cantal"
    ))
}

#[derive(Deserialize)]
struct Reply {
    peers: Vec<Value>,
    #[serde(default)]
    startup_time: u64,
    has_cluster_key: Option<bool>,
    #[serde(default)]
    pending: Vec<Value>,
}

#[derive(Deserialize)]
struct Entry {
    id: MachineId,
    primary_addr: Option<String>,
    hostname: Option<String>,
    name: Option<String>,
    #[serde(default)]
    known_since: u64,
    last_report_direct: Option<u64>,
}

/// Parses the response to `GET /all_peers.json`, skipping invalid entries and the node `local_id`. `port` is
/// verwalter's port, which is the same on all nodes.
///
/// Fails if the response is not a peer list.
pub fn read(answer: &[u8], me: MachineId, port: u16) -> Result<List, String> {
    let reply: Reply = serde_json::from_slice(answer).map_err(|e| {
        format!("invalid peer list: {e}; check that --cantal is the address of a cantal agent")
    })?;
    let entries = reply
        .peers
        .into_iter()
        .filter_map(|v| serde_json::from_value(v).ok());
    let others = entries.filter(|entry: &Entry| entry.id != me);
    Ok(List {
        peers: others.map(|entry| peer(entry, port)).collect(),
        agent_started: reply.startup_time,
        has_key: reply.has_cluster_key,
        unanswered: reply
            .pending
            .iter()
            .filter_map(|entry| Some(entry.get("addr")?.as_str()?.to_string()))
            .collect(),
    })
}

fn peer(entry: Entry, port: u16) -> (MachineId, Peer) {
    let address = entry
        .primary_addr
        .and_then(|text| text.parse::<SocketAddr>().ok());
    let known = |name: Option<String>| name.filter(|name| !name.is_empty());
    let hostname = known(entry.hostname).unwrap_or_else(|| entry.id.to_string());
    let peer = Peer {
        address: address.map(|address| SocketAddr::new(address.ip(), port)),
        agent: address,
        name: known(entry.name).unwrap_or_else(|| hostname.clone()),
        hostname,
        known_since: entry.known_since,
        last_report_direct: entry.last_report_direct,
    };
    (entry.id, peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: [u8; 16] = [0x77; 16];

    fn list(answer: &str) -> List {
        read(answer.as_bytes(), MachineId::from_bytes(&ME).unwrap(), 8379).unwrap()
    }

    #[test]
    fn one_odd_entry_hides_no_others() {
        let answer = r#"{"peers": [
            {"id": "0f1e2d3c4b5a69788796a5b4c3d2e1f0", "hostname": "beta", "name": "beta.example.net", "addresses": [],
             "primary_addr": "10.1.0.2:22682", "known_since": 5, "last_report_direct": 7, "more": {}},
            {"id": "11111111111111111111111111111111", "hostname": null, "name": null, "primary_addr": null},
            {"id": "77777777777777777777777777777777"}, {"id": "12"}, null, {"hostname": "gamma"}], "pending": []}"#;
        let list = list(answer);
        let all: Vec<_> = list.peers.values().collect();
        assert_eq!(all.len(), 2);
        assert_eq!(all[0].address, Some(([10, 1, 0, 2], 8379).into()));
        assert_eq!((all[0].known_since, all[0].last_report_direct), (5, Some(7)));
        assert_eq!((all[1].address, all[1].hostname.len()), (None, 32));
        let me = MachineId::from_bytes(&ME).unwrap();
        assert!(read(b"{}", me, 1).unwrap_err().contains("peers"));
    }

    #[test]
    fn machines_have_the_names_that_they_give_themselves() {
        let answer = r#"{"peers": [{"id": "11111111111111111111111111111111", "hostname": "system"}]}"#;
        let id = MachineId::from_bytes(&[0x11; 16]).unwrap();
        let mut peers = Peers::default();
        peers.renew(list(answer), 0);
        for (said, is) in [
            ("", "system"),
            ("shop1", "shop1"),
            ("", "shop1"),
            ("system", "system"),
        ] {
            peers.call(id, said);
            assert_eq!(peers.all()[&id].hostname, is);
            peers.renew(list(answer), 0);
            assert_eq!(peers.all()[&id].hostname, is);
        }
    }

    #[test]
    fn a_machine_that_was_told_of_others_says_that_it_is_alone() {
        let mut peers = Peers::default();
        let mut alone = |answer: &str| {
            peers.renew(list(answer), 0);
            peers.alone(|| true)
        };
        let pending = r#""pending": [{"addr": "10.1.0.2:22682", "attempts": 5}]"#;
        let why = alone(&format!("{{\"peers\": [], {pending}}}")).unwrap();
        assert!(why.contains("at 10.1.0.2:22682 (from --join)"), "{why}");
        let known = r#"{"peers": [{"id": "11111111111111111111111111111111"}], "#;
        assert_eq!(alone(&format!("{known}{pending}}}")), None);
        assert_eq!(alone(r#"{"peers": [], "pending": []}"#), None);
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
        assert!(warning("203.0.113.2")
            .unwrap()
            .contains("public address: beta (203.0.113.2);"));
    }

    #[test]
    fn two_machines_that_live_need_two_names() {
        let answer = r#"{"peers": [
            {"id": "11111111111111111111111111111111", "hostname": "a", "primary_addr": "10.1.0.2:22682", "last_report_direct": 50000},
            {"id": "22222222222222222222222222222222", "hostname": "b", "primary_addr": "10.1.0.3:22682", "last_report_direct": 9000}]}"#;
        let peers = list(answer).peers;
        let found = |name, now| one_name(&peers, (name, ([10, 1, 0, 1], 8379).into()), now);
        let why = found("a", 51_000).unwrap();
        assert!(
            why.starts_with("two nodes are named a (10.1.0.1:8379 and 10.1.0.2:8379)"),
            "{why}"
        );
        // An unreachable peer with the same name has probably been replaced.
        for (name, now) in [("a", 90_000), ("b", 51_000), ("c", 51_000)] {
            assert_eq!(found(name, now), None);
        }
    }

    #[test]
    fn an_agent_that_was_started_anew_makes_no_cluster_smaller() {
        let mut peers = Peers::default();
        let mut now = 0;
        let mut lists = |started: u64, ids: &str, expected: &str| {
            let listed = ids
                .chars()
                .map(|c| format!("{{\"id\": \"{}\"}}", c.to_string().repeat(32)));
            let listed = listed.collect::<Vec<_>>().join(",");
            now += 1000;
            peers.renew(
                list(&format!("{{\"peers\": [{listed}], \"startup_time\": {started}}}")),
                now,
            );
            let known = peers.all().keys().map(|id| id.to_string().remove(0));
            assert_eq!(known.collect::<String>(), expected, "{started} {ids}");
        };
        lists(5000, "123", "123");
        // A removed peer disappears, even though the clock has shifted slightly.
        lists(5009, "12", "12");
        // The agent restarts. It finds one old peer and one new peer, but never the other old peer.
        lists(90_000, "", "12");
        lists(90_000, "1", "12");
        lists(90_000, "14", "124");
        // A peer that the new agent has listed can be removed again.
        lists(90_000, "4", "24");
        now += REMEMBERED;
        let empty = list("{\"peers\": [], \"startup_time\": 90000}");
        peers.renew(empty, now);
        assert!(peers.all().is_empty());
    }
}
