//! Persists the metric history, the peer addresses and the firing alerts on disk. The history then survives a
//! restart, and a cluster can re-form after all of its nodes were down.
//!
//! A forked child process writes the history every five minutes, and the peers and alerts shortly after they
//! change. A slow, full or missing disk therefore does not stop metric collection.

use std::io;
use std::path::{Path, PathBuf};

use serde_derive::Serialize;

use super::gossip::SavedPeers;
use super::history::History;
use crate::cluster::Now;
use crate::daemon::isolated::{say, Isolated};
use crate::sys::fs::replace;
use crate::sys::poller::{Events, Interest, Poller};

/// Time between two saves of the history.
const PAUSE: u64 = 300_000;
/// Time between two checks for changed peers. It is short because, after a cluster-wide power loss, the saved
/// file is the only record of the peers.
const LOOK: u64 = 5000;
const FILE: &str = "history";
/// Same file name as in cantal 0.6.
const PEERS: &str = "peers.json";
const ALERTS: &str = "alerts.json";

/// Statistics of the last successful history save, as shown by `/status`. The fields are in alphabetical
/// order, as in the rest of that response.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Written {
    /// Duration of the save, in milliseconds.
    duration: u64,
    /// File size in bytes.
    size: u64,
    /// Completion time, in milliseconds since the Unix epoch.
    time: u64,
    /// Start time of the save. The file contains all samples up to this time.
    timestamp: u64,
}

/// Saves the peer list and the history, each only if given. Returns the size of the history file, or an error
/// message for the log.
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

/// Saves the agent's history, peer list and alerts to its storage directory.
#[derive(Debug)]
pub struct Storage {
    file: PathBuf,
    token: u64,
    next: u64,
    next_look: u64,
    /// Peers loaded at startup. They are retained for a while, because unreachable peers may still come back.
    before: SavedPeers,
    /// Whether any peer has responded since startup.
    has_met: bool,
    /// Contents of the peers file, with sorted addresses.
    peers: SavedPeers,
    /// The serialized alerts, once they have changed.
    alerts: Option<Vec<u8>>,
    /// Change counter of the alerts at the time they were serialized.
    alerts_change: u64,
    /// Whether the alerts have changed since they were last saved.
    are_alerts_new: bool,
    work: Option<(Isolated, u64)>,
    /// The last successful history save, for `/status`.
    pub last: Option<Written>,
}

impl Storage {
    /// Creates the directory and loads the saved history and peers. Also returns a log message if the history
    /// cannot be loaded.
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

    /// Returns the peers that were saved before the agent started.
    pub fn known_before(&self) -> &SavedPeers {
        &self.before
    }

    /// Returns the serialized alerts that were firing before the agent started, or no bytes if there is no
    /// such file.
    pub fn alerts_before(&self) -> Vec<u8> {
        std::fs::read(self.file.with_file_name(ALERTS)).unwrap_or_default()
    }

    /// Schedules the alerts to be saved at the next check, if the change counter `change` has advanced.
    pub fn keep_alerts(&mut self, change: u64, text: impl FnOnce() -> Vec<u8>) {
        if change != self.alerts_change {
            (self.alerts, self.alerts_change, self.are_alerts_new) = (Some(text()), change, true);
        }
    }

    /// Saves the alerts, the peers and, if given, the history. A failure to save the alerts does not prevent
    /// saving the rest. Returns the size of the history file.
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

    /// Returns the peer list to save: the current peers in `saved`, merged with those loaded at startup.
    fn with_those_before(&mut self, mut saved: SavedPeers) -> SavedPeers {
        let peers = &mut saved.ip_addresses;
        self.has_met |= !peers.is_empty();
        if self.has_met && peers.is_empty() {
            // The last peer was removed from the cluster.
            self.before.ip_addresses.clear();
        }
        peers.extend(&self.before.ip_addresses);
        peers.sort_unstable();
        peers.dedup();
        saved
    }

    /// Returns the peer list to write. Returns `None` if it is empty and no peer has been seen yet, so that
    /// an existing file is preserved.
    fn addresses(&self) -> Option<&SavedPeers> {
        (self.has_met || !self.peers.ip_addresses.is_empty()).then_some(&self.peers)
    }

    /// Returns the time at which `tick` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<u64> {
        self.work.is_none().then_some(self.next.min(self.next_look))
    }

    /// Handles the result of a finished save, or starts a new one if it is due. Returns a log message on
    /// failure.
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
            // Reset the cached peers, so that the next check retries the save.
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

    /// Saves everything synchronously at shutdown. Returns a log message on failure.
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
        // Finishing without any peers must preserve the peers file.
        assert_eq!(storage.finish(&history, SavedPeers::default(), now()), None);
        assert_eq!(std::fs::read_dir(dir.0.join("new")).unwrap().count(), 2);
    }

    /// A simulated node with a fake clock, whose storage is reopened after each power loss.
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

        /// Advances the clock by `seconds` with the given peers. Returns the number of saves.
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
        // After a power loss, some peers come back later than others.
        let mut storage = machine.start();
        assert_eq!(storage.known_before().ip_addresses, [a, b]);
        assert_eq!(machine.pass(&mut storage, 10, &[c]), 1);
        let mut storage = machine.start();
        assert_eq!(storage.known_before().ip_addresses, [a, b, c]);
        // A peer that does not come back is eventually forgotten.
        assert_eq!(machine.pass(&mut storage, 300, &[a, c]), 1);
        let mut storage = machine.start();
        machine.pass(&mut storage, 310, &[]);
        let mut storage = machine.start();
        assert_eq!(
            storage.known_before().ip_addresses,
            [a, c],
            "they may only be cut off"
        );
        // An operator removes all peers.
        machine.pass(&mut storage, 10, &[a, c]);
        machine.pass(&mut storage, 10, &[]);
        assert_eq!(machine.start().known_before().ip_addresses, []);
    }
}
