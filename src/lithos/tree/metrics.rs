//! Publishes the supervisor's counters in metrics files for cantal and other readers. The files are
//! `RUNTIME/metrics.meta` and `RUNTIME/metrics.values`, unless `CANTAL_PATH` overrides the location.
//!
//! Updating a value is a store to shared memory and needs no system call. Metrics never wake the supervisor,
//! so this module publishes start times instead of uptimes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use common::metrics::instance::InstanceStateMetric;
use common::metrics::instance_files::{FailingChecks, publish_failing_checks};
use common::metrics::job::{self, JobStatusMap};
use common::metrics::meta::MAX_FIELDS;
use common::metrics::{MetricFieldKind, MetricsWriter, PublishedMetricSpec};
use sys::time::{MonotonicTime, UnixTime};

use super::lifecycle::counters::{ContainerStartExitCounters, SupervisorCounters};

/// The name and kind of a metric, with accessors for its value in a counters struct `T`.
struct CounterMetricAccessor<T> {
    name: &'static str,
    kind: MetricFieldKind,
    get: fn(&T) -> u64,
    set: fn(&mut T, u64),
}

const fn counter<T>(
    name: &'static str,
    get: fn(&T) -> u64,
    set: fn(&mut T, u64),
) -> CounterMetricAccessor<T> {
    let kind = MetricFieldKind::Counter;
    CounterMetricAccessor { name, kind, get, set }
}

const fn gauge<T>(name: &'static str, get: fn(&T) -> u64) -> CounterMetricAccessor<T> {
    CounterMetricAccessor {
        name,
        kind: MetricFieldKind::Signed,
        get,
        // Gauges describe the current state, so they are not restored from a previous supervisor.
        set: |_, _| {},
    }
}

/// The metrics about `lithos_tree` itself, which are published with the label `group=master`.
const MASTER_METRICS: [CounterMetricAccessor<SupervisorCounters>; 5] = [
    counter("restarts", |f| f.restarts, |f, v| f.restarts = v),
    gauge("sandboxes", |f| f.sandboxes),
    gauge("containers", |f| f.containers),
    gauge("queue", |f| f.queue),
    counter("turns", |f| f.turns, |f, v| f.turns = v),
];

/// Additional metrics with the label `group=containers`. `unknown` is the number of `lithos_knot` processes that
/// this supervisor does not manage.
const EXTRA_CONTAINER_METRICS: [CounterMetricAccessor<SupervisorCounters>; 1] =
    [gauge("unknown", |f| f.unknown)];

/// The container counters. They are published as totals with the label `group=containers`, and for each
/// processes file entry with the label `group=processes.SANDBOX.PROCESS`.
const COUNTER_METRICS: [CounterMetricAccessor<ContainerStartExitCounters>; 7] = [
    counter("started", |c| c.started, |c, v| c.started = v),
    counter("deaths", |c| c.deaths, |c, v| c.deaths = v),
    counter("failures", |c| c.failures, |c, v| c.failures = v),
    gauge("running", |c| c.running),
    counter("restarts", |c| c.restarts, |c, v| c.restarts = v),
    counter("ooms", |c| c.ooms, |c, v| c.ooms = v),
    counter("unhealthy", |c| c.unhealthy, |c, v| c.unhealthy = v),
];

/// The name of the per-process metric that holds the latest start time as a Unix timestamp in seconds. The
/// value is 0 if no instance is running.
const START_TIME_METRIC: &str = "start_time_seconds";
/// The number of metrics that describe the whole supervisor. In the metrics files, they precede the metrics
/// of the individual processes file entries.
const GLOBAL_METRIC_COUNT: usize =
    MASTER_METRICS.len() + COUNTER_METRICS.len() + EXTRA_CONTAINER_METRICS.len();
/// The number of metrics for each processes file entry.
const METRICS_PER_PROCESS: usize = COUNTER_METRICS.len() + 1;

/// An instance's `SANDBOX/PROCESS` key and index.
pub type IndexedInstanceName = (String, u32);
/// An instance's status and the time of its last start or exit.
type TimestampedInstanceStatus = (InstanceStateMetric, MonotonicTime);

