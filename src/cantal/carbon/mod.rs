//! Exports metrics to carbon, the storage backend of Graphite.
//!
//! There is no send queue. The history holds the last hour, and each destination only tracks which interval
//! to send next. After an outage, the missed intervals are sent one at a time, as fast as the server reads
//! them.

mod config;
mod lines;
mod link;
mod wire;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use serde_json::{json, Value as Json};

use config::Config;
use lines::{word, Window};
use link::Link;

use super::history::History;
use crate::cluster::Now;
use crate::sys::poller::{Events, Poller};

/// Data written within this time before a connection broke may have been lost, so it is sent again. carbon
/// tolerates duplicate values.
const UNSURE: u64 = 40_000;

/// Exports metrics to all configured carbon servers.
pub struct Carbon {
    destinations: Vec<Destination>,
    /// The prefix of all exported metric names.
    prefix: String,
    poller: Poller,
    /// The poller token that was last assigned to a destination.
    token: u64,
}

struct Destination {
    file: PathBuf,
    config: Config,
    link: Link,
    /// Index of the last interval that was written, counted from the Unix epoch.
    written: u64,
    /// The monotonic time of each recent write, with the value of `last_written` before that write.
    recent: VecDeque<(u64, u64)>,
    /// True if more intervals may be ready to send, so that the next tick should run without delay.
    more: bool,
}

impl Carbon {
    /// Creates an exporter with no destinations. Its connections use the poller tokens above `token`.
    pub fn new(cluster: Option<&str>, host: &str, poller: &Poller, token: u64) -> Carbon {
        Carbon {
            destinations: Vec::new(),
            prefix: format!("cantal.{}.{}", word(cluster.unwrap_or("no-cluster")), word(host)),
            poller: poller.clone(),
            token,
        }
    }

    /// Loads or reloads the destinations from `dir`, and returns warnings for the log.
    ///
    /// An unchanged destination keeps its connection. A destination with an invalid file keeps its previous
    /// settings.
    pub fn load(&mut self, folder: &Path, now: Now) -> Vec<String> {
        let files = match config::load(folder) {
            Ok(files) => files,
            Err(why) => return vec![format!("{why}; keeping the previous carbon configuration")],
        };
        let (mut former, mut wrong) = (std::mem::take(&mut self.destinations), Vec::new());
        for (file, read) in files {
            let old = former.iter().position(|old| old.file == file);
            let old = old.map(|index| former.swap_remove(index));
            let destination = match (read, old) {
                (Ok(config), Some(old)) if old.config == config => old,
                (Ok(config), old) => self.destination(file, config, old.as_ref(), now),
                (Err(why), Some(old)) => {
                    wrong.push(format!(
                        "{why}; keeping the previous settings for this carbon server"
                    ));
                    old
                }
                (Err(why), None) => {
                    wrong.push(format!("{why}; no metrics are sent to this carbon server"));
                    continue;
                }
            };
            self.destinations.push(destination);
        }
        wrong
    }

    /// Creates a destination that starts at the current interval, or resumes where `old` stopped.
    fn destination(
        &mut self,
        file: PathBuf,
        config: Config,
        old: Option<&Destination>,
        now: Now,
    ) -> Destination {
        self.token += 1;
        let until = old.map_or(now.wall / 1000, |old| old.sure() * old.config.interval);
        Destination {
            link: Link::new(&config.host, config.port(), &self.poller, self.token, now.steady),
            written: until / config.interval,
            recent: VecDeque::new(),
            more: false,
            file,
            config,
        }
    }

    /// Returns the monotonic time at which `tick` must be called even if there are no I/O events.
    pub fn deadline(&self) -> Option<u64> {
        let deadline = |to: &Destination| match to.more && to.link.wants_more() {
            true => Some(0),
            false => to.link.deadline(),
        };
        self.destinations.iter().filter_map(deadline).min()
    }

    /// Sends as much data as possible without blocking. Returns warnings for the log.
    pub fn turn(&mut self, events: &Events, history: &History, now: Now) -> Vec<String> {
        let prefix = &self.prefix;
        let turns = self
            .destinations
            .iter_mut()
            .filter_map(|to| to.turn(events, history, prefix, now));
        turns.collect()
    }

