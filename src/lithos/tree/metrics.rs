//! Publishes the supervisor's counters in metrics files for cantal and other readers. The files are
//! `RUNTIME/metrics.meta` and `RUNTIME/metrics.values`, unless `CANTAL_PATH` overrides the location.
//!
//! Updating a value is a store to shared memory and needs no system call. Metrics never wake the supervisor,
//! so this module publishes start times instead of uptimes.

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use super::lifecycle::figures::{Counts, Figures};
use crate::metrics::instance::Instance;
use crate::metrics::meta::MAX_FIELDS;
use crate::metrics::{Kind, Metric, Writer};

/// The name and kind of a metric, with accessors for its value in a counters struct `T`.
struct Column<T> {
    name: &'static str,
    kind: Kind,
    get: fn(&T) -> u64,
    set: fn(&mut T, u64),
}

const fn counter<T>(name: &'static str, get: fn(&T) -> u64, set: fn(&mut T, u64)) -> Column<T> {
    let kind = Kind::Counter;
    Column { name, kind, get, set }
}

const fn level<T>(name: &'static str, get: fn(&T) -> u64) -> Column<T> {
    Column {
        name,
        kind: Kind::Signed,
        get,
        // Gauges describe the current state, so they are not restored from a previous supervisor.
        set: |_, _| {},
    }
}

/// The metrics of the `master` group.
const MASTER: [Column<Figures>; 5] = [
    counter("restarts", |f| f.restarts, |f, v| f.restarts = v),
    level("sandboxes", |f| f.sandboxes),
    level("containers", |f| f.containers),
    level("queue", |f| f.queue),
    counter("turns", |f| f.turns, |f, v| f.turns = v),
];

/// Additional metrics of the `containers` group: the number of stray containers, and `standbys`, which is
/// always 0 and exists only for compatibility with existing readers.
const OTHERS: [Column<Figures>; 2] = [level("unknown", |f| f.unknown), level("standbys", |_| 0)];

/// The metrics of the `containers` group and of each `processes.SANDBOX.PROCESS` group.
const COUNTS: [Column<Counts>; 7] = [
    counter("started", |c| c.started, |c, v| c.started = v),
    counter("deaths", |c| c.deaths, |c, v| c.deaths = v),
    counter("failures", |c| c.failures, |c, v| c.failures = v),
    level("running", |c| c.running),
    counter("restarts", |c| c.restarts, |c, v| c.restarts = v),
    counter("ooms", |c| c.ooms, |c, v| c.ooms = v),
    counter("unhealthy", |c| c.unhealthy, |c, v| c.unhealthy = v),
];

/// The name of the per-process metric that holds the latest start time as a Unix timestamp in seconds. The
/// value is 0 if no instance is running.
const START_TIME: &str = "start_time_seconds";
/// The number of global metrics, which precede the per-process metrics in the files.
const FIRST: usize = MASTER.len() + COUNTS.len() + OTHERS.len();
/// The number of metrics for each processes file entry.
const WIDTH: usize = COUNTS.len() + 1;

/// An instance's `SANDBOX/PROCESS` key and index.
pub type Name = (String, u32);
/// An instance's status and the time of its last start or exit, in milliseconds of the monotonic clock.
type Fares = (Instance, u64);

/// Writes the supervisor's counters and instance statuses to its metrics files.
#[derive(Debug)]
pub struct Publisher {
    prefix: PathBuf,
    writer: Option<Writer>,
    tried: bool,
    /// The published processes file entries in file order, each with its cached last start time.
    entries: Vec<(String, Start)>,
    /// The published instances, each with the status that was last written.
    instances: Vec<(Name, Option<Fares>)>,
}

/// A start time, both in monotonic milliseconds and as a Unix timestamp in seconds.
#[derive(Debug, Clone, Copy, Default)]
struct Start {
    monotonic: u64,
    calendar: i64,
}

