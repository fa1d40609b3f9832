//! A thread that runs the election while the event loop waits for the disk, and sleeps otherwise. The two never
//! run the election at the same time.

use std::net::UdpSocket;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{io, thread};

use nix::sys::signal::SigSet;
use sys::time::MonotonicTime;
use verwalter_decisions::election::ElectionEvent;

use super::election_io::{ElectionIo, ReceivedPacket};

const BACKGROUND_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which a blocked node stops sending heartbeats, so that a node with a hung disk is replaced.
const MAX_BLOCKED_TIME: Duration = Duration::from_secs(20);

type HeartbeatTask = Box<dyn FnOnce(&UdpSocket) + Send>;

#[derive(Clone)]
pub struct HeartbeatThread(Sender<HeartbeatTask>);

impl HeartbeatThread {
    pub fn start(socket: &UdpSocket) -> io::Result<HeartbeatThread> {
        let socket = socket.try_clone()?;
        let (sender, tasks) = mpsc::channel::<HeartbeatTask>();
        thread::Builder::new().name("heartbeat".into()).spawn(move || {
            // Signals belong to the event loop. Blocking a valid set cannot fail.
            let _ = SigSet::all().thread_block();
            for task in tasks {
                task(&socket);
            }
        })?;
        Ok(HeartbeatThread(sender))
    }

    /// Runs `work` while the thread continues with a copy of `io`, which then replaces the original. Also
    /// returns the packets that have arrived meanwhile.
    pub fn run_during<T>(&self, io: ElectionIo<'_>, work: impl FnOnce() -> T) -> (T, Vec<ReceivedPacket>) {
        let mut state = (
            io.election.clone(),
            io.last_vote.clone(),
            io.gate.clone(),
            io.source_addresses.clone(),
        );
        let (codec, peers) = (io.codec.clone(), io.peers.clone());
        let (hostname, facts) = (io.hostname.to_string(), io.facts.cloned());
        let (schedule, saved_schedule) = (io.schedule.cloned(), io.saved_schedule.cloned());
        let (id, report, computed_in) = (io.id, io.report, io.computed_in);
        let (working, finished) = mpsc::channel::<()>();
        let (reply, replies) = mpsc::channel();
        // If the thread has exited, the task is dropped and `replies` reports that.
        let _ = self.0.send(Box::new(move |socket: &UdpSocket| {
            let (election, last_vote, gate, source_addresses) = &mut state;
            let copy = ElectionIo {
                election,
                last_vote,
                gate,
                socket,
                codec: &codec,
                peers: &peers,
                source_addresses,
                id,
                hostname: &hostname,
                facts: facts.as_ref(),
                report,
                schedule: schedule.as_ref(),
                computed_in,
                saved_schedule: saved_schedule.as_ref(),
            };
            let packets = run_until(copy, &finished);
            let _ = reply.send((state, packets));
        }));
        let result = work();
        drop(working);
        let Ok((state, packets)) = replies.recv() else {
            return (result, Vec::new());
        };
        (*io.election, *io.last_vote, *io.gate, *io.source_addresses) = state;
        (result, packets)
    }
}

fn run_until(mut io: ElectionIo<'_>, finished: &Receiver<()>) -> Vec<ReceivedPacket> {
    let (mut packets, deadline) = (Vec::new(), MonotonicTime::now() + MAX_BLOCKED_TIME);
    while finished.recv_timeout(BACKGROUND_POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let now = MonotonicTime::now();
        if now >= deadline {
            log::error!(
                "a disk operation has blocked verwalter for {MAX_BLOCKED_TIME:?}, so this node will count as down; check its disk"
            );
            break;
        }
        packets.extend(io.receive(now));
        io.step(ElectionEvent::Timer, now);
    }
    packets
}
