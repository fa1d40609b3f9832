//! Counts the work of an idle election, with three nodes that exchange real UDP packets over loopback.
//!
//! The CPU time depends mostly on the host's cost of a wake-up. `benches/failover` measures it.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use cluster::{ClusterKeyring, ClusterSecretKey, MachineId, SeededRng};
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::schedule::ScheduleIdentityStamp;

use super::super::{
    ElectionAction, ElectionEvent, ElectionMessage, ElectionPacket, ElectionPacketCodec,
    ElectionPacketFilter, ElectionSettings, ElectionStatus, LeaderElectionStateMachine, MAX_PACKET_BYTES,
    PersistedElectionVote,
};
use super::cluster::id;

#[derive(Debug, Default)]
struct IdleCost {
    wakeups: usize,
    sent_packets: usize,
    sent_bytes: usize,
    disk_writes: usize,
}

struct LoopbackElectionNode {
    id: MachineId,
    socket: UdpSocket,
    others: BTreeMap<MachineId, SocketAddr>,
    codec: ElectionPacketCodec,
}

impl LoopbackElectionNode {
    fn send(&self, message: ElectionMessage, to: &[MachineId], cost: &mut IdleCost) {
        let stamp = ScheduleIdentityStamp {
            position: None,
            timestamp: UnixTime::from_millis(1),
            hash: "0f".repeat(20),
            origin: self.id,
        };
        let bytes = self.codec.encode(&ElectionPacket {
            id: self.id,
            message,
            schedule: Some(stamp),
            is_unsaved: false,
            applied: true,
            errors: 0,
            services_revision: 0,
            hostname: String::new(),
            facts: Default::default(),
        });
        for address in to.iter().filter_map(|id| self.others.get(id)) {
            cost.sent_bytes += self.socket.send_to(&bytes, address).unwrap();
            cost.sent_packets += 1;
        }
    }

    /// Runs the election for `duration`. Returns the final status and the cost of the final `measured` period.
    fn run(&self, duration: Duration, measured: Duration) -> (ElectionStatus, IdleCost) {
        let clock = MonotonicTime::now;
        let end = clock() + duration;
        let settings = ElectionSettings {
            id: self.id,
            allow_minority: false,
            force_leader: false,
        };
        let seed = u64::from(self.id.as_bytes()[7]);
        let mut election = LeaderElectionStateMachine::new(
            settings,
            PersistedElectionVote::default(),
            SeededRng::new(seed),
            clock(),
        );
        let mut filter = ElectionPacketFilter::new(self.codec.clone());
        let ids: Vec<_> = self.others.keys().copied().collect();
        let mut buffer = [0; MAX_PACKET_BYTES + 1];
        let (mut actions, mut cost) = (Vec::new(), IdleCost::default());
        election.step(ElectionEvent::Peers(&ids), clock(), &mut actions);
        while clock() < end {
            if clock() < end - measured {
                cost = IdleCost::default();
            }
            cost.wakeups += 1;
            let wait = election
                .deadline()
                .duration_since(clock())
                .max(Duration::from_millis(1));
            self.socket.set_read_timeout(Some(wait)).unwrap();
            if let Ok((size, from)) = self.socket.recv_from(&mut buffer) {
                let packet = filter.accept(&buffer[..size], from.ip(), clock()).unwrap();
                election.step(
                    ElectionEvent::Message(packet.id, packet.message),
                    clock(),
                    &mut actions,
                );
            }
            election.step(ElectionEvent::Timer, clock(), &mut actions);
            for action in actions.drain(..) {
                match action {
                    ElectionAction::Persist(_) => cost.disk_writes += 1,
                    ElectionAction::Send(to, message) => self.send(message, &[to], &mut cost),
                    ElectionAction::Broadcast(message) => self.send(message, &ids, &mut cost),
                }
            }
        }
        (election.status(), cost)
    }
}

/// This test is ignored by default. Run it with `cargo test --lib idle_nodes -- --ignored --nocapture`.
#[test]
#[ignore = "takes 20 s"]
fn idle_nodes_wake_up_only_for_heartbeats() {
    let sockets: Vec<_> = (0..3).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
    let addresses: Vec<_> = sockets.iter().map(|s| s.local_addr().unwrap()).collect();
    let nodes = sockets
        .into_iter()
        .enumerate()
        .map(|(n, socket)| LoopbackElectionNode {
            id: id(n),
            socket,
            others: (0..3)
                .filter(|m| *m != n)
                .map(|m| (id(m), addresses[m]))
                .collect(),
            codec: ElectionPacketCodec {
                cluster: "idle".to_string(),
                keys: ClusterKeyring::from_keys(vec![ClusterSecretKey::new(b"0123456789abcdef")]),
            },
        });
    let threads: Vec<_> = nodes
        .map(|node| std::thread::spawn(move || node.run(Duration::from_secs(20), Duration::from_secs(15))))
        .collect();
    let results: Vec<_> = threads.into_iter().map(|t| t.join().unwrap()).collect();
    let leaders = results.iter().filter(|(status, _)| status.is_leader).count();
    assert_eq!(leaders, 1);
    assert!(results.iter().all(|(status, _)| status.is_stable));
    // Fifteen seconds contain 37.5 heartbeats, and one more can overlap each end of the period.
    let heartbeats = 39;
    for (status, cost) in results {
        println!("{cost:?}");
        // The leader wakes up for its timer and for two replies. A follower wakes up only to reply.
        let (wakeups, packets) = if status.is_leader { (3, 2) } else { (1, 1) };
        assert!(cost.wakeups <= wakeups * heartbeats, "{cost:?}");
        assert!(
            (1..=packets * heartbeats).contains(&cost.sent_packets),
            "{cost:?}"
        );
        assert!(cost.sent_bytes <= 200 * cost.sent_packets, "{cost:?}");
        assert_eq!(cost.disk_writes, 0);
    }
}
