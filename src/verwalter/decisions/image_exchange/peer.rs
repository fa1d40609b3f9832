//! The state that image distribution keeps for each peer: the peer's latest list of releases and images, its
//! retry backoff and any temporary ban.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::SeededRng;
use sys::time::MonotonicTime;
use verwalter_model::distribution::messages::NodeReleaseAnnouncement;

use super::{ImagePeerRequestResult, ImageTransferPeerRequest};
use crate::election::timing::random_duration;

/// The interval between two announcements to the same peer grows with the number of peers, because every node
/// sends every change to all of them.
const ANNOUNCE_INTERVAL_PER_PEER: Duration = Duration::from_millis(10);
const MAX_ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);
/// Initial and maximum exponential backoff after a peer had none of the requested data. A new announcement
/// from the peer resets it.
const NOT_AVAILABLE_BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(30));
/// Range of the random delay before a busy peer is retried.
const BUSY_DELAY_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(200));
/// Initial and maximum exponential backoff for an unreachable peer.
const UNREACHABLE_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// Duration of the ban on a peer that sent corrupt data.
const CORRUPT_DATA_BAN: Duration = Duration::from_secs(600);
/// Number of failed block requests after which a peer that announces the blocks is banned.
const MAX_WITHHELD_REQUESTS: u32 = 3;
/// Duration of the ban on a peer that announces blocks but does not send them.
const WITHHELD_BLOCKS_BAN: Duration = Duration::from_secs(60);

/// The state that image distribution keeps for one other node.
#[derive(Debug, Clone)]
pub struct ImageDistributionPeer {
    pub address: SocketAddr,
    pub announcement: NodeReleaseAnnouncement,
    /// Whether the peer may have announced a release that this node lacks.
    pub may_have_new_releases: bool,
    /// The last revision of this node's announcement (its list of releases and images) that the peer has
    /// received.
    pub acked_revision: u64,
    /// Earliest time for the next announcement to the peer.
    pub next_announce_at: MonotonicTime,
    /// Earliest time for the next data request to the peer.
    pub next_request_at: MonotonicTime,
    /// End time and reason of a ban. No data is requested from a banned peer, regardless of its
    /// announcements.
    pub ban: Option<(MonotonicTime, &'static str)>,
    /// Number of consecutive requests without a response.
    pub unreachable_count: u32,
    /// Number of consecutive responses without the requested data.
    pub not_available_count: u32,
    /// Number of consecutive block requests that failed although the peer was otherwise reachable.
    withheld_count: u32,
}

impl ImageDistributionPeer {
    pub fn new(address: SocketAddr) -> ImageDistributionPeer {
        ImageDistributionPeer {
            address,
            announcement: NodeReleaseAnnouncement::default(),
            may_have_new_releases: false,
            acked_revision: 0,
            next_announce_at: MonotonicTime::ZERO,
            next_request_at: MonotonicTime::ZERO,
            ban: None,
            unreachable_count: 0,
            not_available_count: 0,
            withheld_count: 0,
        }
    }

    pub fn can_request(&self, now: MonotonicTime) -> bool {
        self.next_request_at <= now && self.ban.is_none()
    }

    /// Returns whether the peer is reachable and not banned.
    pub fn is_healthy(&self) -> bool {
        self.unreachable_count == 0 && self.ban.is_none()
    }

    /// Updates this peer's retry backoff and temporary ban after a request has finished.
    ///
    /// `is_progressing` is true if this node is currently receiving image blocks from other peers. This peer
    /// is then probably receiving blocks too, and will soon have some to offer.
    pub fn record_outcome(
        &mut self,
        request: &ImageTransferPeerRequest,
        outcome: ImagePeerRequestResult,
        random: &mut SeededRng,
        is_progressing: bool,
        peer_count: usize,
        now: MonotonicTime,
    ) {
        let backoff = |(first, max): (Duration, Duration), attempts: u32| {
            now + (first * 2u32.pow(attempts.min(16))).min(max)
        };
        if outcome == ImagePeerRequestResult::Unreachable {
            self.withheld_count += u32::from(
                self.unreachable_count == 0 && matches!(request, ImageTransferPeerRequest::Blocks(..)),
            );
            if self.withheld_count >= MAX_WITHHELD_REQUESTS {
                let reason = "announces image blocks but does not send them; ignoring that node for a minute";
                (self.ban, self.withheld_count) = (Some((now + WITHHELD_BLOCKS_BAN, reason)), 0);
            }
            let retry_at = backoff(UNREACHABLE_BACKOFF, self.unreachable_count);
            // The peer is unreachable. At the retry time, send it this node's announcement (list of releases
            // and images) again. Only a response to an announcement shows that the peer is reachable again.
            (self.acked_revision, self.next_announce_at, self.next_request_at) = (0, retry_at, retry_at);
            self.unreachable_count += 1;
            return;
        }
        self.unreachable_count = 0;
        match (request, outcome) {
            (ImageTransferPeerRequest::Announce(_, count), _) => {
                let interval = (ANNOUNCE_INTERVAL_PER_PEER * peer_count as u32).min(MAX_ANNOUNCE_INTERVAL);
                (self.acked_revision, self.next_announce_at) = (*count, now + interval)
            }
            (_, ImagePeerRequestResult::NotAvailable) => {
                self.next_request_at = backoff(NOT_AVAILABLE_BACKOFF, self.not_available_count);
                self.not_available_count += u32::from(!is_progressing || self.not_available_count < 3);
            }
            (_, ImagePeerRequestResult::Busy) => {
                self.next_request_at = now + random_duration(random, BUSY_DELAY_RANGE)
            }
            (_, ImagePeerRequestResult::Corrupt) => {
                let reason =
                    "sent corrupt data and is ignored for 10 minutes; check the disk and memory of that node";
                self.ban = Some((now + CORRUPT_DATA_BAN, reason));
            }
            _ => (self.not_available_count, self.withheld_count) = (0, 0),
        }
    }
}