impl Publisher {
    /// Creates a publisher. The files are opened by the first call to `publish` or `restore_counters`.
    pub fn new(prefix: PathBuf) -> Publisher {
        Publisher {
            prefix,
            writer: None,
            tried: false,
            entries: Vec::new(),
            instances: Vec::new(),
        }
    }

    /// Adds the counter values from the metrics files that a crashed supervisor left behind.
    pub fn recall(&mut self, figures: &mut Figures, instances: Vec<Name>) -> Result<(), String> {
        self.open(figures, instances)?;
        let Some(writer) = &self.writer else { return Ok(()) };
        for (index, column) in MASTER.iter().enumerate() {
            (column.set)(figures, (column.get)(figures) + writer.get(index));
        }
        let add = |counts: &mut Counts, first: usize| {
            for (index, column) in COUNTS.iter().enumerate() {
                (column.set)(counts, (column.get)(counts) + writer.get(first + index));
            }
        };
        add(&mut figures.total, MASTER.len());
        for (place, counts) in figures.entries.values_mut().enumerate() {
            add(counts, FIRST + place * WIDTH);
        }
        Ok(())
    }

    /// Writes all metrics. `now` is the current monotonic time in milliseconds.
    ///
    /// The files are recreated when the set of entries or instances changes. A failure to create them is
    /// returned only once for each such set, and the message includes the file path.
    pub fn publish<'a>(
        &mut self,
        figures: &Figures,
        instances: impl Iterator<Item = (&'a str, u32, Fares)> + Clone,
        now: u64,
    ) -> Result<(), String> {
        if self.is_outdated(figures, instances.clone()) {
            self.open(figures, names(instances.clone()))?;
        }
        let Some(writer) = &self.writer else { return Ok(()) };
        let counts = |first: usize, counts: &Counts| {
            for (index, column) in COUNTS.iter().enumerate() {
                writer.set(first + index, (column.get)(counts) as i64);
            }
        };
        for (index, column) in MASTER.iter().enumerate() {
            writer.set(index, (column.get)(figures) as i64);
        }
        counts(MASTER.len(), &figures.total);
        for (i, column) in OTHERS.iter().enumerate() {
            writer.set(FIRST - OTHERS.len() + i, (column.get)(figures) as i64);
        }
        for (place, (of_entry, (_, start))) in figures.entries.values().zip(&mut self.entries).enumerate() {
            let first = FIRST + place * WIDTH;
            counts(first, of_entry);
            if start.monotonic != of_entry.last_start {
                *start = Start::new(of_entry.last_start, now);
            }
            let shown = if of_entry.running > 0 { start.calendar } else { 0 };
            writer.set(first + COUNTS.len(), shown);
        }
        let numbers = FIRST + self.entries.len() * WIDTH;
        for (index, ((_, shown), (.., fares))) in self.instances.iter_mut().zip(instances).enumerate() {
            // Skip unchanged statuses, which are the majority, because formatting is slower than comparing.
            if *shown != Some(fares) {
                *shown = Some(fares);
                writer.set_state(numbers, index, millis(fares.1, now), &fares.0.to_string());
            }
        }
        Ok(())
    }

    /// Deletes the metrics files.
    pub fn remove(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.remove();
        }
    }

    fn is_outdated<'a>(
        &self,
        figures: &Figures,
        instances: impl Iterator<Item = (&'a str, u32, Fares)>,
    ) -> bool {
        let shown = self.entries.iter().map(|(key, _)| key);
        if !self.tried || !figures.entries.keys().eq(shown) {
            return true;
        }
        let shown = self
            .instances
            .iter()
            .map(|((key, index), _)| (key.as_str(), *index));
        !instances
            .map(|(key, index, _)| (key, index))
            .take(most(figures))
            .eq(shown)
    }

    fn open(&mut self, figures: &Figures, mut instances: Vec<Name>) -> Result<(), String> {
        instances.truncate(most(figures));
        self.entries = figures
            .entries
            .keys()
            .map(|key| (key.clone(), Start::default()))
            .collect();
        self.tried = true;
        // Drop the old writer first, because only one writer may map the files at a time.
        self.writer = None;
        let mut metrics = metrics(figures.entries.keys());
        let states = instances
            .iter()
            .map(|(key, index)| Metric::state(&format!("{key}.{index}")));
        metrics.extend(states);
        self.instances = instances.into_iter().map(|name| (name, None)).collect();
        self.writer = Some(Writer::open(&self.prefix, &metrics).map_err(|e| {
            format!(
                "cannot create the metrics files: {e}; containers keep running, but their status \
                     is not reported to cantal and verwalter"
            )
        })?);
        Ok(())
    }
}