    /// Returns the state of each destination for the `/status` response.
    pub fn status(&self, now: Now) -> Json {
        let one = |to: &Destination| {
            json!({
                "host": to.config.host,
                "port": to.config.port(),
                "connected": to.link.is_open(),
                "sent_until": to.written * to.config.interval * 1000,
                "behind": (now.wall / 1000 / to.config.interval).saturating_sub(to.written) * to.config.interval,
            })
        };
        self.destinations.iter().map(one).collect()
    }
}

impl Destination {
    /// Returns the index of the last interval that is assumed to have reached the server.
    fn sure(&self) -> u64 {
        self.recent.front().map_or(self.written, |(_, before)| *before)
    }

    fn turn(&mut self, events: &Events, history: &History, prefix: &str, now: Now) -> Option<String> {
        let broken = self.link.turn(events, now.steady);
        if broken.is_some() {
            self.written = self.sure();
            self.recent.clear();
        }
        if self.link.wants_more() {
            let next = self.next(history, now);
            self.more = next.is_some();
            if let Some((interval, window, date)) = next {
                self.recent.retain(|(at, _)| now.steady < at + UNSURE);
                self.recent.push_back((now.steady, self.written));
                self.written = interval;
                let points = lines::points(history, window, &self.config);
                let bytes = wire::bytes(&points, prefix, date, self.config.protocol);
                self.link.write(bytes, now.steady);
            }
        }
        broken.map(|why| format!("carbon server {}:{}: {why}", self.config.host, self.config.port()))
    }

