//! Measures the CPU cost of an idle election, with three nodes that exchange real UDP packets over loopback.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use super::super::{
    ElectionAction, ElectionEvent, ElectionMessage, ElectionPacket, ElectionPacketCodec,
    ElectionPacketFilter, ElectionSettings, ElectionStatus, LeaderElectionStateMachine,
    PersistedElectionVote, MAX_PACKET_BYTES,
};
use super::cluster::id;
use crate::cluster::{ClusterKeyring, ClusterSecretKey, MachineId, SeededRng};
use crate::sys::time::{MonotonicTime, UnixTime};
use crate::verwalter::schedule::ScheduleIdentityStamp;

/// Returns the CPU time of the current thread in nanoseconds. See proc_pid_schedstat(5).
fn thread_cpu_time_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    text.split(' ').next().unwrap().parse().unwrap()
}

struct LoopbackElectionNode {
    id: MachineId,
    socket: UdpSocket,
    others: BTreeMap<MachineId, SocketAddr>,
    codec: ElectionPacketCodec,
}

impl LoopbackElectionNode {
    fn send(&self, message: ElectionMessage, to: &[MachineId]) {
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
            self.socket.send_to(&bytes, address).unwrap();
        }
    }

    /// Runs the election for `duration`. Returns the final status and the CPU usage during the final `measured`
    /// period, in nanoseconds per second.
    fn run(&self, duration: Duration, measured: Duration) -> (ElectionStatus, u64) {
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
        let (mut actions, mut before) = (Vec::new(), None);
        election.step(ElectionEvent::Peers(&ids), clock(), &mut actions);
        while clock() < end {
            if before.is_none() && clock() >= end - measured {
                before = Some(thread_cpu_time_ns());
            }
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
                    ElectionAction::Persist(_) => {}
                    ElectionAction::Send(to, message) => self.send(message, &[to]),
                    ElectionAction::Broadcast(message) => self.send(message, &ids),
                }
            }
        }
        (
            election.status(),
            (thread_cpu_time_ns() - before.unwrap()) / measured.as_secs(),
        )
    }
}

/// This test is ignored by default. Run it with `cargo test --release idle -- --ignored --nocapture`.
#[test]
#[ignore = "takes 20 s"]
fn three_idle_nodes_use_less_than_half_a_millisecond_of_cpu_per_second() {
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
    let each: Vec<_> = results.iter().map(|(_, ns)| ns / 1000).collect();
    println!("µs of processor time a second, by machine: {each:?}");
    assert!(each.iter().sum::<u64>() < 500, "{each:?}");
}
