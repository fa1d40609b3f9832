//! Plans which release manifests, image indexes and image blocks this node requests from which peer. This
//! state machine performs no I/O.
//!
//! Each node sends its peers an announcement that lists its releases and images. The announcement is sent
//! once after each change, so an idle cluster causes no traffic. A node that learns of a new release fetches
//! the manifest, then the image index (the list of files and blocks), then the blocks. It fetches blocks from
//! any peer that has some, and each node uses a different order. Soon every node has blocks to offer, without
//! central coordination.
//!
//! A node requests blocks from another zone only if its own zone lacks them. Each node of the zone requests a
//! different subset (shard) of the blocks, so each block crosses the link between the zones once.
//!
//! A corrupt block is discarded, and its sender is not used for ten minutes. A node with a full disk removes the
//! partial download and retries every ten seconds. If both sides of a partition accept different images under one
//! version name, the image that was signed first wins.

mod peer;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use cluster::SeededRng;
use sys::time::MonotonicTime;
use verwalter_model::distribution::manifest::application_of;
use verwalter_model::distribution::messages::NodeReleaseAnnouncement;

use self::peer::ImageDistributionPeer;

/// Number of concurrent block requests to peers in the same zone.
const SAME_ZONE_SHARDS: usize = 3;
/// Number of consecutive image blocks that are assigned to the same `ImageBlockShard`, which is the subset of
/// blocks that one request fetches.
pub const BLOCKS_PER_STRIPE: usize = 32;
/// Maximum number of concurrent requests for release manifests.
const MAX_MANIFEST_REQUESTS: usize = 8;
/// Time without download progress after which a node stops waiting for its own zone and asks other zones for
/// all missing blocks.
const ZONE_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// An image distribution request to a peer. The first field of each variant is the name of the peer.
///
/// The caller must report the outcome of each request once with
/// `ImageTransferStateMachine::complete_request`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageTransferPeerRequest {
    /// Sends the peer this node's announcement (its list of releases and images), and fetches the peer's
    /// announcement. The number is the revision of this node's announcement.
    Announce(String, u64),
    /// Fetches the manifest of the named release.
    Manifest(String, String),
    /// Fetches the index (the list of files and blocks) of the named image.
    Index(String, String),
    /// Fetches blocks of the named image.
    Blocks(String, String, ImageBlockShard),
}

impl ImageTransferPeerRequest {
    /// Returns the name of the peer that receives the request.
    pub fn peer_name(&self) -> &str {
        match self {
            ImageTransferPeerRequest::Announce(peer, _)
            | ImageTransferPeerRequest::Manifest(peer, _)
            | ImageTransferPeerRequest::Index(peer, _)
            | ImageTransferPeerRequest::Blocks(peer, ..) => peer,
        }
    }
}

/// A subset of an image's blocks. Concurrent requests use different shards to avoid fetching a block twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageBlockShard {
    index: usize,
    count: usize,
    /// Whether the blocks are requested from another zone.
    pub is_cross_zone: bool,
}

impl ImageBlockShard {
    /// Returns the `missing` blocks that belong to this shard.
    ///
    /// If the shard contains none of them and the request goes to a peer in the same zone, returns all
    /// missing blocks instead.
    pub fn select_blocks(self, missing: Vec<usize>) -> Vec<usize> {
        let is_in_shard = |number: &usize| number / BLOCKS_PER_STRIPE % self.count == self.index;
        let selected: Vec<usize> = missing.iter().copied().filter(is_in_shard).collect();
        if selected.is_empty() && !self.is_cross_zone {
            missing
        } else {
            selected
        }
    }
}

/// The outcome of an `ImageTransferPeerRequest` to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImagePeerRequestResult {
    /// The peer sent the requested data.
    Success,
    /// The peer currently has none of the requested data.
    NotAvailable,
    /// The peer is at its upload limit.
    Busy,
    /// The peer did not send a usable response.
    Unreachable,
    /// The response failed verification.
    Corrupt,
}

