//! Persists the metric history, the peer addresses, the alerts, the silences and the events on disk. The history
//! then survives a restart, and a cluster can re-form after all of its nodes were down.
//!
//! A forked child process writes the history every five minutes, and the peers and alerts shortly after they
//! change. A slow, full or missing disk therefore does not stop metric collection.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::ClockReading;
use cluster::cantal::status::HistorySaveStats;
use common::daemon::worker::{ForkedWorkerProcess, write_json_line};
use sys::fs::replace;
use sys::poller::{EpollEventBuffer, EpollInterest, EpollPoller};
use sys::time::{MonotonicTime, millis};

use crate::gossip::SavedGossipPeers;
use crate::history::MetricHistory;

/// Time between two saves of the history.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);
/// Time between two checks for changed peers. It is short because, after a cluster-wide power loss, the saved
/// file is the only record of the peers.
const PEER_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const HISTORY_FILE: &str = "history";
/// Name of the file that stores the peer addresses.
const PEERS_FILE: &str = "peers.json";
const ALERTS_FILE: &str = "alerts.json";
const EVENTS_FILE: &str = "events.json";
const SILENCES_FILE: &str = "silences.json";

/// Saves the peer list and the history, each only if given. Returns the size of the history file, or an error
/// message for the log.
fn save(
    file: &Path,
    history: Option<&MetricHistory>,
    peers: Option<&SavedGossipPeers>,
    now: ClockReading,
) -> Result<Option<u64>, String> {
    if let Some(peers) = peers {
        let file = file.with_file_name(PEERS_FILE);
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
    size.map_err(|e| history_save_error(file, &e))
}

fn history_save_error(file: &Path, reason: &dyn std::fmt::Display) -> String {
    format!(
        "cannot save the metric history to {}: {reason}; monitoring continues, but a restart would lose \
         the unsaved history",
        file.display()
    )
}

/// Saves the agent's history, peer list and alerts to its storage directory.
#[derive(Debug)]
pub struct MonitoringAgentStorage {
    file: PathBuf,
    token: u64,
    next_save_at: MonotonicTime,
    next_peer_check_at: MonotonicTime,
    /// The peer addresses that were loaded from disk at startup. They continue to be saved for a while even
    /// if the peers do not respond, because unreachable peers may still come back.
    loaded_peers: SavedGossipPeers,
    /// Whether any peer has responded since startup.
    has_seen_peer: bool,
    /// Contents of the peers file, with sorted addresses.
    peers: SavedGossipPeers,
    /// The revision and content of the files with alerts, silences and events, by name. A file is absent until its
    /// content changes.
    alert_files: BTreeMap<&'static str, (u64, Vec<u8>)>,
    /// Whether the next check must save even if the peers are unchanged, because the alerts have changed or
    /// the last save failed.
    needs_save: bool,
    writer: Option<(ForkedWorkerProcess, MonotonicTime)>,
    /// The last successful history save, for `/status`.
    pub last_save: Option<HistorySaveStats>,
}

impl MonitoringAgentStorage {
    /// Creates the directory and loads the saved history and peers. Also returns a log message if the history
    /// cannot be loaded.
    pub fn open(
        dir: &Path,
        token: u64,
        history: &mut MetricHistory,
        now: ClockReading,
    ) -> (MonitoringAgentStorage, Option<String>) {
        let file = dir.join(HISTORY_FILE);
        let created = std::fs::create_dir_all(dir);
        let loaded = created.and_then(|()| match history.load(&file, now) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        });
        let warning = loaded.err().map(|e| {
            format!(
                "cannot load {}: {e}; starting with an empty history, so charts show only new samples; \
                 no action is needed unless this repeats",
                file.display()
            )
        });
        let text = std::fs::read(file.with_file_name(PEERS_FILE)).unwrap_or_default();
        let loaded_peers = serde_json::from_slice(&text).unwrap_or_default();
        let mut storage = MonitoringAgentStorage {
            file,
            token,
            next_save_at: now.monotonic + SAVE_INTERVAL,
            next_peer_check_at: now.monotonic + PEER_CHECK_INTERVAL,
            loaded_peers,
            has_seen_peer: false,
            peers: SavedGossipPeers::default(),
            alert_files: BTreeMap::new(),
            needs_save: false,
            writer: None,
            last_save: None,
        };
        storage.peers = storage.merge_with_loaded_peers(SavedGossipPeers {
            ip_addresses: Vec::new(),
            ..storage.loaded_peers.clone()
        });
        (storage, warning)
    }

    /// Returns the peers that were saved before the agent started.
    pub fn loaded_peers(&self) -> &SavedGossipPeers {
        &self.loaded_peers
    }

    /// Returns the saved JSON of the alerts that were firing before the agent restarted. Returns an empty
    /// vector if no alerts file exists.
    pub fn load_alerts(&self) -> Vec<u8> {
        std::fs::read(self.file.with_file_name(ALERTS_FILE)).unwrap_or_default()
    }

    /// Returns the saved JSON of the silences, or an empty vector if there is none.
    pub fn load_silences(&self) -> Vec<u8> {
        std::fs::read(self.file.with_file_name(SILENCES_FILE)).unwrap_or_default()
    }

    /// Marks the alerts for saving if they have changed. `change` is the current revision number of the
    /// alerts. `text` is called to serialize them.
    pub fn update_alerts(&mut self, change: u64, text: impl FnOnce() -> Vec<u8>) {
        self.update_alert_file(ALERTS_FILE, change, text);
    }

    /// Marks the silences for saving, like `update_alerts`.
    pub fn update_silences(&mut self, change: u64, text: impl FnOnce() -> Vec<u8>) {
        self.update_alert_file(SILENCES_FILE, change, text);
    }

    pub fn load_events(&self) -> Vec<u8> {
        std::fs::read(self.file.with_file_name(EVENTS_FILE)).unwrap_or_default()
    }

    /// Marks the event log for saving, like `update_alerts`.
    pub fn update_events(&mut self, change: u64, text: impl FnOnce() -> Vec<u8>) {
        self.update_alert_file(EVENTS_FILE, change, text);
    }

    fn update_alert_file(&mut self, name: &'static str, change: u64, text: impl FnOnce() -> Vec<u8>) {
        if change
            != self
                .alert_files
                .get(name)
                .map_or(0, |(saved_change, _)| *saved_change)
        {
            self.alert_files.insert(name, (change, text()));
            self.needs_save = true;
        }
    }

    /// Saves the alerts, the peers and, if given, the history. A failure to save the alerts does not prevent
    /// saving the rest. Returns the size of the history file.
    fn save(&self, history: Option<&MetricHistory>, now: ClockReading) -> Result<Option<u64>, String> {
        let alerts = self.alert_files.iter().try_for_each(|(name, (_, text))| {
            let file = self.file.with_file_name(name);
            replace(&file, text, 0o644).map_err(|e| {
                format!(
                    "cannot save the alert state to {}: {e}; after a restart, notifications may be sent again",
                    file.display()
                )
            })
        });
        let size = save(&self.file, history, self.peers_to_save(), now)?;
        alerts.map(|()| size)
    }

    /// Returns the peer list to write to disk. It combines the current peers, given in `saved`, with the
    /// peers that were loaded at startup.
    fn merge_with_loaded_peers(&mut self, mut saved: SavedGossipPeers) -> SavedGossipPeers {
        let peers = &mut saved.ip_addresses;
        self.has_seen_peer |= !peers.is_empty();
        if self.has_seen_peer && peers.is_empty() {
            // All peers have been removed from the cluster, so also forget the addresses that were loaded at
            // startup.
            self.loaded_peers.ip_addresses.clear();
        }
        peers.extend(&self.loaded_peers.ip_addresses);
        peers.sort_unstable();
        peers.dedup();
        saved
    }

    /// Returns the peer list to write to disk. Returns `None` if the list is empty and no peer has responded
    /// since startup, so that an existing peers file is not overwritten.
    fn peers_to_save(&self) -> Option<&SavedGossipPeers> {
        (self.has_seen_peer || !self.peers.ip_addresses.is_empty()).then_some(&self.peers)
    }

    /// Returns the time at which `tick` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.writer
            .is_none()
            .then_some(self.next_save_at.min(self.next_peer_check_at))
    }

    /// Handles the result of a finished save, or starts a new one if it is due. Returns a log message on
    /// failure.
    pub fn tick(
        &mut self,
        poller: &EpollPoller,
        events: &EpollEventBuffer,
        history: &MetricHistory,
        peers: impl FnOnce() -> SavedGossipPeers,
        now: ClockReading,
    ) -> Option<String> {
        let has_event = events.iter().any(|event| event.token == self.token);
        if let Some((mut writer, started_at)) = self
            .writer
            .take_if(|(writer, _)| has_event && writer.read_output())
        {
            let _ = poller.remove(writer.fd());
            let result =
                serde_json::from_slice::<Result<Option<u64>, String>>(&std::mem::take(&mut writer.received));
            writer.kill();
            let reason = match result {
                Ok(Ok(None)) => return None,
                Ok(Ok(Some(size))) => {
                    let (time, timestamp) = (now.wall, now.to_wall_time(started_at));
                    self.last_save = Some(HistorySaveStats {
                        time,
                        timestamp,
                        duration_ms: millis(now.monotonic.duration_since(started_at)),
                        size,
                    });
                    return None;
                }
                Ok(Err(reason)) => reason,
                Err(_) => history_save_error(
                    &self.file,
                    &"the writer process exited unexpectedly (check the kernel log for the OOM killer)",
                ),
            };
            self.needs_save = true;
            return Some(reason);
        }
        if self.deadline().is_none_or(|at| now.monotonic < at) {
            return None;
        }
        self.next_peer_check_at = now.monotonic + PEER_CHECK_INTERVAL;
        let history = (now.monotonic >= self.next_save_at).then_some(history);
        if history.is_some() {
            self.next_save_at = now.monotonic + SAVE_INTERVAL;
            self.loaded_peers.ip_addresses.clear();
        }
        let peers = self.merge_with_loaded_peers(peers());
        let needs_save = std::mem::take(&mut self.needs_save);
        if peers == self.peers && history.is_none() && !needs_save {
            return None;
        }
        self.peers = peers;
        let writer = ForkedWorkerProcess::start(c"cantal_storage", |output| {
            write_json_line(output, &self.save(history, now))
        });
        let writer = writer.and_then(|writer| {
            poller
                .add(writer.fd(), self.token, EpollInterest::Read)
                .map(|()| writer)
        });
        match writer {
            Ok(writer) => {
                self.writer = Some((writer, now.monotonic));
                None
            }
            Err(e) => {
                self.needs_save = true;
                Some(history_save_error(&self.file, &e))
            }
        }
    }

    /// Saves everything synchronously at shutdown. Returns a log message on failure.
    pub fn finish(
        mut self,
        history: &MetricHistory,
        peers: SavedGossipPeers,
        now: ClockReading,
    ) -> Option<String> {
        if let Some((writer, _)) = self.writer.take() {
            writer.kill();
        }
        self.peers = self.merge_with_loaded_peers(peers);
        self.save(Some(history), now).err()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use common::metrics::values::MetricValue;
    use sys::monotonic;
    use sys::testing::TestTempDir;
    use sys::time::UnixTime;

    use super::*;
    use crate::history::tests::LIMITS;

    #[test]
    fn child_process_saves_without_blocking_event_loop() {
        let dir = TestTempDir::new();
        let (poller, mut events, mut history) = (
            EpollPoller::new().unwrap(),
            EpollEventBuffer::new(),
            MetricHistory::new(LIMITS),
        );
        let now = || ClockReading {
            wall: UnixTime::from_millis(1_900_000_000_000 + monotonic::millis()),
            monotonic: MonotonicTime::now(),
        };
        let (mut storage, warning) = MonitoringAgentStorage::open(&dir.0.join("new"), 7, &mut history, now());
        assert_eq!(
            (warning, storage.loaded_peers()),
            (None, &SavedGossipPeers::default())
        );
        history.begin_scan(MonotonicTime::now());
        history.record(&[("metric", "x")], MetricValue::Counter(5));
        let peers = || SavedGossipPeers {
            ip_addresses: vec!["10.1.0.2:22682".parse().unwrap()],
            pinned_to_private: [format!("{:032x}", 2).parse().unwrap()].into(),
            ..SavedGossipPeers::default()
        };
        storage.next_save_at = MonotonicTime::ZERO;
        loop {
            assert_eq!(storage.tick(&poller, &events, &history, peers, now()), None);
            if storage.last_save.is_some() {
                break;
            }
            poller
                .wait(&mut events, Some(MonotonicTime::now() + Duration::from_secs(5)))
                .unwrap();
        }
        assert!(storage.deadline() > Some(MonotonicTime::now()));
        let mut reloaded = MetricHistory::new(LIMITS);
        let (reopened, _) = MonitoringAgentStorage::open(&dir.0.join("new"), 7, &mut reloaded, now());
        assert_eq!(reopened.loaded_peers(), &peers());
        assert_eq!(reloaded.get(&[("metric", "x")]).unwrap().last(), (5, 0));
        // A shutdown without any known peers must not overwrite the existing peers file.
        assert_eq!(storage.finish(&history, SavedGossipPeers::default(), now()), None);
        assert_eq!(std::fs::read_dir(dir.0.join("new")).unwrap().count(), 2);
    }

    /// A simulated node with a fake clock, whose storage is reopened after each power loss.
    struct StorageTestNode {
        dir: TestTempDir,
        poller: EpollPoller,
        history: MetricHistory,
        now: ClockReading,
    }

    impl StorageTestNode {
        fn new() -> StorageTestNode {
            StorageTestNode {
                dir: TestTempDir::new(),
                poller: EpollPoller::new().unwrap(),
                history: MetricHistory::new(LIMITS),
                now: ClockReading {
                    wall: UnixTime::from_millis(1_900_000_000_000),
                    monotonic: MonotonicTime::from_millis(1000),
                },
            }
        }

        fn start(&mut self) -> MonitoringAgentStorage {
            MonitoringAgentStorage::open(&self.dir.0, 7, &mut self.history, self.now).0
        }

        /// Advances the clock by `seconds` with the given peers. Returns the number of saves.
        fn advance(
            &mut self,
            storage: &mut MonitoringAgentStorage,
            seconds: u64,
            peers: &[SocketAddr],
        ) -> u32 {
            let (mut events, mut written) = (EpollEventBuffer::new(), 0);
            let saved = || SavedGossipPeers {
                ip_addresses: peers.to_vec(),
                ..SavedGossipPeers::default()
            };
            for _ in 0..seconds {
                self.now.monotonic += Duration::from_secs(1);
                storage.tick(&self.poller, &events, &self.history, saved, self.now);
                while storage.writer.is_some() {
                    self.poller
                        .wait(&mut events, Some(MonotonicTime::now() + Duration::from_secs(5)))
                        .unwrap();
                    let warning = storage.tick(&self.poller, &events, &self.history, saved, self.now);
                    assert_eq!(warning, None);
                    written += u32::from(storage.writer.is_none());
                }
            }
            written
        }
    }

    #[test]
    fn failed_save_of_alerts_is_retried_on_a_node_without_peers() {
        let mut node = StorageTestNode::new();
        let mut storage = node.start();
        // A directory in place of the file makes the write fail.
        let file = node.dir.0.join(ALERTS_FILE);
        std::fs::create_dir(&file).unwrap();
        storage.update_alerts(1, || b"[1]".to_vec());
        node.now.monotonic += PEER_CHECK_INTERVAL;
        let (mut events, no_peers) = (EpollEventBuffer::new(), SavedGossipPeers::default);
        let mut warning = storage.tick(&node.poller, &events, &node.history, no_peers, node.now);
        while storage.writer.is_some() {
            node.poller.wait(&mut events, None).unwrap();
            warning = storage.tick(&node.poller, &events, &node.history, no_peers, node.now);
        }
        assert!(warning.unwrap().starts_with("cannot save the alert state"));
        std::fs::remove_dir(&file).unwrap();
        assert_eq!(node.advance(&mut storage, 20, &[]), 1);
        assert_eq!(storage.load_alerts(), b"[1]");
    }

    #[test]
    fn new_peers_are_remembered_after_power_loss() {
        let mut node = StorageTestNode::new();
        let [a, b, c] = [2, 3, 4].map(|n| SocketAddr::from(([10, 1, 0, n], 22682)));
        let mut storage = node.start();
        assert_eq!(node.advance(&mut storage, 10, &[b, a]), 1);
        assert_eq!(node.advance(&mut storage, 60, &[a, b]), 0, "nothing has changed");
        // After a power loss, some peers come back later than others.
        let mut storage = node.start();
        assert_eq!(storage.loaded_peers().ip_addresses, [a, b]);
        assert_eq!(node.advance(&mut storage, 10, &[c]), 1);
        let mut storage = node.start();
        assert_eq!(storage.loaded_peers().ip_addresses, [a, b, c]);
        // A peer that does not come back is eventually forgotten.
        assert_eq!(node.advance(&mut storage, 300, &[a, c]), 1);
        let mut storage = node.start();
        node.advance(&mut storage, 310, &[]);
        let mut storage = node.start();
        assert_eq!(
            storage.loaded_peers().ip_addresses,
            [a, c],
            "they may only be cut off"
        );
        // An operator removes all peers.
        node.advance(&mut storage, 10, &[a, c]);
        node.advance(&mut storage, 10, &[]);
        assert_eq!(node.start().loaded_peers().ip_addresses, []);
    }
}