/// Writes the supervisor's counters and instance statuses to its metrics files.
#[derive(Debug)]
pub struct SupervisorMetricsPublisher {
    prefix: PathBuf,
    writer: Option<MetricsWriter>,
    open_attempted: bool,
    /// The processes file entries that have metrics, in their order in the metrics files. Each is paired with
    /// its cached last start time.
    entries: Vec<(String, CachedStartTime)>,
    /// The published instances, each with the status that was last written.
    instances: Vec<(IndexedInstanceName, Option<TimestampedInstanceStatus>)>,
    releases: BTreeMap<IndexedInstanceName, String>,
    /// The job statuses that were last written.
    jobs: Option<JobStatusMap>,
    checks: Option<FailingChecks>,
}

/// A start time, both on the monotonic clock and as a Unix timestamp in seconds.
#[derive(Debug, Clone, Copy, Default)]
struct CachedStartTime {
    monotonic: MonotonicTime,
    unix_secs: i64,
}

impl SupervisorMetricsPublisher {
    /// Creates a publisher. The files are opened by the first call to `publish` or `restore_counters`.
    pub fn new(prefix: PathBuf) -> SupervisorMetricsPublisher {
        SupervisorMetricsPublisher {
            prefix,
            writer: None,
            open_attempted: false,
            entries: Vec::new(),
            instances: Vec::new(),
            releases: BTreeMap::new(),
            jobs: None,
            checks: None,
        }
    }

    /// Adds the counter values from the metrics files that a crashed supervisor left behind.
    pub fn restore_counters(
        &mut self,
        figures: &mut SupervisorCounters,
        instances: Vec<IndexedInstanceName>,
    ) -> Result<(), String> {
        self.open(figures, instances)?;
        let Some(writer) = &self.writer else { return Ok(()) };
        for (index, field) in MASTER_METRICS.iter().enumerate() {
            (field.set)(figures, (field.get)(figures) + writer.get(index));
        }
        let add = |counts: &mut ContainerStartExitCounters, first: usize| {
            for (index, field) in COUNTER_METRICS.iter().enumerate() {
                (field.set)(counts, (field.get)(counts) + writer.get(first + index));
            }
        };
        add(&mut figures.total, MASTER_METRICS.len());
        for (position, counts) in figures.entries.values_mut().enumerate() {
            add(counts, GLOBAL_METRIC_COUNT + position * METRICS_PER_PROCESS);
        }
        Ok(())
    }

