//! Exports metrics to carbon, the storage backend of Graphite.
//!
//! There is no send queue, because the metric history already holds the last hour. For each destination
//! server, the exporter only tracks which export interval to send next. After an outage, the missed intervals
//! are sent one at a time, as fast as the server reads them.

mod applications;
mod config;
mod connection;
mod path;
mod points;
mod wire;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::ClockReading;
use serde_json::{Value as Json, json};
use sys::poller::{EpollEventBuffer, EpollPoller};
use sys::time::MonotonicTime;

use crate::history::MetricHistory;
use config::CarbonConfig;
use connection::CarbonConnection;
use path::sanitize_component;
use points::CarbonExportScanRange;

/// When a connection breaks, the data written during this preceding period may have been lost and is sent
/// again. carbon tolerates duplicate values.
const RESEND_WINDOW: Duration = Duration::from_secs(40);

/// Exports metrics to all configured carbon servers.
pub struct CarbonExporter {
    destinations: Vec<CarbonDestination>,
    /// The prefix of all exported metric names.
    prefix: String,
    poller: EpollPoller,
    /// The poller (epoll) token that was most recently assigned to a connection to a carbon server.
    token: u64,
}

struct CarbonDestination {
    file: PathBuf,
    config: CarbonConfig,
    connection: CarbonConnection,
    /// Index of the last export interval that was written to the connection. Intervals are numbered from the
    /// Unix epoch.
    last_written: u64,
    /// The monotonic time of each recent write, with the value of `last_written` before that write.
    recent_writes: VecDeque<(MonotonicTime, u64)>,
    /// True if the data of further export intervals may be waiting to be sent. The next `tick` should then
    /// run without delay.
    has_backlog: bool,
}

impl CarbonExporter {
    /// Creates an exporter with no destination servers. Connections are registered with `poller` under tokens
    /// greater than `token`.
    pub fn new(cluster: Option<&str>, host: &str, poller: &EpollPoller, token: u64) -> CarbonExporter {
        CarbonExporter {
            destinations: Vec::new(),
            prefix: format!(
                "cantal.{}.{}",
                sanitize_component(cluster.unwrap_or("no-cluster")),
                sanitize_component(host)
            ),
            poller: poller.clone(),
            token,
        }
    }

    /// Loads or reloads the destinations from `dir`, and returns warnings for the log.
    ///
    /// An unchanged destination keeps its connection. A destination with an invalid file keeps its previous
    /// settings.
    pub fn load(&mut self, dir: &Path, now: ClockReading) -> Vec<String> {
        let files = match config::load(dir) {
            Ok(files) => files,
            Err(reason) => return vec![format!("{reason}; keeping the previous carbon configuration")],
        };
        let (mut previous, mut warnings) = (std::mem::take(&mut self.destinations), Vec::new());
        for (file, loaded) in files {
            let old = previous.iter().position(|old| old.file == file);
            let old = old.map(|index| previous.swap_remove(index));
            let destination = match (loaded, old) {
                (Ok(config), Some(old)) if old.config == config => old,
                (Ok(config), old) => self.create_destination(file, config, old.as_ref(), now),
                (Err(reason), Some(old)) => {
                    warnings.push(format!(
                        "{reason}; keeping the previous settings for this carbon server"
                    ));
                    old
                }
                (Err(reason), None) => {
                    warnings.push(format!("{reason}; no metrics are sent to this carbon server"));
                    continue;
                }
            };
            self.destinations.push(destination);
        }
        warnings
    }

    /// Creates the export state for one carbon server. If the server was configured before a reload, `old` is
    /// its previous state, and the export resumes where `old` stopped. Otherwise the export starts at the
    /// current export interval.
    fn create_destination(
        &mut self,
        file: PathBuf,
        config: CarbonConfig,
        old: Option<&CarbonDestination>,
        now: ClockReading,
    ) -> CarbonDestination {
        self.token += 1;
        let until = old.map_or(now.wall.as_secs(), |old| {
            old.last_delivered() * old.config.interval
        });
        CarbonDestination {
            connection: CarbonConnection::new(
                &config.host,
                config.port(),
                &self.poller,
                self.token,
                now.monotonic,
            ),
            last_written: until / config.interval,
            recent_writes: VecDeque::new(),
            has_backlog: false,
            file,
            config,
        }
    }

