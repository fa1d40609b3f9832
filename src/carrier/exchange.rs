//! Which machine is asked for what: a machine without clock, socket and file.
//!
//! Whoever has something new tells all others, once; so an idle cluster is silent. Who hears of a version that it lacks asks for
//! it, then for the description of its image, then for blocks: whatever one of two machines has, in an order that is different
//! everywhere. So all have something to give after a moment, and nobody plans anything.
//!
//! Another zone is asked only for what this one lacks, and each machine here asks it for other blocks: each crosses the link once.

mod peer;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use self::peer::Peer;
use super::record::application_of;
use super::told::News;
use crate::cluster::Random;

/// Requests for blocks at a time within a zone, to as many machines.
const SHARES: usize = 3;
/// Blocks that follow one another and belong to one [`Share`].
pub const STRIPE: usize = 32;
/// Requests for records at a time.
const RECORDS: usize = 8;
/// When nothing has come for so long, the others of a zone are not waited for.
const PATIENCE: u64 = 10_000;

/// A question to a machine. Each is followed by one [`Exchange::done`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ask {
    /// To hear our news, which have this count, and to answer with its own.
    News(String, u64),
    /// For a record.
    Version(String, String),
    /// For the description of an image.
    Index(String, String),
    /// For blocks of an image.
    Blocks(String, String, Share),
}

impl Ask {
    /// Whom.
    pub fn machine(&self) -> &str {
        match self {
            Ask::News(of, _) | Ask::Version(of, _) | Ask::Index(of, _) | Ask::Blocks(of, ..) => of,
        }
    }
}

/// One of several parts of an image, so that requests at the same time are for different blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    place: usize,
    of: usize,
    /// It comes from another zone.
    pub is_far: bool,
}

impl Share {
    /// Which of the missing blocks to ask for.
    pub fn among(self, missing: Vec<usize>) -> Vec<usize> {
        let is_ours = |number: &usize| number / STRIPE % self.of == self.place;
        let ours: Vec<usize> = missing.iter().copied().filter(is_ours).collect();
        match ours.is_empty() && !self.is_far {
            true => missing,
            false => ours,
        }
    }
}

/// What has come of a question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Came {
    /// What was asked for.
    Good,
    /// It has nothing of it now.
    Nothing,
    /// It sends to enough others.
    Busy,
    /// No answer.
    Silence,
    /// Something else than it says to be.
    Wrong,
}

/// What is to be known of this machine.
pub trait Here {
    /// Whether a record is of use.
    fn wants_version(&self, name: &str, mark: &str) -> bool;
    /// Images whose description is missing.
    fn wants_index(&self) -> Vec<String>;
    /// Images whose blocks are missing, the most urgent first.
    fn wants_blocks(&self) -> Vec<String>;
}

/// An image that is missing here.
#[derive(Debug)]
struct Fetch {
    /// When something of it came last in the usual way.
    moved: u64,
    /// Machines of this zone that have had nothing more; none: all of them have, once.
    drained: Option<BTreeSet<String>>,
}

/// See the module.
#[derive(Debug)]
pub struct Exchange {
    peers: BTreeMap<String, Peer>,
    /// What this machine tells, and how often that has changed.
    ours: News,
    count: u64,
    fetches: BTreeMap<String, Fetch>,
    asked: Vec<Ask>,
    /// No blocks are asked for before then.
    paused: u64,
    random: Random,
    now: u64,
}

impl Exchange {
    /// Knows no other machine.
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

    /// The other machines. Something has changed in the cluster, so those that were silent are tried again at once.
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

    /// Finds out whether a machine still answers.
    pub fn probe(&mut self, machine: &str) {
        if let Some(peer) = self.peers.get_mut(machine) {
            peer.told = 0;
        }
    }

    /// Where a machine listens.
    pub fn address(&self, machine: &str) -> Option<SocketAddr> {
        self.peers.get(machine).map(|peer| peer.address)
    }

    /// What this machine has to tell now.
    pub fn set_ours(&mut self, news: News) {
        if news != self.ours {
            self.ours = news;
            self.count += 1;
        }
    }

    /// What that is.
    pub fn ours(&self) -> &News {
        &self.ours
    }

    /// A machine has told of itself.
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

    /// What machines have told that answer, this one among them.
    pub fn all(&self) -> impl Iterator<Item = &News> + Clone {
        let told = self.peers.values().filter(|peer| peer.silences == 0);
        let told = told.map(|peer| &peer.news).chain([&self.ours]);
        told.filter(|news| !news.machine.is_empty())
    }

    /// Machines that do not answer, with what they have told last.
    pub fn silent(&self) -> impl Iterator<Item = (&String, &News)> {
        let silent = self.peers.iter().filter(|(_, peer)| peer.silences > 0);
        silent.map(|(name, peer)| (name, &peer.news))
    }

    /// Machines whose first answer is still to come.
    pub fn unheard(&self) -> impl Iterator<Item = &String> {
        let peers = self.peers.iter();
        peers
            .filter(|(_, peer)| peer.silences == 0 && peer.told == 0 && peer.news.machine.is_empty())
            .map(|(name, _)| name)
    }

    /// Machines that are asked for nothing, a line each.
    pub fn distrusted(&self) -> impl Iterator<Item = String> + '_ {
        let peers = self.peers.iter();
        peers.filter_map(|(name, peer)| Some(format!("{name} {}", peer.distrust?.1)))
    }

    /// Records are on their way, which may be newer than those that are here.
    pub fn awaits_versions(&self) -> bool {
        self.asked.iter().any(|ask| matches!(ask, Ask::Version(..)))
    }

    /// Asks for no blocks before then.
    pub fn pause(&mut self, until: u64) {
        self.paused = until;
    }

    /// The questions that can be asked now.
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

    /// When to call [`Exchange::next`] though nothing has happened; none: never.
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
                // Whoever is asked may have another one of this name, or fail.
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

    /// One image after the other, so that the first one is of use soon.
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

    /// What this machine fetches of an image for its zone; none: the zone has it, or may have.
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

    /// By chance one of the machines that have something of an image and are asked least.
    fn source(&mut self, image: &str, is_far: bool) -> Option<String> {
        // What is sent to this machine from outside, others only have from here.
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

    /// What has come of a question.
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
        // What comes in place of the others does not show that they are at work again.
        if came == Came::Good && !(share.is_far && now >= fetch.moved + PATIENCE) {
            fetch.moved = now;
        }
    }
}

#[cfg(test)]
mod tests;