    /// Sets the `release` labels of the instance statuses. After a change, `publish` recreates the files.
    pub fn set_releases<'a>(&mut self, releases: impl Iterator<Item = (&'a str, u32, &'a str)>) {
        let releases = Vec::from_iter(releases);
        let published = self
            .releases
            .iter()
            .map(|((key, index), release)| (key.as_str(), *index, release.as_str()));
        if !releases.iter().copied().eq(published) {
            self.releases = releases
                .into_iter()
                .map(|(key, index, release)| ((key.into(), index), release.into()))
                .collect();
            self.open_attempted = false;
        }
    }

    /// Writes all metrics.
    ///
    /// The metrics files are recreated when the set of processes file entries or instances changes. If that
    /// fails, the error is returned once and is not repeated until the set changes again. The error message
    /// includes the file path.
    pub fn publish<'a>(
        &mut self,
        figures: &SupervisorCounters,
        instances: impl Iterator<Item = (&'a str, u32, TimestampedInstanceStatus)> + Clone,
        now: MonotonicTime,
    ) -> Result<(), String> {
        let mut has_changed = self.is_outdated(figures, instances.clone());
        if has_changed {
            self.open(figures, instance_names(instances.clone()))?;
        }
        let Some(writer) = &self.writer else { return Ok(()) };
        let counts = |first: usize, counts: &ContainerStartExitCounters| {
            for (index, field) in COUNTER_METRICS.iter().enumerate() {
                writer.set(first + index, (field.get)(counts) as i64);
            }
        };
        for (index, field) in MASTER_METRICS.iter().enumerate() {
            writer.set(index, (field.get)(figures) as i64);
        }
        counts(MASTER_METRICS.len(), &figures.total);
        for (i, field) in EXTRA_CONTAINER_METRICS.iter().enumerate() {
            writer.set(
                GLOBAL_METRIC_COUNT - EXTRA_CONTAINER_METRICS.len() + i,
                (field.get)(figures) as i64,
            );
        }
        for (position, (entry_counters, (_, start))) in
            figures.entries.values().zip(&mut self.entries).enumerate()
        {
            let first = GLOBAL_METRIC_COUNT + position * METRICS_PER_PROCESS;
            counts(first, entry_counters);
            if start.monotonic != entry_counters.last_start {
                *start = CachedStartTime::new(entry_counters.last_start, now);
            }
            let published = if entry_counters.running > 0 {
                start.unix_secs
            } else {
                0
            };
            writer.set(first + COUNTER_METRICS.len(), published);
        }
        let numeric_count = GLOBAL_METRIC_COUNT + self.entries.len() * METRICS_PER_PROCESS;
        for (index, ((_, published), (.., status))) in self.instances.iter_mut().zip(instances).enumerate() {
            // Skip an instance whose status has not changed, which is the common case. Comparing a status is
            // faster than formatting it.
            if *published != Some(status) {
                (*published, has_changed) = (Some(status), true);
                writer.set_state(
                    numeric_count,
                    index,
                    to_unix_time(status.1, now),
                    &status.0.to_string(),
                );
            }
        }
        if has_changed {
            writer.notify_readers();
        }
        Ok(())
    }

    /// Writes the job statuses if they have changed. A failed write is retried only after the next change.
    pub fn publish_jobs(&mut self, jobs: JobStatusMap) -> Result<(), String> {
        if self.jobs.as_ref() == Some(&jobs) {
            return Ok(());
        }
        job::publish(&self.prefix, self.jobs.insert(jobs)).map_err(|e| {
            format!("cannot publish the status of jobs in {}.jobs: {e}; check free space and permissions in its directory", self.prefix.display())
        })?;
        self.writer.iter().for_each(MetricsWriter::notify_readers);
        Ok(())
    }

    /// Like `publish_jobs`, for the failing checks.
    pub fn publish_checks(&mut self, checks: FailingChecks) -> Result<(), String> {
        if self.checks.as_ref() == Some(&checks) {
            return Ok(());
        }
        publish_failing_checks(&self.prefix, self.checks.insert(checks)).map_err(|e| {
            format!("cannot publish the failing checks in {}.checks: {e}; check free space and permissions in its directory", self.prefix.display())
        })?;
        self.writer.iter().for_each(MetricsWriter::notify_readers);
        Ok(())
    }

    pub fn prefix(&self) -> &Path {
        &self.prefix
    }

    /// Deletes the metrics files.
    pub fn remove(&mut self) {
        let _ = self.publish_checks(FailingChecks::new());
        let _ = self.publish_jobs(JobStatusMap::new());
        if let Some(writer) = self.writer.take() {
            writer.remove();
        }
    }

    fn is_outdated<'a>(
        &self,
        figures: &SupervisorCounters,
        instances: impl Iterator<Item = (&'a str, u32, TimestampedInstanceStatus)>,
    ) -> bool {
        let published = self.entries.iter().map(|(key, _)| key);
        if !self.open_attempted || !figures.entries.keys().eq(published) {
            return true;
        }
        let published = self
            .instances
            .iter()
            .map(|((key, index), _)| (key.as_str(), *index));
        !instances
            .map(|(key, index, _)| (key, index))
            .take(max_instances(figures))
            .eq(published)
    }

    fn open(
        &mut self,
        figures: &SupervisorCounters,
        mut instances: Vec<IndexedInstanceName>,
    ) -> Result<(), String> {
        instances.truncate(max_instances(figures));
        self.entries = figures
            .entries
            .keys()
            .map(|key| (key.clone(), CachedStartTime::default()))
            .collect();
        self.open_attempted = true;
        // Drop the old writer first, because only one writer may map the files at a time.
        self.writer = None;
        let mut metrics = metric_definitions(figures.entries.keys());
        let states = instances.iter().map(|name @ (key, index)| {
            let mut spec = PublishedMetricSpec::state(&format!("{key}.{index}"));
            if let Some(release) = self.releases.get(name) {
                spec.description.0.push(("release".into(), release.clone()));
            }
            spec
        });
        metrics.extend(states);
        self.instances = instances.into_iter().map(|name| (name, None)).collect();
        self.writer = Some(MetricsWriter::open(&self.prefix, &metrics).map_err(|e| {
            format!(
                "cannot create the metrics files, so cantal and verwalter cannot see the status of \
                 containers: {e}; check free space and permissions in runtime-dir (default /run/lithos)"
            )
        })?);
        Ok(())
    }
}