/// Reports which manifests, indexes and blocks the local image store still needs.
pub trait MissingImagePartsLookup {
    /// Returns whether this node should fetch the release manifest `name` that a peer has announced.
    /// `precedence_key` is the manifest's tie-breaker: if two different manifests have the same name, the one
    /// with the smaller key wins.
    fn needs_manifest(&self, name: &str, precedence_key: &str) -> bool;
    /// Returns the names of the images whose index (the list of files and blocks) this node has not
    /// downloaded yet.
    fn images_missing_index(&self) -> Vec<String>;
    /// Returns the names of the images that lack blocks, most urgent first.
    fn images_missing_blocks(&self) -> Vec<String>;
}

/// Progress of one image download.
#[derive(Debug)]
struct ImageDownloadProgress {
    /// Time at which the download started or last received blocks. When a download stalls, the node requests
    /// all missing blocks from other zones. Blocks from that fallback do not update this time.
    last_progress_at: MonotonicTime,
    /// The peers in this node's availability zone that have responded that they have none of the missing
    /// blocks.
    ///
    /// The field is `None` once blocks have arrived from another zone. All peers in this node's zone are then
    /// assumed to lack the missing blocks.
    exhausted_peers: Option<BTreeSet<String>>,
}

/// The state machine that decides which requests this node sends to its peers.
#[derive(Debug)]
pub struct ImageTransferStateMachine {
    peers: BTreeMap<String, ImageDistributionPeer>,
    /// The list of releases and images that this node currently announces to its peers. The field `revision`
    /// counts the changes of this list.
    announcement: NodeReleaseAnnouncement,
    revision: u64,
    downloads: BTreeMap<String, ImageDownloadProgress>,
    in_flight: Vec<ImageTransferPeerRequest>,
    /// Time before which no blocks are requested.
    paused_until: MonotonicTime,
    random: SeededRng,
    now: MonotonicTime,
}

impl ImageTransferStateMachine {
    /// Creates the state machine without any peers. `seed` initializes its random number generator.
    pub fn new(seed: u64) -> ImageTransferStateMachine {
        ImageTransferStateMachine {
            peers: BTreeMap::new(),
            announcement: NodeReleaseAnnouncement::default(),
            revision: 0,
            downloads: BTreeMap::new(),
            in_flight: Vec::new(),
            paused_until: MonotonicTime::ZERO,
            random: SeededRng::new(seed),
            now: MonotonicTime::ZERO,
        }
    }

    /// Replaces the set of peers. Peers that were unreachable are retried immediately, because the cluster
    /// membership has changed.
    pub fn set_peers(&mut self, nodes: &BTreeMap<String, SocketAddr>) {
        self.peers
            .retain(|name, peer| nodes.get(name) == Some(&peer.address));
        for (name, address) in nodes {
            let peer = self
                .peers
                .entry(name.clone())
                .or_insert(ImageDistributionPeer::new(*address));
            peer.may_have_new_releases = true;
            if peer.unreachable_count > 0 {
                (peer.acked_revision, peer.next_announce_at, peer.next_request_at) =
                    (0, MonotonicTime::ZERO, MonotonicTime::ZERO);
            }
        }
    }

