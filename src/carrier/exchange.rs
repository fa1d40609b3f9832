//! Plans which releases, image indexes and blocks to request from which peer. This state machine performs no
//! I/O.
//!
//! A node sends an announcement to every peer once after each change, so an idle cluster causes no traffic. A
//! node that learns of a new release fetches the manifest, then the image index, then the blocks. It fetches
//! blocks from any peer that has some, and each node uses a different order. Soon every node has blocks to
//! offer, without central coordination.
//!
//! Nodes ask another zone only for blocks that their own zone lacks. Each node of the zone requests a
//! different shard, so each block crosses the link between the zones once.

mod peer;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use self::peer::Peer;
use super::record::application_of;
use super::told::News;
use crate::cluster::Random;

/// Number of concurrent block requests to peers in the same zone.
const SHARES: usize = 3;
/// Number of consecutive blocks that are assigned to the same `BlockShard`.
pub const STRIPE: usize = 32;
/// Maximum number of concurrent requests for release manifests.
const RECORDS: usize = 8;
/// Time without download progress after which a node stops waiting for its own zone and asks other zones for
/// all missing blocks.
const PATIENCE: u64 = 10_000;

/// A request to a peer, whose name is the first field of each variant.
///
/// The caller must report the outcome of each request once with `ImageExchange::complete_request`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ask {
    /// Sends this node's announcement, which has the given revision, and fetches the peer's announcement.
    News(String, u64),
    /// Fetches the manifest of the named release.
    Version(String, String),
    /// Fetches the index of the named image.
    Index(String, String),
    /// Fetches blocks of the named image.
    Blocks(String, String, Share),
}

impl Ask {
    /// Returns the name of the peer that receives the request.
    pub fn machine(&self) -> &str {
        match self {
            Ask::News(of, _) | Ask::Version(of, _) | Ask::Index(of, _) | Ask::Blocks(of, ..) => of,
        }
    }
}

/// A subset of an image's blocks. Concurrent requests use different shards to avoid fetching a block twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    place: usize,
    of: usize,
    /// Whether the blocks are requested from another zone.
    pub is_far: bool,
}

impl Share {
    /// Returns the `missing` blocks that belong to this shard.
    ///
    /// If there are none, a same-zone shard falls back to all missing blocks.
    pub fn among(self, missing: Vec<usize>) -> Vec<usize> {
        let is_ours = |number: &usize| number / STRIPE % self.of == self.place;
        let ours: Vec<usize> = missing.iter().copied().filter(is_ours).collect();
        match ours.is_empty() && !self.is_far {
            true => missing,
            false => ours,
        }
    }
}

/// The outcome of a `DistributionRequest`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Came {
    /// The peer sent the requested data.
    Good,
    /// The peer currently has none of the requested data.
    Nothing,
    /// The peer is at its upload limit.
    Busy,
    /// The peer did not send a usable response.
    Silence,
    /// The response failed verification.
    Wrong,
}

/// Reports which manifests, indexes and blocks the local image store still needs.
pub trait Here {
    /// Returns whether the release manifest with this name and precedence key should be fetched.
    fn wants_version(&self, name: &str, mark: &str) -> bool;
    /// Returns the names of the images whose index is missing.
    fn wants_index(&self) -> Vec<String>;
    /// Returns the names of the images that lack blocks, most urgent first.
    fn wants_blocks(&self) -> Vec<String>;
}

/// Progress of one image download.
#[derive(Debug)]
struct Fetch {
    /// Time at which the download started or last received blocks. Blocks from the cross-zone fallback after
    /// a stall do not count.
    moved: u64,
    /// Same-zone peers that reported having none of the missing blocks.
    ///
    /// `None` once blocks have arrived from another zone: all same-zone peers then count as exhausted.
    drained: Option<BTreeSet<String>>,
}