impl CachedStartTime {
    fn new(monotonic: MonotonicTime, now: MonotonicTime) -> CachedStartTime {
        let unix_secs = i64::try_from(to_unix_time(monotonic, now).as_secs()).unwrap_or(i64::MAX);
        CachedStartTime { monotonic, unix_secs }
    }
}

/// Converts `moment` to wall-clock time. `now` is the current monotonic time.
fn to_unix_time(moment: MonotonicTime, now: MonotonicTime) -> UnixTime {
    UnixTime::now() - now.duration_since(moment)
}

/// Collects the instance names in the form that `restore_counters` expects.
pub fn instance_names<'a>(
    instances: impl Iterator<Item = (&'a str, u32, TimestampedInstanceStatus)>,
) -> Vec<IndexedInstanceName> {
    instances
        .map(|(key, index, _)| (key.to_string(), index))
        .collect()
}

/// Returns the number of instance statuses that fit in the metrics files. Readers reject files with more than
/// `MAX_FIELDS` fields.
fn max_instances(figures: &SupervisorCounters) -> usize {
    MAX_FIELDS.saturating_sub(GLOBAL_METRIC_COUNT + figures.entries.len() * METRICS_PER_PROCESS)
}

/// Returns the definitions of all numeric metrics, in the order of their values in the file.
fn metric_definitions<'a>(keys: impl Iterator<Item = &'a String>) -> Vec<PublishedMetricSpec> {
    let mut all: Vec<PublishedMetricSpec> = MASTER_METRICS
        .iter()
        .map(|field| metric("master", field))
        .collect();
    all.extend(COUNTER_METRICS.iter().map(|field| metric("containers", field)));
    all.extend(
        EXTRA_CONTAINER_METRICS
            .iter()
            .map(|field| metric("containers", field)),
    );
    for key in keys {
        let group = format!("processes.{}", key.replacen('/', ".", 1));
        all.extend(COUNTER_METRICS.iter().map(|field| metric(&group, field)));
        all.push(PublishedMetricSpec::level(&group, START_TIME_METRIC));
    }
    all
}

fn metric<T>(group: &str, field: &CounterMetricAccessor<T>) -> PublishedMetricSpec {
    match field.kind {
        MetricFieldKind::Counter => PublishedMetricSpec::counter(group, field.name),
        _ => PublishedMetricSpec::level(group, field.name),
    }
}

#[cfg(test)]
mod tests {
    use std::iter::empty;

    use common::metrics::meta;
    use common::metrics::values::{MetricValue, decode};
    use sys::testing::TestTempDir;

    use super::*;

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    fn sample_counters() -> SupervisorCounters {
        let mut figures = SupervisorCounters {
            restarts: 1,
            containers: 2,
            ..SupervisorCounters::default()
        };
        figures.update("app/web", |c| {
            c.started += 3;
            c.running += 2;
            c.last_start = at(10_000);
        });
        figures
    }

    /// Reads the published values, each with its JSON description.
    fn read(dir: &TestTempDir) -> Vec<(String, MetricValue)> {
        let text = std::fs::read_to_string(dir.0.join("m.meta")).unwrap();
        let bytes = std::fs::read(dir.0.join("m.values")).unwrap();
        let fields = meta::parse(&text).unwrap();
        let values = decode(&fields, &bytes).unwrap();
        let named = |(index, value): (usize, MetricValue)| (fields[index].json.clone(), value);
        values.into_iter().map(named).collect()
    }

    fn value(all: &[(String, MetricValue)], group: &str, metric: &str) -> Option<MetricValue> {
        let json = common::metrics::MetricLabels::new(group, metric).to_json();
        all.iter()
            .find(|(key, _)| *key == json)
            .map(|(_, value)| value.clone())
    }