    /// Finds the first interval after `last_written` that has samples. Returns its index, its range of scans
    /// and its Unix time in seconds.
    fn next(&self, history: &History, now: Now) -> Option<(u64, Window, u64)> {
        let interval = self.config.interval * 1000;
        let number = |at| now.past(at) / interval;
        // Skip the oldest scan, which has no earlier scan to compute rates from.
        let known = history.times().len();
        let (newest, at) = history
            .times()
            .enumerate()
            .take(known.saturating_sub(1))
            .take_while(|(_, at)| number(*at) > self.written)
            .last()?;
        // Shorten the interval by 10% to allow for jitter in the scan times.
        let begun = at.saturating_sub_unsigned(interval - interval / 10);
        let older = || history.times().enumerate().skip(newest + 1);
        let (oldest, before) = older().find(|(_, at)| *at <= begun).or_else(|| older().last())?;
        let window = Window {
            newest,
            oldest,
            ms: at.abs_diff(before),
        };
        Some((number(at), window, now.past(at) / 1000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cantal::history::tests::LIMITS;
    use crate::metrics::values::Value;
    use crate::sys::monotonic;
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    /// A carbon exporter with a simulated clock that can skip ahead, so that tests do not have to sleep.
    struct World {
        carbon: Carbon,
        history: History,
        poller: Poller,
        skipped: u64,
        /// Number of additional series with long names to record in each scan.
        others: usize,
    }

    impl World {
        fn now(&self) -> Now {
            let steady = monotonic::millis() + self.skipped;
            Now {
                wall: 1_900_000_000_000 + steady,
                steady,
            }
        }

        /// Simulates `count` scans two seconds apart, and sends the pending data after each scan. Returns the
        /// warnings.
        fn pass(&mut self, passes: u64) -> Vec<String> {
            let mut said = Vec::new();
            for _ in 0..passes {
                self.skipped += 2000;
                let now = self.now();
                self.history.begin(now.steady);
                self.history
                    .record(&[("metric", "load_avg_1min")], Value::Float(0.5));
                for other in 0..self.others {
                    let name = format!("{other}{}", "x".repeat(100));
                    self.history.record(&[("metric", &name)], Value::Integer(1));
                }
                said.extend(self.turn());
            }
            said
        }

        fn turn(&mut self) -> Vec<String> {
            let mut events = Events::new();
            let mut said = Vec::new();
            for _ in 0..50 {
                self.poller.wait(&mut events, Some(0)).unwrap();
                said.extend(self.carbon.turn(&events, &self.history, self.now()));
            }
            said
        }
    }

    fn world(port: u16) -> World {
        let dir = crate::sys::fs::Scratch::new(&std::env::temp_dir(), "carbon").unwrap();
        let text = format!("host: 127.0.0.1\nport: {port}\n");
        std::fs::write(dir.path().join("a.carbon.yaml"), text).unwrap();
        let poller = Poller::new().unwrap();
        let steady = monotonic::millis();
        let now = Now {
            wall: 1_900_000_000_000 + steady,
            steady,
        };
        let mut carbon = Carbon::new(Some("prod"), "vm.example", &poller, 100);
        assert_eq!(carbon.load(dir.path(), now), Vec::<String>::new());
        World {
            carbon,
            history: History::new(LIMITS),
            poller,
            skipped: 0,
            others: 0,
        }
    }

    /// Returns the timestamps of the plaintext lines received so far on `stream`.
    fn dates(stream: &mut TcpStream) -> Vec<u64> {
        stream.set_nonblocking(true).unwrap();
        let mut text = Vec::new();
        let _ = stream.read_to_end(&mut text);
        let text = String::from_utf8(text).unwrap();
        let date = |line: &str| {
            let rest = line
                .strip_prefix("cantal.prod.vm_example.machine.load_avg_1min 0.5 ")
                .unwrap();
            rest.parse().unwrap()
        };
        text.lines().map(date).collect()
    }

    #[test]
    fn what_a_server_missed_is_sent_when_it_is_back() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut world = world(address.port());
        world.pass(11);
        let (mut server, _) = listener.accept().unwrap();
        let first = dates(&mut server);
        // 22 seconds cover two or three intervals, depending on their alignment.
        assert!((2..=3).contains(&first.len()), "{first:?}");
        // The server goes down for five minutes.
        drop((server, listener));
        let said = world.pass(150);
        assert!(
            said.iter().any(|line| line.contains("Connection refused")),
            "{said:?}"
        );
        assert!(said.len() < 30, "{} attempts", said.len());
        let listener = TcpListener::bind(address).unwrap();
        world.pass(20);
        let (mut server, _) = listener.accept().unwrap();
        world.turn();
        let mut all = first;
        all.extend(dates(&mut server));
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
    fn a_server_that_does_not_read_is_left_and_takes_no_memory() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut world = world(listener.local_addr().unwrap().port());
        // This produces 1.5 MB per interval. The kernel's socket buffers absorb the first few intervals.
        world.others = 10_000;
        let said = world.pass(100);
        assert!(
            said.iter().any(|line| line.contains("is not reading data")),
            "{said:?}"
        );
    }

    #[test]
    fn the_configuration_is_read_again_and_wrong_files_change_nothing() {
        let dir = crate::sys::fs::Scratch::new(&std::env::temp_dir(), "carbon").unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        let mut carbon = Carbon::new(None, "vm", &Poller::new().unwrap(), 100);
        let now = |wall| Now { wall, steady: wall };
        write("a.carbon.yaml", "host: 10.1.0.1\n");
        write("b.carbon.yaml", "host: 10.1.0.2\ninterval: 5\n");
        assert_eq!(carbon.load(dir.path(), now(1_000_000)), Vec::<String>::new());
        write("a.carbon.yaml", "hosst: 10.1.0.1\n");
        write("b.carbon.yaml", "host: 10.1.0.2\ninterval: 2\n");
        write("c.carbon.yaml", "interval: 2\n");
        let wrong = carbon.load(dir.path(), now(1_060_000));
        assert_eq!(wrong.len(), 2, "{wrong:?}");
        assert!(wrong[0].contains("a.carbon.yaml:1"), "{}", wrong[0]);
        assert!(
            wrong[0].ends_with(" of the carbon server; keeping the previous settings for this carbon server"),
            "{}",
            wrong[0]
        );
        assert!(wrong[1].contains("c.carbon.yaml:1") && wrong[1].contains("no metrics are sent"));
        // The reconfigured destination resumes at the same point in time.
        let all: Vec<_> = carbon
            .destinations
            .iter()
            .map(|to| (&*to.config.host, to.written))
            .collect();
        assert_eq!(all, [("10.1.0.1", 100), ("10.1.0.2", 500)]);
        std::fs::remove_file(dir.path().join("a.carbon.yaml")).unwrap();
        carbon.load(dir.path(), now(1_060_000));
        assert_eq!(carbon.destinations.len(), 1);
    }
}