    /// Returns the monotonic time at which `tick` must be called even if there are no I/O events.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        let deadline = |destination: &CarbonDestination| {
            if destination.has_backlog && destination.connection.is_ready_to_write() {
                Some(MonotonicTime::ZERO)
            } else {
                destination.connection.deadline()
            }
        };
        self.destinations.iter().filter_map(deadline).min()
    }

    /// Sends as much data as possible without blocking. Returns warnings for the log.
    pub fn tick(
        &mut self,
        events: &EpollEventBuffer,
        history: &MetricHistory,
        now: ClockReading,
    ) -> Vec<String> {
        let prefix = &self.prefix;
        let warnings = self
            .destinations
            .iter_mut()
            .filter_map(|destination| destination.tick(events, history, prefix, now));
        warnings.collect()
    }

    /// Returns the state of each destination for the `/status` response.
    pub fn status(&self, now: ClockReading) -> Json {
        let to_json = |destination: &CarbonDestination| {
            json!({
                "host": destination.config.host,
                "port": destination.config.port(),
                "connected": destination.connection.is_open(),
                "sent_until": destination.last_written * destination.config.interval * 1000,
                "behind": (now.wall.as_secs() / destination.config.interval).saturating_sub(destination.last_written) * destination.config.interval,
            })
        };
        self.destinations.iter().map(to_json).collect()
    }
}

impl CarbonDestination {
    /// Returns the index of the last export interval whose data is assumed to have reached the carbon server.
    fn last_delivered(&self) -> u64 {
        self.recent_writes
            .front()
            .map_or(self.last_written, |(_, before)| *before)
    }

    fn tick(
        &mut self,
        events: &EpollEventBuffer,
        history: &MetricHistory,
        prefix: &str,
        now: ClockReading,
    ) -> Option<String> {
        let error = self.connection.tick(events, now.monotonic);
        if error.is_some() {
            self.last_written = self.last_delivered();
            self.recent_writes.clear();
        }
        if self.connection.is_ready_to_write() {
            let next = self.next_interval(history, now);
            self.has_backlog = next.is_some();
            if let Some((interval, window, timestamp)) = next {
                self.recent_writes
                    .retain(|(at, _)| now.monotonic < *at + RESEND_WINDOW);
                self.recent_writes.push_back((now.monotonic, self.last_written));
                self.last_written = interval;
                let points = points::collect_points(history, window, &self.config);
                let bytes = wire::encode(&points, prefix, timestamp, self.config.protocol);
                self.connection.write(bytes, now.monotonic);
            }
        }
        error.map(|reason| {
            format!(
                "carbon server {}:{}: {reason}",
                self.config.host,
                self.config.port()
            )
        })
    }

