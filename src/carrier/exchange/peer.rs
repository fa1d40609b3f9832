//! Another machine: what it has told, and when it is asked again after what came of the last question.

use std::net::SocketAddr;

use super::{Ask, Came};
use crate::carrier::told::News;
use crate::cluster::Random;

/// A machine is told of news this often at most, milliseconds.
const TELL: u64 = 200;
/// One that had nothing of use is asked again after the first of these times, and twice as long each time, unless it has news.
const NOTHING: (u64, u64) = (50, 30_000);
/// One that was busy, between these.
const BUSY: (u64, u64) = (50, 200);
/// One that does not answer, from the first time on, twice as long each time.
const SILENT: (u64, u64) = (1000, 60_000);
/// One that sent wrong blocks.
const WRONG: u64 = 600_000;
/// One that tells of blocks and has sent none so many times.
const MUTE: (u32, u64) = (3, 60_000);

/// See the module.
#[derive(Debug, Clone)]
pub struct Peer {
    pub address: SocketAddr,
    pub news: News,
    /// Its news may have a version that is missing here.
    pub may_have_versions: bool,
    /// The last of ours that it has heard.
    pub told: u64,
    /// When it can be told more.
    pub tell_at: u64,
    /// When it can be asked for something again.
    pub ask_at: u64,
    /// Not before then for anything that counts, whatever it tells, and why.
    pub distrust: Option<(u64, &'static str)>,
    /// Times in a row: no answer, no blocks, no answer about blocks although it tells news.
    pub silences: u32,
    pub nothings: u32,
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

    /// Others can count on it.
    pub fn is_sound(&self) -> bool {
        self.silences == 0 && self.distrust.is_none()
    }

    /// `is_moving`: blocks come from others, so this one will have new ones soon.
    pub fn answered(&mut self, ask: &Ask, came: Came, random: &mut Random, is_moving: bool, now: u64) {
        let doubled = |(first, most): (u64, u64), times: u32| now + (first << times.min(16)).min(most);
        if came == Came::Silence {
            self.mutes += u32::from(self.silences == 0 && matches!(ask, Ask::Blocks(..)));
            if self.mutes >= MUTE.0 {
                let why = "announces image blocks but does not send them; ignoring that node for a minute";
                (self.distrust, self.mutes) = (Some((now + MUTE.1, why)), 0);
            }
            let again = doubled(SILENT, self.silences);
            // Only news find out whether it is back.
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
