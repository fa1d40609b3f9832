//! Keeps the history on a disk, so that a restart loses none of it, and the addresses of other machines: a
//! cluster finds itself again after all of it was off. The alerts that are on are kept, too.
//!
//! A copy of this process writes it every five minutes, and addresses and alerts soon after they have changed: a disk
//! that is slow, full or gone does not stop the measuring.

use std::io;
use std::path::{Path, PathBuf};

use serde_derive::Serialize;

use super::gossip::SavedPeers;
use super::history::History;
use crate::cluster::Now;
use crate::daemon::isolated::{say, Isolated};
use crate::sys::fs::replace;
use crate::sys::poller::{Events, Interest, Poller};

/// Time between two copies, milliseconds.
const PAUSE: u64 = 300_000;
/// Time between two looks for other addresses: when all machines lose power, none is left that knows them.
const LOOK: u64 = 5000;
/// Names of the files. The second is as in cantal 0.6.
const FILE: &str = "history";
const PEERS: &str = "peers.json";
const ALERTS: &str = "alerts.json";

/// The last copy that was written whole, as `/status` shows it, which has its names in order.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Written {
    /// Milliseconds.
    duration: u64,
    /// Bytes.
    size: u64,
    /// When it was done, milliseconds since the epoch.
    time: u64,
    /// When it was begun: it has what was measured until then.
    timestamp: u64,
}

/// Replaces the addresses and the history, each if it is given. Returns the size of the history. Errors are for
/// the log.
fn save(
    file: &Path,
    history: Option<&History>,
    peers: Option<&SavedPeers>,
    now: Now,
) -> Result<Option<u64>, String> {
    if let Some(peers) = peers {
        let file = file.with_file_name(PEERS);
        serde_json::to_vec(peers)
            .map_err(io::Error::other)
            .and_then(|text| replace(&file, &text, 0o644))
            .map_err(|e| {
                format!(
                    "cannot save the peer list to {}: {e}; after a restart, the agent may have to \
                 discover the other nodes again",
                    file.display()
                )
            })?;
    }
    let size = history.map(|history| history.save(file, now)).transpose();
    size.map_err(|e| lost(file, &e))
}

fn lost(file: &Path, why: &dyn std::fmt::Display) -> String {
    format!(
        "cannot save the metric history to {}: {why}; monitoring continues, but a restart would lose \
         the unsaved history",
        file.display()
    )
}

/// See the module.
#[derive(Debug)]
pub struct Storage {
    file: PathBuf,
    token: u64,
    next: u64,
    next_look: u64,
    /// Addresses from before the start, as long as it is too early to miss those that do not answer.
    before: SavedPeers,
    /// Another machine has answered since the start.
    has_met: bool,
    /// What the file of addresses has, sorted.
    peers: SavedPeers,
    /// The alerts, once they have changed, and the number of that change.
    alerts: Option<Vec<u8>>,
    alerts_change: u64,
    /// They have not been written yet.
    are_alerts_new: bool,
    work: Option<(Isolated, u64)>,
    /// For `/status`.
    pub last: Option<Written>,
}

