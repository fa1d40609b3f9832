//! Per-peer state of the image exchange: the latest announcement, retry backoff and bans.

use std::net::SocketAddr;

use super::{Ask, Came};
use crate::carrier::told::News;
use crate::cluster::Random;

/// Minimum interval between two announcements to the same peer.
const TELL: u64 = 200;
/// Initial and maximum exponential backoff after a peer had none of the requested data. A new announcement
/// from the peer resets it.
const NOTHING: (u64, u64) = (50, 30_000);
/// Range of the random delay before a busy peer is retried.
const BUSY: (u64, u64) = (50, 200);
/// Initial and maximum exponential backoff for an unreachable peer.
const SILENT: (u64, u64) = (1000, 60_000);
/// Duration of the ban on a peer that sent corrupt data.
const WRONG: u64 = 600_000;
/// Ban on a peer that announces blocks but does not send them: the number of failed requests that triggers
/// it, and its duration in milliseconds.
const MUTE: (u32, u64) = (3, 60_000);

/// The state that the image exchange keeps for another node.
#[derive(Debug, Clone)]
pub struct Peer {
    pub address: SocketAddr,
    pub news: News,
    /// Whether the peer's announcement may list a release that this node lacks.
    pub may_have_versions: bool,
    /// Revision of the last local announcement that the peer has received.
    pub told: u64,
    /// Earliest time for the next announcement to the peer.
    pub tell_at: u64,
    /// Earliest time for the next data request to the peer.
    pub ask_at: u64,
    /// End time and reason of a ban. No data is requested from a banned peer, regardless of its
    /// announcements.
    pub distrust: Option<(u64, &'static str)>,
    /// Number of consecutive requests without a response.
    pub silences: u32,
    /// Number of consecutive responses without the requested data.
    pub nothings: u32,
    /// Number of consecutive block requests that failed although the peer was otherwise reachable.
    mutes: u32,
}

impl Peer {
    pub fn new(address: SocketAddr) -> Peer {
        Peer {
            address,
            news: News::default(),
            may_have_versions: false,
            told: 0,
            tell_at: 0,
            ask_at: 0,
            distrust: None,
            silences: 0,
            nothings: 0,
            mutes: 0,
        }
    }

    pub fn is_able(&self, now: u64) -> bool {
        self.ask_at <= now && self.distrust.is_none()
    }

    /// Returns whether the peer is reachable and not banned.
    pub fn is_sound(&self) -> bool {
        self.silences == 0 && self.distrust.is_none()
    }

    /// Updates the backoff and the ban after a request to this peer.
    ///
    /// `is_progressing` means that other peers are delivering blocks, so this peer will probably have new
    /// ones soon.
    pub fn answered(&mut self, ask: &Ask, came: Came, random: &mut Random, is_moving: bool, now: u64) {
        let doubled = |(first, most): (u64, u64), times: u32| now + (first << times.min(16)).min(most);
        if came == Came::Silence {
            self.mutes += u32::from(self.silences == 0 && matches!(ask, Ask::Blocks(..)));
            if self.mutes >= MUTE.0 {
                let why = "announces image blocks but does not send them; ignoring that node for a minute";
                (self.distrust, self.mutes) = (Some((now + MUTE.1, why)), 0);
            }
            let again = doubled(SILENT, self.silences);
            // Only an announcement can detect that the peer is reachable again.
            (self.told, self.tell_at, self.ask_at) = (0, again, again);
            self.silences += 1;
            return;
        }
        self.silences = 0;
        match (ask, came) {
            (Ask::News(_, count), _) => (self.told, self.tell_at) = (*count, now + TELL),
            (_, Came::Nothing) => {
                self.ask_at = doubled(NOTHING, self.nothings);
                self.nothings += u32::from(!is_moving || self.nothings < 3);
            }
            (_, Came::Busy) => self.ask_at = now + random.between(BUSY.0, BUSY.1),
            (_, Came::Wrong) => {
                let why =
                    "sent corrupt data and is ignored for 10 minutes; check the disk and memory of that node";
                self.distrust = Some((now + WRONG, why));
            }
            _ => (self.nothings, self.mutes) = (0, 0),
        }
    }
}