/// The state machine that decides which requests this node sends to its peers.
#[derive(Debug)]
pub struct Exchange {
    peers: BTreeMap<String, Peer>,
    /// This node's current announcement. `revision` counts its changes.
    ours: News,
    count: u64,
    fetches: BTreeMap<String, Fetch>,
    asked: Vec<Ask>,
    /// Time before which no blocks are requested.
    paused: u64,
    random: Random,
    now: u64,
}

impl Exchange {
    /// Creates an exchange without peers.
    pub fn new(seed: u64) -> Exchange {
        Exchange {
            peers: BTreeMap::new(),
            ours: News::default(),
            count: 0,
            fetches: BTreeMap::new(),
            asked: Vec::new(),
            paused: 0,
            random: Random::new(seed),
            now: 0,
        }
    }

    /// Replaces the set of peers. The cluster has changed, so unreachable peers are retried immediately.
    pub fn meet(&mut self, machines: &BTreeMap<String, SocketAddr>) {
        self.peers
            .retain(|name, peer| machines.get(name) == Some(&peer.address));
        for (name, address) in machines {
            let peer = self.peers.entry(name.clone()).or_insert(Peer::new(*address));
            peer.may_have_versions = true;
            if peer.silences > 0 {
                (peer.told, peer.tell_at, peer.ask_at) = (0, 0, 0);
            }
        }
    }

    /// Schedules an announcement to `node` to check whether it is still reachable.
    pub fn probe(&mut self, machine: &str) {
        if let Some(peer) = self.peers.get_mut(machine) {
            peer.told = 0;
        }
    }

    /// Returns the address of the distribution process on `node`.
    pub fn address(&self, machine: &str) -> Option<SocketAddr> {
        self.peers.get(machine).map(|peer| peer.address)
    }

    /// Sets this node's announcement. If it has changed, it will be sent to all peers.
    pub fn set_ours(&mut self, news: News) {
        if news != self.ours {
            self.ours = news;
            self.count += 1;
        }
    }

    pub fn ours(&self) -> &News {
        &self.ours
    }

    /// Stores an announcement from a peer and resets the backoff for that peer.
    pub fn heard(&mut self, news: News) {
        if let Some(peer) = self.peers.get_mut(&news.machine) {
            if peer.silences > 0 {
                peer.tell_at = 0;
            }
            peer.may_have_versions |= peer.news.versions != news.versions;
            (peer.ask_at, peer.silences, peer.nothings) = (0, 0, 0);
            peer.news = news;
        }
    }

    /// Returns the latest announcements of all reachable nodes, including this one.
    pub fn all(&self) -> impl Iterator<Item = &News> + Clone {
        let told = self.peers.values().filter(|peer| peer.silences == 0);
        let told = told.map(|peer| &peer.news).chain([&self.ours]);
        told.filter(|news| !news.machine.is_empty())
    }

    /// Returns the unreachable peers with their last announcements.
    pub fn silent(&self) -> impl Iterator<Item = (&String, &News)> {
        let silent = self.peers.iter().filter(|(_, peer)| peer.silences > 0);
        silent.map(|(name, peer)| (name, &peer.news))
    }

    /// Returns the peers whose first response is still pending.
    pub fn unheard(&self) -> impl Iterator<Item = &String> {
        let peers = self.peers.iter();
        peers
            .filter(|(_, peer)| peer.silences == 0 && peer.told == 0 && peer.news.machine.is_empty())
            .map(|(name, _)| name)
    }