impl Start {
    fn new(monotonic: u64, now: u64) -> Start {
        let calendar = i64::try_from(millis(monotonic, now) / 1000).unwrap_or(i64::MAX);
        Start { monotonic, calendar }
    }
}

/// Converts the monotonic time `moment` to milliseconds since the Unix epoch. `now` is the current monotonic
/// time.
fn millis(moment: u64, now: u64) -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let millis = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
    millis.saturating_sub(now.saturating_sub(moment))
}

/// Collects the instance names in the form that `restore_counters` expects.
pub fn names<'a>(instances: impl Iterator<Item = (&'a str, u32, Fares)>) -> Vec<Name> {
    instances
        .map(|(key, index, _)| (key.to_string(), index))
        .collect()
}

/// Returns the number of instance statuses that fit in the metrics files. Readers reject files with more than
/// `MAX_FIELDS` fields.
fn most(figures: &Figures) -> usize {
    MAX_FIELDS.saturating_sub(FIRST + figures.entries.len() * WIDTH)
}

/// Returns the definitions of all numeric metrics, in the order of their values in the file.
fn metrics<'a>(keys: impl Iterator<Item = &'a String>) -> Vec<Metric> {
    let mut all: Vec<Metric> = MASTER.iter().map(|column| metric("master", column)).collect();
    all.extend(COUNTS.iter().map(|column| metric("containers", column)));
    all.extend(OTHERS.iter().map(|column| metric("containers", column)));
    for key in keys {
        let group = format!("processes.{}", key.replacen('/', ".", 1));
        all.extend(COUNTS.iter().map(|column| metric(&group, column)));
        all.push(Metric::level(&group, START_TIME));
    }
    all
}

