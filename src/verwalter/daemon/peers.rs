//! The other machines as cantal knows them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde_derive::Deserialize;
use serde_json::Value;

use crate::cluster::subnet::is_public;
use crate::cluster::MachineId;
use crate::verwalter::election::timing::REMEMBERED;

/// Two starts of an agent are further apart, ms. The time of one moves when the clock is set.
const STARTS: u64 = 100;

/// A machine that cantal has heard within this time lives, ms.
const HEARD: u64 = 30_000;

/// Another machine. Times are ms since the epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Where its verwalter listens; `None`: cantal has no address of it.
    pub address: Option<SocketAddr>,
    /// Where its agent listens.
    pub agent: Option<SocketAddr>,
    /// For browsers.
    pub name: String,
    /// Its key in schedules.
    pub hostname: String,
    /// Since when cantal knows it.
    pub known_since: u64,
    /// When cantal last heard it directly.
    pub last_report_direct: Option<u64>,
}

/// An answer of cantal.
#[derive(Debug)]
pub struct List {
    peers: BTreeMap<MachineId, Peer>,
    /// When the agent was started; 0: it is of a version that does not say so.
    agent_started: u64,
    has_key: Option<bool>,
    /// Addresses that the agent was told of, and where no other has answered.
    unanswered: Vec<String>,
}

/// All other machines. An agent that was started anew knows no other machine at first, and never hears of those
/// that were silent before. The machines that the former one knew are there still: a cluster does not become
/// smaller by that.
#[derive(Debug, Default)]
pub struct Peers {
    all: BTreeMap<MachineId, Peer>,
    /// What they call themselves in schedules. Cantal only knows the names that their systems have.
    hostnames: BTreeMap<MachineId, String>,
    agent_started: u64,
    /// Whether the agent has the key of a cluster; `None`: it is of a version that does not say so.
    pub agent_has_key: Option<bool>,
    unanswered: Vec<String>,
    /// Those that the agent has not listed yet.
    unlisted: BTreeSet<MachineId>,
    /// When they are forgotten, by the steady clock.
    until: u64,
}

impl Peers {
    /// Each by its identity.
    pub fn all(&self) -> &BTreeMap<MachineId, Peer> {
        &self.all
    }

    /// A machine says what its name in schedules is; an older release says nothing.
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

    /// How many addresses of others this machine was told of, if it has never heard one. What it starts may run there already.
    pub fn unanswered(&self) -> usize {
        match self.all.is_empty() {
            true => self.unanswered.len(),
            false => 0,
        }
    }

    /// Why this machine may be alone by mistake. One that has known others does not lead.
    pub fn alone(&self, leads: impl FnOnce() -> bool) -> Option<String> {
        (self.unanswered() > 0).then(|| {
            let addresses = self.unanswered.join(", ");
            match leads() {
                true => format!(
                    "this node is scheduling alone, because the cantal agents at {addresses} (from --join) \
                    are unreachable; if there are no other nodes, start the cantal agent without --join"
                ),
                false => format!(
                    "no cantal agent is reachable at {addresses}; add a new address with \"cantal add-host \
                    IP:PORT\", or remove an old one with \"cantal remove-host IP:PORT\""
                ),
            }
        })
    }

    /// Takes an answer over.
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

/// What is wrong when two machines that live have one name in schedules, as copies of a disk do: each does the part of both.
/// `own`: name and address of this machine.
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

/// Reads the answer to `GET /all_peers.json`. An entry that makes no sense is left out; the others count.
/// `me` is none of them; `port`: that of verwalter, on all machines.
///
/// Errors: it is no such list at all.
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
        // One that is silent was replaced, likely.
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
        // One that was removed is gone; the clock is set a little meanwhile.
        lists(5009, "12", "12");
        // Another agent: it finds one, a new one, and no other.
        lists(90_000, "", "12");
        lists(90_000, "1", "12");
        lists(90_000, "14", "124");
        // What it has listed may be removed, too.
        lists(90_000, "4", "24");
        now += REMEMBERED;
        let empty = list("{\"peers\": [], \"startup_time\": 90000}");
        peers.renew(empty, now);
        assert!(peers.all().is_empty());
    }
}