    /// Returns one message for each peer that is temporarily banned.
    pub fn distrusted(&self) -> impl Iterator<Item = String> + '_ {
        let peers = self.peers.iter();
        peers.filter_map(|(name, peer)| Some(format!("{name} {}", peer.distrust?.1)))
    }

    /// Returns whether manifests are being fetched. They may be newer than the locally stored ones.
    pub fn awaits_versions(&self) -> bool {
        self.asked.iter().any(|ask| matches!(ask, Ask::Version(..)))
    }

    /// Suspends block requests until the time `until`.
    pub fn pause(&mut self, until: u64) {
        self.paused = until;
    }

    /// Returns the requests to send now and marks them as in flight.
    pub fn next(&mut self, here: &dyn Here, now: u64) -> Vec<Ask> {
        self.now = now;
        for peer in self.peers.values_mut() {
            peer.distrust.take_if(|(until, _)| *until <= now);
        }
        let (indexes, images) = (here.wants_index(), here.wants_blocks());
        self.fetches
            .retain(|image, _| indexes.contains(image) || images.contains(image));
        for image in indexes.iter().chain(&images) {
            let drained = Some(BTreeSet::new());
            self.fetches
                .entry(image.clone())
                .or_insert(Fetch { moved: now, drained });
        }
        let before = self.asked.len();
        self.tell();
        self.versions(here);
        indexes.into_iter().for_each(|image| self.index(image));
        if self.paused <= now {
            self.blocks(&images);
        }
        self.asked.iter().skip(before).cloned().collect()
    }

    /// Returns the time at which `next_requests` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<u64> {
        let of_peer = |peer: &Peer| {
            [
                peer.tell_at,
                peer.ask_at,
                peer.distrust.map_or(0, |(until, _)| until),
            ]
        };
        let fetches = self.fetches.values().map(|fetch| fetch.moved + PATIENCE);
        let times = self
            .peers
            .values()
            .flat_map(of_peer)
            .chain(fetches)
            .chain([self.paused]);
        times.filter(|at| *at > self.now).min()
    }

    fn tell(&mut self) {
        for (name, peer) in &self.peers {
            let is_asked = |ask: &Ask| matches!(ask, Ask::News(of, _) if of == name);
            if peer.told != self.count && peer.tell_at <= self.now && !self.asked.iter().any(is_asked) {
                self.asked.push(Ask::News(name.clone(), self.count));
            }
        }
    }

    fn versions(&mut self, here: &dyn Here) {
        for (machine, peer) in &mut self.peers {
            if !peer.may_have_versions || !peer.is_able(self.now) {
                continue;
            }
            peer.may_have_versions = false;
            for (name, _) in peer
                .news
                .versions
                .iter()
                .filter(|(name, mark)| here.wants_version(name, mark))
            {
                // Check this peer again later: the request may fail or return a different manifest with the
                // same name.
                peer.may_have_versions = true;
                let asked = self.asked.iter().filter_map(|ask| match ask {
                    Ask::Version(_, name) => Some(name),
                    _ => None,
                });
                if asked.clone().count() >= RECORDS {
                    return;
                }
                if asked.clone().all(|asked| asked != name) {
                    self.asked.push(Ask::Version(machine.clone(), name.clone()));
                }
            }
        }
    }

    fn index(&mut self, image: String) {
        if self
            .asked
            .iter()
            .any(|ask| matches!(ask, Ask::Index(_, of) if *of == image))
        {
            return;
        }
        let from = self.source(&image, false).or_else(|| {
            self.far_share(&image).filter(|share| share.place == 0)?;
            self.source(&image, true)
        });
        self.asked.extend(from.map(|from| Ask::Index(from, image)));
    }

    /// Plans block requests for one image after another, so that the first image becomes usable early.
    fn blocks(&mut self, images: &[String]) {
        let near = (0..SHARES).map(|place| {
            Some(Share {
                place,
                of: SHARES,
                is_far: false,
            })
        });
        for near in near.chain([None]) {
            let is_taken = |ask: &Ask| matches!(ask, Ask::Blocks(.., share) if near.map_or(share.is_far, |near| near == *share));
            if self.asked.iter().any(is_taken) {
                continue;
            }
            let ask = images.iter().find_map(|image| {
                let share = near.or_else(|| self.far_share(image))?;
                Some(Ask::Blocks(
                    self.source(image, share.is_far)?,
                    image.clone(),
                    share,
                ))
            });
            self.asked.extend(ask);
        }
    }

    /// Returns the shard of `image` that this node fetches from other zones on behalf of its zone.
    ///
    /// Returns `None` while a peer in the same zone may have the missing blocks.
    fn far_share(&mut self, image: &str) -> Option<Share> {
        let fetch = self.fetches.get_mut(image)?;
        let is_far = true;
        if self.now >= fetch.moved + PATIENCE {
            return Some(Share {
                place: 0,
                of: 1,
                is_far,
            });
        }
        let near = self
            .peers
            .values()
            .filter(|peer| peer.is_sound())
            .map(|peer| &peer.news);
        let near = near.filter(|news| news.zone == self.ours.zone);
        let is_drained = |news: &News| {
            fetch
                .drained
                .as_ref()
                .is_none_or(|drained| drained.contains(&news.machine))
        };
        let may_have = |news: &News| match news.part(image) {
            _ if news.receives.contains(image) => true,
            0.0 => false,
            part => part >= 1.0 || !is_drained(news),
        };
        if near.clone().any(may_have) {
            return None;
        }
        let application = application_of(image)?;
        let others =
            near.filter(|news| news.takes.contains(application) && !news.troubles.contains_key(image));
        let place = others
            .clone()
            .filter(|news| news.machine < self.ours.machine)
            .count();
        Some(Share {
            place,
            of: others.count() + 1,
            is_far,
        })
    }

    /// Picks a peer that has blocks of `image`. Prefers the peer with the fewest requests in flight and
    /// breaks ties randomly.
    fn source(&mut self, image: &str, is_far: bool) -> Option<String> {
        // While a client uploads the image to this node, other zones only have blocks that came from this
        // node.
        if is_far && self.ours.receives.contains(image) {
            return None;
        }
        let asked = |name: &str| {
            let all = self.asked.iter();
            all.filter(|ask| !matches!(ask, Ask::News(..)) && ask.machine() == name)
                .count()
        };
        let able = self.peers.iter().filter(|(_, peer)| {
            peer.is_able(self.now)
                && (peer.news.zone != self.ours.zone) == is_far
                && peer.news.part(image) > 0.0
        });
        let able: Vec<(usize, &String)> = able.map(|(name, _)| (asked(name), name)).collect();
        let least = able.iter().map(|(asked, _)| *asked).min()?;
        let best: Vec<&String> = able
            .iter()
            .filter(|(n, _)| *n == least)
            .map(|(_, name)| *name)
            .collect();
        let chosen = self.random.between(0, best.len() as u64) as usize;
        best.get(chosen).map(|name| name.to_string())
    }

    /// Records the outcome of a request that `next_requests` returned.
    pub fn done(&mut self, ask: &Ask, came: Came, now: u64) {
        self.asked.retain(|asked| asked != ask);
        self.progress(ask, came, now);
        let is_moving = self.fetches.values().any(|fetch| now < fetch.moved + PATIENCE);
        if let Some(peer) = self.peers.get_mut(ask.machine()) {
            peer.answered(ask, came, &mut self.random, is_moving, now);
        }
    }

    fn progress(&mut self, ask: &Ask, came: Came, now: u64) {
        let Ask::Blocks(machine, image, share) = ask else {
            return;
        };
        let Some(fetch) = self.fetches.get_mut(image) else {
            return;
        };
        match (came, share.is_far, &mut fetch.drained) {
            (Came::Nothing, false, Some(drained)) => drop(drained.insert(machine.clone())),
            (Came::Good, true, drained) => *drained = None,
            _ => {}
        }
        // Blocks from the cross-zone fallback do not show that the same-zone peers have recovered.
        if came == Came::Good && !(share.is_far && now >= fetch.moved + PATIENCE) {
            fetch.moved = now;
        }
    }
}

#[cfg(test)]
mod tests;