fn metric<T>(group: &str, column: &Column<T>) -> Metric {
    match column.kind {
        Kind::Counter => Metric::counter(group, column.name),
        _ => Metric::level(group, column.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::meta;
    use crate::metrics::values::{decode, Value};
    use crate::sys::fs::tests::Temp;
    use std::iter::empty;

    fn figures() -> Figures {
        let mut figures = Figures {
            restarts: 1,
            containers: 2,
            ..Figures::default()
        };
        figures.count("app/web", |c| {
            c.started += 3;
            c.running += 2;
            c.last_start = 10_000;
        });
        figures
    }

    /// Reads the published values, each with its JSON description.
    fn read(dir: &Temp) -> Vec<(String, Value)> {
        let text = std::fs::read_to_string(dir.0.join("m.meta")).unwrap();
        let bytes = std::fs::read(dir.0.join("m.values")).unwrap();
        let fields = meta::parse(&text).unwrap();
        let values = decode(&fields, &bytes).unwrap();
        let named = |(index, value): (usize, Value)| (fields[index].json.clone(), value);
        values.into_iter().map(named).collect()
    }

    fn value(all: &[(String, Value)], group: &str, metric: &str) -> Option<Value> {
        let json = crate::metrics::Description::new(group, metric).to_json();
        all.iter()
            .find(|(key, _)| *key == json)
            .map(|(_, value)| value.clone())
    }

    #[test]
    fn counts_and_levels_are_published() {
        let dir = Temp::new();
        let mut publisher = Publisher::new(dir.0.join("m"));
        publisher.publish(&figures(), empty(), 11_000).unwrap();
        let all = read(&dir);
        assert_eq!(all.len(), FIRST + WIDTH);
        assert_eq!(value(&all, "master", "containers"), Some(Value::Integer(2)));
        assert_eq!(value(&all, "containers", "started"), Some(Value::Counter(3)));
        assert_eq!(
            value(&all, "processes.app.web", "running"),
            Some(Value::Integer(2))
        );
        let Some(Value::Integer(start)) = value(&all, "processes.app.web", START_TIME) else {
            panic!("no start time");
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
        assert!(
            (now - 4..=now).contains(&start),
            "{start} is not about a second before {now}"
        );
        publisher.remove();
        assert_eq!(std::fs::read_dir(&dir.0).unwrap().count(), 0);
    }

    #[test]
    fn counters_of_a_tree_that_died_go_on_levels_do_not() {
        let dir = Temp::new();
        Publisher::new(dir.0.join("m"))
            .publish(&figures(), empty(), 11_000)
            .unwrap();
        let mut next = Figures::default();
        next.entries.insert("app/web".into(), Counts::default());
        let mut publisher = Publisher::new(dir.0.join("m"));
        publisher.recall(&mut next, Vec::new()).unwrap();
        assert_eq!((next.restarts, next.containers, next.total.started), (1, 0, 3));
        let web = next.entries["app/web"];
        assert_eq!((web.started, web.running), (3, 0));
    }

    #[test]
    fn a_process_that_comes_or_goes_changes_the_set() {
        let dir = Temp::new();
        let mut publisher = Publisher::new(dir.0.join("m"));
        let mut figures = figures();
        publisher.publish(&figures, empty(), 0).unwrap();
        figures.entries.insert("app/mail".into(), Counts::default());
        publisher.publish(&figures, empty(), 0).unwrap();
        assert_eq!(
            value(&read(&dir), "processes.app.mail", "started"),
            Some(Value::Counter(0))
        );
        assert_eq!(
            value(&read(&dir), "processes.app.web", "started"),
            Some(Value::Counter(3))
        );
        figures.entries.remove("app/web");
        publisher.publish(&figures, empty(), 0).unwrap();
        assert_eq!(value(&read(&dir), "processes.app.web", "started"), None);
    }

    #[test]
    fn instances_tell_how_they_fare() {
        let dir = Temp::new();
        let mut publisher = Publisher::new(dir.0.join("m"));
        let text = "restarting, exit code 1, 2 restarts, every 3 s";
        let crashing = crate::metrics::instance::parse(text).unwrap();
        let states = |dir: &Temp| -> Vec<_> {
            let states = read(dir).into_iter().filter_map(|(key, value)| match value {
                Value::State(since, text) => Some((key, since > 0, text)),
                _ => None,
            });
            states.collect()
        };
        let one = [("app/web", 0, (crashing, 9000))];
        publisher.publish(&figures(), one.into_iter(), 11_000).unwrap();
        let name = |index: u32| format!("{{\"state\":\"app/web.{index}\"}}");
        assert_eq!(states(&dir), [(name(0), true, text.into())]);
        let two = [one[0], ("app/web", 1, (crashing, 9000))];
        publisher.publish(&figures(), two.into_iter(), 11_000).unwrap();
        assert_eq!(states(&dir).len(), 2);
        assert_eq!(
            value(&read(&dir), "processes.app.web", "started"),
            Some(Value::Counter(3))
        );
    }

    #[test]
    fn an_impossible_place_is_said_once() {
        let mut publisher = Publisher::new("/proc/none/m".into());
        let error = publisher.publish(&figures(), empty(), 0).unwrap_err();
        assert!(error.contains("/proc/none/m.tmp"), "{error}");
        publisher.publish(&figures(), empty(), 0).unwrap();
    }
}