    /// Checks whether `node` is still reachable, by scheduling an announcement message to it.
    pub fn probe(&mut self, node: &str) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.acked_revision = 0;
        }
    }

    /// Returns the address of the distribution process on `node`.
    pub fn address(&self, node: &str) -> Option<SocketAddr> {
        self.peers.get(node).map(|peer| peer.address)
    }

    /// Sets this node's announcement, which lists its releases and images. If the announcement has changed,
    /// it will be sent to all peers.
    pub fn set_announcement(&mut self, announcement: NodeReleaseAnnouncement) {
        if announcement != self.announcement {
            self.announcement = announcement;
            self.revision += 1;
        }
    }

    pub fn local_announcement(&self) -> &NodeReleaseAnnouncement {
        &self.announcement
    }

    /// Stores a peer's announcement of its releases and images, and resets the retry backoff for that peer.
    pub fn receive_announcement(&mut self, announcement: NodeReleaseAnnouncement) {
        if let Some(peer) = self.peers.get_mut(&announcement.node) {
            if peer.unreachable_count > 0 {
                peer.next_announce_at = MonotonicTime::ZERO;
            }
            peer.may_have_new_releases |= peer.announcement.versions != announcement.versions;
            (
                peer.next_request_at,
                peer.unreachable_count,
                peer.not_available_count,
            ) = (MonotonicTime::ZERO, 0, 0);
            peer.announcement = announcement;
        }
    }

    /// Returns the latest announcement (list of releases and images) of each reachable node, including this
    /// node.
    pub fn announcements(&self) -> impl Iterator<Item = &NodeReleaseAnnouncement> + Clone {
        let reachable = self.peers.values().filter(|peer| peer.unreachable_count == 0);
        let reachable = reachable
            .map(|peer| &peer.announcement)
            .chain([&self.announcement]);
        reachable.filter(|announcement| !announcement.node.is_empty())
    }

    /// Returns the unreachable peers, each with the last list of releases and images that it announced.
    pub fn unreachable_peers(&self) -> impl Iterator<Item = (&String, &NodeReleaseAnnouncement)> {
        let unreachable = self.peers.iter().filter(|(_, peer)| peer.unreachable_count > 0);
        unreachable.map(|(name, peer)| (name, &peer.announcement))
    }

    /// Returns the peers whose first response is still pending.
    pub fn pending_peers(&self) -> impl Iterator<Item = &String> {
        let peers = self.peers.iter();
        peers
            .filter(|(_, peer)| {
                peer.unreachable_count == 0 && peer.acked_revision == 0 && peer.announcement.node.is_empty()
            })
            .map(|(name, _)| name)
    }

    /// Returns one message for each peer that is temporarily banned.
    pub fn ban_messages(&self) -> impl Iterator<Item = String> + '_ {
        let peers = self.peers.iter();
        peers.filter_map(|(name, peer)| Some(format!("{name} {}", peer.ban?.1)))
    }

    /// Returns whether release manifests are being fetched from peers. Those manifests may be newer than the
    /// locally stored ones.
    pub fn is_fetching_manifests(&self) -> bool {
        self.in_flight
            .iter()
            .any(|request| matches!(request, ImageTransferPeerRequest::Manifest(..)))
    }

    /// Suspends block requests until the time `until`.
    pub fn pause_downloads(&mut self, until: MonotonicTime) {
        self.paused_until = until;
    }

    /// Returns the requests to send now and marks them as in flight.
    pub fn next_requests(
        &mut self,
        local_store: &dyn MissingImagePartsLookup,
        now: MonotonicTime,
    ) -> Vec<ImageTransferPeerRequest> {
        self.now = now;
        for peer in self.peers.values_mut() {
            peer.ban.take_if(|(until, _)| *until <= now);
        }
        let (indexes, images) = (
            local_store.images_missing_index(),
            local_store.images_missing_blocks(),
        );
        self.downloads
            .retain(|image, _| indexes.contains(image) || images.contains(image));
        for image in indexes.iter().chain(&images) {
            let exhausted_peers = Some(BTreeSet::new());
            self.downloads
                .entry(image.clone())
                .or_insert(ImageDownloadProgress {
                    last_progress_at: now,
                    exhausted_peers,
                });
        }
        let before = self.in_flight.len();
        self.plan_announcements();
        self.plan_manifest_requests(local_store);
        indexes
            .into_iter()
            .for_each(|image| self.plan_index_request(image));
        if self.paused_until <= now {
            self.plan_block_requests(&images);
        }
        self.in_flight.iter().skip(before).cloned().collect()
    }

    /// Returns the time at which `next_requests` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        let peer_deadlines = |peer: &ImageDistributionPeer| {
            [
                peer.next_announce_at,
                peer.next_request_at,
                peer.ban.map_or(MonotonicTime::ZERO, |(until, _)| until),
            ]
        };
        let stall_deadlines = self
            .downloads
            .values()
            .map(|download| download.last_progress_at + ZONE_STALL_TIMEOUT);
        let times = self
            .peers
            .values()
            .flat_map(peer_deadlines)
            .chain(stall_deadlines)
            .chain([self.paused_until]);
        times.filter(|at| *at > self.now).min()
    }

    fn plan_announcements(&mut self) {
        for (name, peer) in &self.peers {
            let is_announcement_to_peer = |request: &ImageTransferPeerRequest| matches!(request, ImageTransferPeerRequest::Announce(recipient, _) if recipient == name);
            if peer.acked_revision != self.revision
                && peer.next_announce_at <= self.now
                && !self.in_flight.iter().any(is_announcement_to_peer)
            {
                self.in_flight
                    .push(ImageTransferPeerRequest::Announce(name.clone(), self.revision));
            }
        }
    }

    fn plan_manifest_requests(&mut self, local_store: &dyn MissingImagePartsLookup) {
        for (node, peer) in &mut self.peers {
            if !peer.may_have_new_releases || !peer.can_request(self.now) {
                continue;
            }
            peer.may_have_new_releases = false;
            for (name, _) in peer
                .announcement
                .versions
                .iter()
                .filter(|(name, precedence_key)| local_store.needs_manifest(name, precedence_key))
            {
                // Remember to check this peer's list of releases again later. The request for the release
                // manifest may fail, or may return a different manifest with the same name.
                peer.may_have_new_releases = true;
                let requested = self.in_flight.iter().filter_map(|request| match request {
                    ImageTransferPeerRequest::Manifest(_, name) => Some(name),
                    _ => None,
                });
                if requested.clone().count() >= MAX_MANIFEST_REQUESTS {
                    return;
                }
                if requested.clone().all(|requested_name| requested_name != name) {
                    self.in_flight
                        .push(ImageTransferPeerRequest::Manifest(node.clone(), name.clone()));
                }
            }
        }
    }

    fn plan_index_request(&mut self, image: String) {
        if self.in_flight.iter().any(
            |request| matches!(request, ImageTransferPeerRequest::Index(_, requested) if *requested == image),
        ) {
            return;
        }
        let from = self.choose_source(&image, false).or_else(|| {
            self.cross_zone_shard(&image).filter(|shard| shard.index == 0)?;
            self.choose_source(&image, true)
        });
        self.in_flight
            .extend(from.map(|from| ImageTransferPeerRequest::Index(from, image)));
    }

    /// Plans block requests for one image after another, so that the first image becomes usable early.
    fn plan_block_requests(&mut self, images: &[String]) {
        let zone_shards = (0..SAME_ZONE_SHARDS).map(|index| {
            Some(ImageBlockShard {
                index,
                count: SAME_ZONE_SHARDS,
                is_cross_zone: false,
            })
        });
        for zone_shard in zone_shards.chain([None]) {
            let is_in_flight = |request: &ImageTransferPeerRequest| matches!(request, ImageTransferPeerRequest::Blocks(.., shard) if zone_shard.map_or(shard.is_cross_zone, |near| near == *shard));
            if self.in_flight.iter().any(is_in_flight) {
                continue;
            }
            let request = images.iter().find_map(|image| {
                let shard = zone_shard.or_else(|| self.cross_zone_shard(image))?;
                Some(ImageTransferPeerRequest::Blocks(
                    self.choose_source(image, shard.is_cross_zone)?,
                    image.clone(),
                    shard,
                ))
            });
            self.in_flight.extend(request);
        }
    }

    /// Returns the subset of the blocks of `image` that this node should fetch from other zones. The nodes of
    /// a zone divide the blocks among themselves and then share them.
    ///
    /// Returns `None` while a peer in the same zone may have the missing blocks.
    fn cross_zone_shard(&mut self, image: &str) -> Option<ImageBlockShard> {
        let download = self.downloads.get_mut(image)?;
        let is_cross_zone = true;
        if self.now >= download.last_progress_at + ZONE_STALL_TIMEOUT {
            return Some(ImageBlockShard {
                index: 0,
                count: 1,
                is_cross_zone,
            });
        }
        let zone_peers = self
            .peers
            .values()
            .filter(|peer| peer.is_healthy())
            .map(|peer| &peer.announcement);
        let zone_peers = zone_peers.filter(|announcement| announcement.zone == self.announcement.zone);
        let is_exhausted = |announcement: &NodeReleaseAnnouncement| {
            download
                .exhausted_peers
                .as_ref()
                .is_none_or(|exhausted| exhausted.contains(&announcement.node))
        };
        let may_have = |announcement: &NodeReleaseAnnouncement| match announcement.image_fraction(image) {
            _ if announcement.active_uploads.contains(image) => true,
            0.0 => false,
            fraction => fraction >= 1.0 || !is_exhausted(announcement),
        };
        if zone_peers.clone().any(may_have) {
            return None;
        }
        let application = application_of(image)?;
        let others = zone_peers.filter(|announcement| {
            announcement.accepted_applications.contains(application)
                && !announcement.image_errors.contains_key(image)
        });
        let index = others
            .clone()
            .filter(|announcement| announcement.node < self.announcement.node)
            .count();
        Some(ImageBlockShard {
            index,
            count: others.count() + 1,
            is_cross_zone,
        })
    }

    /// Picks a peer that has blocks of `image`. Prefers the peer with the fewest requests in flight and
    /// breaks ties randomly.
    fn choose_source(&mut self, image: &str, is_cross_zone: bool) -> Option<String> {
        // If a client is uploading the image to this node, do not request blocks from other availability
        // zones. Those zones only have blocks that they received from this node.
        if is_cross_zone && self.announcement.active_uploads.contains(image) {
            return None;
        }
        let request_count = |name: &str| {
            let all = self.in_flight.iter();
            all.filter(|request| {
                !matches!(request, ImageTransferPeerRequest::Announce(..)) && request.peer_name() == name
            })
            .count()
        };
        let candidates = self.peers.iter().filter(|(_, peer)| {
            peer.can_request(self.now)
                && (peer.announcement.zone != self.announcement.zone) == is_cross_zone
                && peer.announcement.image_fraction(image) > 0.0
        });
        let candidates: Vec<(usize, &String)> =
            candidates.map(|(name, _)| (request_count(name), name)).collect();
        let min_count = candidates.iter().map(|(count, _)| *count).min()?;
        let best: Vec<&String> = candidates
            .iter()
            .filter(|(n, _)| *n == min_count)
            .map(|(_, name)| *name)
            .collect();
        let chosen = self.random.between(0, best.len() as u64) as usize;
        best.get(chosen).map(|name| name.to_string())
    }

    /// Records the outcome of a request that `next_requests` returned.
    pub fn complete_request(
        &mut self,
        request: &ImageTransferPeerRequest,
        outcome: ImagePeerRequestResult,
        now: MonotonicTime,
    ) {
        self.in_flight.retain(|pending| pending != request);
        self.record_progress(request, outcome, now);
        let is_progressing = self
            .downloads
            .values()
            .any(|download| now < download.last_progress_at + ZONE_STALL_TIMEOUT);
        let peer_count = self.peers.len();
        if let Some(peer) = self.peers.get_mut(request.peer_name()) {
            peer.record_outcome(
                request,
                outcome,
                &mut self.random,
                is_progressing,
                peer_count,
                now,
            );
        }
    }

    fn record_progress(
        &mut self,
        request: &ImageTransferPeerRequest,
        outcome: ImagePeerRequestResult,
        now: MonotonicTime,
    ) {
        let ImageTransferPeerRequest::Blocks(node, image, shard) = request else {
            return;
        };
        let Some(download) = self.downloads.get_mut(image) else {
            return;
        };
        match (outcome, shard.is_cross_zone, &mut download.exhausted_peers) {
            (ImagePeerRequestResult::NotAvailable, false, Some(exhausted)) => {
                exhausted.insert(node.clone());
            }
            (ImagePeerRequestResult::Success, true, exhausted) => *exhausted = None,
            _ => {}
        }
        // When a download stalls, this node falls back to requesting all missing blocks from other
        // availability zones. Blocks from that fallback do not count as download progress, because they do
        // not show that the peers in this zone have recovered.
        if outcome == ImagePeerRequestResult::Success
            && !(shard.is_cross_zone && now >= download.last_progress_at + ZONE_STALL_TIMEOUT)
        {
            download.last_progress_at = now;
        }
    }
}

#[cfg(test)]
mod tests;