    /// Finds the next export interval to send: the first one after `last_written` that has samples. Returns
    /// the interval's index, the range of metric scans that it covers, and its Unix time in seconds.
    fn next_interval(
        &self,
        history: &MetricHistory,
        now: ClockReading,
    ) -> Option<(u64, CarbonExportScanRange, u64)> {
        let interval_ms = self.config.interval * 1000;
        let interval_index = |at| now.signed_to_wall_time(at).as_millis() / interval_ms;
        // Skip the oldest scan, which has no earlier scan to compute rates from.
        let scan_count = history.times().len();
        let (newest, at) = history
            .times()
            .enumerate()
            .take(scan_count.saturating_sub(1))
            .take_while(|(_, at)| interval_index(*at) > self.last_written)
            .last()?;
        // Rates start at the scan that the previous interval has exported, so that each increase counts once.
        let older = || history.times().enumerate().skip(newest + 1);
        let previous = interval_index(older().next()?.1);
        let (oldest, before) = older()
            .take_while(|(index, at)| interval_index(*at) == previous && index + 1 < scan_count)
            .last()
            .or_else(|| older().next())?;
        let window = CarbonExportScanRange {
            newest,
            oldest,
            duration: Duration::from_millis(at.abs_diff(before)),
        };
        Some((interval_index(at), window, now.signed_to_wall_time(at).as_secs()))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    use common::metrics::values::MetricValue;
    use sys::monotonic;
    use sys::time::UnixTime;

    use super::*;
    use crate::history::tests::LIMITS;

    /// A carbon exporter with a simulated clock that can skip ahead, so that tests do not have to sleep.
    struct CarbonExportFixture {
        carbon: CarbonExporter,
        history: MetricHistory,
        poller: EpollPoller,
        skipped_ms: u64,
        /// Number of additional series with long names to record in each scan.
        extra_series: usize,
    }

    impl CarbonExportFixture {
        fn now(&self) -> ClockReading {
            let monotonic_ms = monotonic::millis() + self.skipped_ms;
            ClockReading {
                wall: UnixTime::from_millis(1_900_000_000_000 + monotonic_ms),
                monotonic: MonotonicTime::from_millis(monotonic_ms),
            }
        }

        /// Simulates `count` scans two seconds apart, and sends the pending data after each scan. Returns the
        /// warnings.
        fn run_scans(&mut self, count: u64) -> Vec<String> {
            let mut warnings = Vec::new();
            for _ in 0..count {
                self.skipped_ms += 2000;
                let now = self.now();
                self.history.begin_scan(now.monotonic);
                self.history
                    .record(&[("metric", "load_avg_1min")], MetricValue::Float(0.5));
                for other in 0..self.extra_series {
                    let name = format!("{other}{}", "x".repeat(100));
                    self.history.record(&[("metric", &name)], MetricValue::Integer(1));
                }
                warnings.extend(self.pump());
            }
            warnings
        }

        fn pump(&mut self) -> Vec<String> {
            let mut events = EpollEventBuffer::new();
            let mut warnings = Vec::new();
            for _ in 0..50 {
                self.poller.wait(&mut events, Some(MonotonicTime::ZERO)).unwrap();
                warnings.extend(self.carbon.tick(&events, &self.history, self.now()));
            }
            warnings
        }
    }

    fn fixture(port: u16) -> CarbonExportFixture {
        let dir = sys::fs::LockedTempDir::new(&std::env::temp_dir(), "carbon").unwrap();
        let text = format!("host: 127.0.0.1\nport: {port}\ninterval: 10\n");
        std::fs::write(dir.path().join("a.carbon.yaml"), text).unwrap();
        let poller = EpollPoller::new().unwrap();
        let monotonic_ms = monotonic::millis();
        let now = ClockReading {
            wall: UnixTime::from_millis(1_900_000_000_000 + monotonic_ms),
            monotonic: MonotonicTime::from_millis(monotonic_ms),
        };
        let mut carbon = CarbonExporter::new(Some("prod"), "vm.example", &poller, 100);
        assert_eq!(carbon.load(dir.path(), now), Vec::<String>::new());
        CarbonExportFixture {
            carbon,
            history: MetricHistory::new(LIMITS),
            poller,
            skipped_ms: 0,
            extra_series: 0,
        }
    }

    /// Returns the timestamps of the plaintext lines received so far on `stream`.
    fn received_timestamps(stream: &mut TcpStream) -> Vec<u64> {
        stream.set_nonblocking(true).unwrap();
        let mut text = Vec::new();
        let _ = stream.read_to_end(&mut text);
        let text = String::from_utf8(text).unwrap();
        let parse_timestamp = |line: &str| {
            let rest = line
                .strip_prefix("cantal.prod.vm_example.machine.load_avg_1min 0.5 ")
                .unwrap();
            rest.parse().unwrap()
        };
        text.lines().map(parse_timestamp).collect()
    }

    #[test]
    fn missed_intervals_are_sent_after_reconnect() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut world = fixture(address.port());
        world.run_scans(11);
        let (mut server, _) = listener.accept().unwrap();
        let first = received_timestamps(&mut server);
        // A run of 22 seconds covers two or three export intervals, depending on where the interval
        // boundaries fall.
        assert!((2..=3).contains(&first.len()), "{first:?}");
        // The server goes down for five minutes.
        drop((server, listener));
        let warnings = world.run_scans(150);
        assert!(
            warnings.iter().any(|line| line.contains("Connection refused")),
            "{warnings:?}"
        );
        assert!(warnings.len() < 30, "{} attempts", warnings.len());
        let listener = TcpListener::bind(address).unwrap();
        world.run_scans(20);
        let (mut server, _) = listener.accept().unwrap();
        world.pump();
        let mut all = first;
        all.extend(received_timestamps(&mut server));
        all.sort_unstable();
        all.dedup();
        assert!(all.len() >= 34, "{all:?}");
        assert!(
            all.windows(2).all(|pair| (8..=12).contains(&(pair[1] - pair[0]))),
            "{all:?}"
        );
        assert_eq!(world.carbon.status(world.now())[0]["behind"], 0);
    }