impl Storage {
    /// Makes the directory, and loads what is there. The text is for the log.
    pub fn open(dir: &Path, token: u64, history: &mut History, now: Now) -> (Storage, Option<String>) {
        let file = dir.join(FILE);
        let made = std::fs::create_dir_all(dir);
        let loaded = made.and_then(|()| match history.load(&file, now) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        });
        let wrong = loaded.err().map(|e| {
            format!(
                "cannot load {}: {e}; starting with an empty history",
                file.display()
            )
        });
        let text = std::fs::read(file.with_file_name(PEERS)).unwrap_or_default();
        let before = serde_json::from_slice(&text).unwrap_or_default();
        let mut storage = Storage {
            file,
            token,
            next: now.steady + PAUSE,
            next_look: now.steady + LOOK,
            before,
            has_met: false,
            peers: SavedPeers::default(),
            alerts: None,
            alerts_change: 0,
            are_alerts_new: false,
            work: None,
            last: None,
        };
        storage.peers = storage.with_those_before(SavedPeers {
            ip_addresses: Vec::new(),
            ..storage.before.clone()
        });
        (storage, wrong)
    }

    /// Addresses of the machines that were known before the start.
    pub fn known_before(&self) -> &SavedPeers {
        &self.before
    }

    /// The alerts that were on before the start; nothing if there is no such file.
    pub fn alerts_before(&self) -> Vec<u8> {
        std::fs::read(self.file.with_file_name(ALERTS)).unwrap_or_default()
    }

    /// Has the alerts written at the next look, if that is the number of a new change.
    pub fn keep_alerts(&mut self, change: u64, text: impl FnOnce() -> Vec<u8>) {
        if change != self.alerts_change {
            (self.alerts, self.alerts_change, self.are_alerts_new) = (Some(text()), change, true);
        }
    }

    /// Writes all there is; what fails does not keep the rest from being tried. Returns the size of the history.
    fn save(&self, history: Option<&History>, now: Now) -> Result<Option<u64>, String> {
        let file = self.file.with_file_name(ALERTS);
        let alerts = self.alerts.as_ref().map(|text| replace(&file, text, 0o644));
        let size = save(&self.file, history, self.addresses(), now)?;
        let lost = |e| {
            format!(
                "cannot save the alert state to {}: {e}; after a restart, notifications may be sent again",
                file.display()
            )
        };
        alerts.transpose().map(|_| size).map_err(lost)
    }

    /// What is to be remembered while these machines are known.
    fn with_those_before(&mut self, mut saved: SavedPeers) -> SavedPeers {
        let peers = &mut saved.ip_addresses;
        self.has_met |= !peers.is_empty();
        if self.has_met && peers.is_empty() {
            // The last of the others was removed.
            self.before.ip_addresses.clear();
        }
        peers.extend(&self.before.ip_addresses);
        peers.sort_unstable();
        peers.dedup();
        saved
    }

    /// What to write. An agent that has seen no other machine yet keeps the addresses from before.
    fn addresses(&self) -> Option<&SavedPeers> {
        (self.has_met || !self.peers.ip_addresses.is_empty()).then_some(&self.peers)
    }

    /// When to call [`Storage::turn`] though nothing happened.
    pub fn deadline(&self) -> Option<u64> {
        self.work.is_none().then_some(self.next.min(self.next_look))
    }

    /// Begins to write if it is time to, and hears what became of it. The text is for the log.
    pub fn turn(
        &mut self,
        poller: &Poller,
        events: &Events,
        history: &History,
        peers: impl FnOnce() -> SavedPeers,
        now: Now,
    ) -> Option<String> {
        let has_news = events.iter().any(|event| event.token == self.token);
        if let Some((mut work, began)) = self.work.take_if(|(work, _)| has_news && work.take()) {
            let _ = poller.remove(work.fd());
            let said = serde_json::from_slice::<Result<Option<u64>, String>>(&std::mem::take(&mut work.text));
            work.end();
            let why = match said {
                Ok(Ok(None)) => return None,
                Ok(Ok(Some(size))) => {
                    let (time, timestamp) = (now.wall, now.date(began));
                    self.last = Some(Written {
                        time,
                        timestamp,
                        duration: now.steady - began,
                        size,
                    });
                    return None;
                }
                Ok(Err(why)) => why,
                Err(_) => lost(
                    &self.file,
                    &"the writer process exited unexpectedly (check the kernel log for the OOM killer)",
                ),
            };
            // They are tried again at the next look.
            self.peers = SavedPeers::default();
            return Some(why);
        }
        if self.deadline().is_none_or(|at| now.steady < at) {
            return None;
        }
        self.next_look = now.steady + LOOK;
        let history = (now.steady >= self.next).then_some(history);
        if history.is_some() {
            self.next = now.steady + PAUSE;
            self.before.ip_addresses.clear();
        }
        let peers = self.with_those_before(peers());
        let are_alerts_new = std::mem::take(&mut self.are_alerts_new);
        if peers == self.peers && history.is_none() && !are_alerts_new {
            return None;
        }
        self.peers = peers;
        let work = Isolated::start(c"cantal_storage", |output| say(output, &self.save(history, now)));
        let work = work.and_then(|work| poller.add(work.fd(), self.token, Interest::Read).map(|()| work));
        match work {
            Ok(work) => {
                self.work = Some((work, now.steady));
                None
            }
            Err(e) => {
                self.peers = SavedPeers::default();
                Some(lost(&self.file, &e))
            }
        }
    }

    /// Writes what there is at the end. The text is for the log.
    pub fn finish(mut self, history: &History, peers: SavedPeers, now: Now) -> Option<String> {
        if let Some((work, _)) = self.work.take() {
            work.end();
        }
        self.peers = self.with_those_before(peers);
        self.save(Some(history), now).err()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::cantal::history::tests::LIMITS;
    use crate::metrics::values::Value;
    use crate::sys::fs::tests::Temp;
    use crate::sys::monotonic;

    #[test]
    fn a_copy_of_the_process_writes_while_the_loop_goes_on() {
        let dir = Temp::new();
        let (poller, mut events, mut history) = (Poller::new().unwrap(), Events::new(), History::new(LIMITS));
        let now = || Now {
            wall: 1_900_000_000_000 + monotonic::millis(),
            steady: monotonic::millis(),
        };
        let (mut storage, wrong) = Storage::open(&dir.0.join("new"), 7, &mut history, now());
        assert_eq!((wrong, storage.known_before()), (None, &SavedPeers::default()));
        history.begin(monotonic::millis());
        history.record(&[("metric", "x")], Value::Counter(5));
        let peers = || SavedPeers {
            ip_addresses: vec!["10.1.0.2:22682".parse().unwrap()],
            pinned_to_private: [format!("{:032x}", 2).parse().unwrap()].into(),
        };
        storage.next = 0;
        loop {
            assert_eq!(storage.turn(&poller, &events, &history, peers, now()), None);
            if storage.last.is_some() {
                break;
            }
            poller
                .wait(&mut events, Some(monotonic::millis() + 5000))
                .unwrap();
        }
        assert!(storage.deadline() > Some(monotonic::millis()));
        let mut again = History::new(LIMITS);
        let (same, _) = Storage::open(&dir.0.join("new"), 7, &mut again, now());
        assert_eq!(same.known_before(), &peers());
        assert_eq!(again.get(&[("metric", "x")]).unwrap().last(), (5, 0));
        // No machine was seen: the addresses from before are kept.
        assert_eq!(storage.finish(&history, SavedPeers::default(), now()), None);
        assert_eq!(std::fs::read_dir(dir.0.join("new")).unwrap().count(), 2);
    }

    /// A storage without a clock, opened anew after each loss of power.
    struct Machine {
        dir: Temp,
        poller: Poller,
        history: History,
        now: Now,
    }

    impl Machine {
        fn start(&mut self) -> Storage {
            Storage::open(&self.dir.0, 7, &mut self.history, self.now).0
        }

        /// Lets time pass while these machines are known. How often something was written.
        fn pass(&mut self, storage: &mut Storage, seconds: u64, peers: &[SocketAddr]) -> u32 {
            let (mut events, mut written) = (Events::new(), 0);
            let saved = || SavedPeers {
                ip_addresses: peers.to_vec(),
                ..SavedPeers::default()
            };
            for _ in 0..seconds {
                self.now.steady += 1000;
                storage.turn(&self.poller, &events, &self.history, saved, self.now);
                while storage.work.is_some() {
                    self.poller
                        .wait(&mut events, Some(monotonic::millis() + 5000))
                        .unwrap();
                    let wrong = storage.turn(&self.poller, &events, &self.history, saved, self.now);
                    assert_eq!(wrong, None);
                    written += u32::from(storage.work.is_none());
                }
            }
            written
        }
    }

    #[test]
    fn machines_that_have_just_met_know_one_another_after_a_loss_of_power() {
        let mut machine = Machine {
            dir: Temp::new(),
            poller: Poller::new().unwrap(),
            history: History::new(LIMITS),
            now: Now {
                wall: 1_900_000_000_000,
                steady: 1000,
            },
        };
        let [a, b, c] = [2, 3, 4].map(|n| SocketAddr::from(([10, 1, 0, n], 22682)));
        let mut storage = machine.start();
        assert_eq!(machine.pass(&mut storage, 10, &[b, a]), 1);
        assert_eq!(machine.pass(&mut storage, 60, &[a, b]), 0, "nothing has changed");
        // The power is lost. One of them is back later than the others.
        let mut storage = machine.start();
        assert_eq!(storage.known_before().ip_addresses, [a, b]);
        assert_eq!(machine.pass(&mut storage, 10, &[c]), 1);
        let mut storage = machine.start();
        assert_eq!(storage.known_before().ip_addresses, [a, b, c]);
        // One that does not come back is forgotten at last.
        assert_eq!(machine.pass(&mut storage, 300, &[a, c]), 1);
        let mut storage = machine.start();
        machine.pass(&mut storage, 310, &[]);
        let mut storage = machine.start();
        assert_eq!(
            storage.known_before().ip_addresses,
            [a, c],
            "they may only be cut off"
        );
        // An operator removes them all.
        machine.pass(&mut storage, 10, &[a, c]);
        machine.pass(&mut storage, 10, &[]);
        assert_eq!(machine.start().known_before().ip_addresses, []);
    }
}