    #[test]
    fn publishes_counters_and_gauges() {
        let dir = TestTempDir::new();
        let mut publisher = SupervisorMetricsPublisher::new(dir.0.join("m"));
        publisher
            .publish(&sample_counters(), empty(), at(11_000))
            .unwrap();
        let all = read(&dir);
        assert_eq!(all.len(), GLOBAL_METRIC_COUNT + METRICS_PER_PROCESS);
        assert_eq!(value(&all, "master", "containers"), Some(MetricValue::Integer(2)));
        assert_eq!(
            value(&all, "containers", "started"),
            Some(MetricValue::Counter(3))
        );
        assert_eq!(
            value(&all, "processes.app.web", "running"),
            Some(MetricValue::Integer(2))
        );
        let Some(MetricValue::Integer(start)) = value(&all, "processes.app.web", START_TIME_METRIC) else {
            panic!("no start time");
        };
        let now = UnixTime::now().as_secs() as i64;
        assert!(
            (now - 4..=now).contains(&start),
            "{start} is not about a second before {now}"
        );
        publisher.remove();
        assert_eq!(std::fs::read_dir(&dir.0).unwrap().count(), 0);
    }

    #[test]
    fn restores_counters_but_not_gauges_after_crash() {
        let dir = TestTempDir::new();
        SupervisorMetricsPublisher::new(dir.0.join("m"))
            .publish(&sample_counters(), empty(), at(11_000))
            .unwrap();
        let mut next = SupervisorCounters::default();
        next.entries
            .insert("app/web".into(), ContainerStartExitCounters::default());
        let mut publisher = SupervisorMetricsPublisher::new(dir.0.join("m"));
        publisher.restore_counters(&mut next, Vec::new()).unwrap();
        assert_eq!((next.restarts, next.containers, next.total.started), (1, 0, 3));
        let web = next.entries["app/web"];
        assert_eq!((web.started, web.running), (3, 0));
    }

    #[test]
    fn recreates_files_when_entries_change() {
        let dir = TestTempDir::new();
        let mut publisher = SupervisorMetricsPublisher::new(dir.0.join("m"));
        let mut figures = sample_counters();
        publisher.publish(&figures, empty(), at(0)).unwrap();
        figures
            .entries
            .insert("app/mail".into(), ContainerStartExitCounters::default());
        publisher.publish(&figures, empty(), at(0)).unwrap();
        assert_eq!(
            value(&read(&dir), "processes.app.mail", "started"),
            Some(MetricValue::Counter(0))
        );
        assert_eq!(
            value(&read(&dir), "processes.app.web", "started"),
            Some(MetricValue::Counter(3))
        );
        figures.entries.remove("app/web");
        publisher.publish(&figures, empty(), at(0)).unwrap();
        assert_eq!(value(&read(&dir), "processes.app.web", "started"), None);
    }

    #[test]
    fn publishes_instance_statuses() {
        let dir = TestTempDir::new();
        let mut publisher = SupervisorMetricsPublisher::new(dir.0.join("m"));
        let text = "restarting, exit code 1, 2 restarts, every 3 s";
        let crashing = common::metrics::instance::parse(text).unwrap();
        let states = |dir: &TestTempDir| -> Vec<_> {
            let states = read(dir).into_iter().filter_map(|(key, value)| match value {
                MetricValue::State(since, text) => Some((key, since > 0, text)),
                _ => None,
            });
            states.collect()
        };
        let one = [("app/web", 0, (crashing, at(9000)))];
        publisher
            .publish(&sample_counters(), one.into_iter(), at(11_000))
            .unwrap();
        let name = |index: u32| format!("{{\"state\":\"app/web.{index}\"}}");
        assert_eq!(states(&dir), [(name(0), true, text.into())]);
        let two = [one[0], ("app/web", 1, (crashing, at(9000)))];
        publisher
            .publish(&sample_counters(), two.into_iter(), at(11_000))
            .unwrap();
        assert_eq!(states(&dir).len(), 2);
        assert_eq!(
            value(&read(&dir), "processes.app.web", "started"),
            Some(MetricValue::Counter(3))
        );
    }

    #[test]
    fn reports_unwritable_path_only_once() {
        let mut publisher = SupervisorMetricsPublisher::new("/proc/none/m".into());
        let error = publisher.publish(&sample_counters(), empty(), at(0)).unwrap_err();
        assert!(error.contains("/proc/none/m.tmp"), "{error}");
        publisher.publish(&sample_counters(), empty(), at(0)).unwrap();
    }
}