    #[test]
    fn each_interval_starts_where_the_previous_one_has_ended() {
        let mut world = fixture(9);
        world.carbon.destinations[0].config.interval = 60;
        world.carbon.destinations[0].last_written = 0;
        for _ in 0..200 {
            world.skipped_ms += 2000;
            let now = world.now();
            world.history.begin_scan(now.monotonic);
        }
        let (now, mut windows) = (world.now(), Vec::new());
        let destination = &mut world.carbon.destinations[0];
        while let Some((interval, window, _)) = destination.next_interval(&world.history, now) {
            destination.last_written = interval;
            windows.push((window.oldest, window.newest));
        }
        assert!(windows.len() >= 6 && windows[0].0 == 199, "{windows:?}");
        assert!(windows.array_windows().all(|[a, b]| a.1 == b.0), "{windows:?}");
    }

    #[test]
    fn disconnects_from_server_that_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut world = fixture(listener.local_addr().unwrap().port());
        // The extra series produce 1.5 MB per export interval. The kernel's socket buffers absorb the first
        // few intervals.
        world.extra_series = 10_000;
        let warnings = world.run_scans(100);
        assert!(
            warnings.iter().any(|line| line.contains("is not reading data")),
            "{warnings:?}"
        );
    }

    #[test]
    fn reload_keeps_previous_settings_for_invalid_files() {
        let dir = sys::fs::LockedTempDir::new(&std::env::temp_dir(), "carbon").unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        let mut carbon = CarbonExporter::new(None, "vm", &EpollPoller::new().unwrap(), 100);
        let now = |wall| ClockReading {
            wall: UnixTime::from_millis(wall),
            monotonic: MonotonicTime::from_millis(wall),
        };
        write("a.carbon.yaml", "host: 10.1.0.1\n");
        write("b.carbon.yaml", "host: 10.1.0.2\ninterval: 5\n");
        assert_eq!(carbon.load(dir.path(), now(1_000_000)), Vec::<String>::new());
        write("a.carbon.yaml", "hosst: 10.1.0.1\n");
        write("b.carbon.yaml", "host: 10.1.0.2\ninterval: 2\n");
        write("c.carbon.yaml", "interval: 2\n");
        let warnings = carbon.load(dir.path(), now(1_060_000));
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("a.carbon.yaml:1"), "{}", warnings[0]);
        assert!(
            warnings[0]
                .ends_with("(did you mean \"host\"?); keeping the previous settings for this carbon server"),
            "{}",
            warnings[0]
        );
        assert!(warnings[1].contains("c.carbon.yaml:1") && warnings[1].contains("no metrics are sent"));
        // The destination whose settings changed resumes its export at the point in time where it had
        // stopped.
        let all: Vec<_> = carbon
            .destinations
            .iter()
            .map(|destination| (&*destination.config.host, destination.last_written))
            .collect();
        assert_eq!(all, [("10.1.0.1", 16), ("10.1.0.2", 500)]);
        std::fs::remove_file(dir.path().join("a.carbon.yaml")).unwrap();
        carbon.load(dir.path(), now(1_060_000));
        assert_eq!(carbon.destinations.len(), 1);
    }
}
