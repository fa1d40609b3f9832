//! Publishes this daemon's own metrics for the monitoring agent cantal. The metrics are written to files at
//! the path in the environment variable `CANTAL_PATH`, if that variable is set.

use std::collections::BTreeMap;
use std::path::Path;

use common::daemon::metric_files::CANTAL_PATH;
use common::metrics::{MetricsWriter, PublishedMetricSpec, schedule};
use sys::time::UnixTime;
use verwalter_model::application::data::DataReport;

use super::request_metrics::{self, METRICS_PER_APPLICATION};
use crate::probes::responses::ResponseCounts;

/// Index of the counter of operator actions in the daemon's metric files.
const ACTIONS_INDEX: usize = 0;
const TOTAL_ERRORS_INDEX: usize = 1;
const TOTAL_FAILURES_INDEX: usize = 2;
const CURRENT_ERRORS_INDEX: usize = 3;
const CURRENT_FAILURES_INDEX: usize = 4;
const PEERS_INDEX: usize = 5;
/// Number of the daemon's own numeric metrics. The metrics of the applications follow, and then the text-valued
/// (state) metrics.
const NUMERIC_METRIC_COUNT: usize = 6;
const STATES: [&str; 3] = [
    schedule::STATE_METRIC,
    schedule::MISSING_INSTANCES,
    schedule::COPIES,
];

/// The metrics of the verwalter daemon itself. Updates are discarded if there are no metric files.
#[derive(Debug)]
pub struct VerwalterDaemonMetrics {
    writer: Option<MetricsWriter>,
    /// The last published value of each text-valued (state) metric, in the order of [`STATES`].
    states: [Option<(String, UnixTime)>; STATES.len()],
    applications: Vec<String>,
    /// The application and name of each volume. Their sizes follow the metrics of the applications.
    volumes: Vec<(String, String)>,
}

impl VerwalterDaemonMetrics {
    /// Opens the metric files. A failure is only logged, because scheduling works without metrics.
    pub fn open() -> VerwalterDaemonMetrics {
        VerwalterDaemonMetrics::with_subjects(Vec::new(), Vec::new())
    }

    fn with_subjects(applications: Vec<String>, volumes: Vec<(String, String)>) -> VerwalterDaemonMetrics {
        let mut metrics = vec![
            PublishedMetricSpec::counter("global", "actions_executed"),
            // The misspelled name is kept, because dashboards and alert rules use it.
            PublishedMetricSpec::counter("global", "errors_occured"),
            PublishedMetricSpec::counter("global", "roles_failed"),
            PublishedMetricSpec::level("global", "current_errors"),
            PublishedMetricSpec::level("global", "current_failing"),
            PublishedMetricSpec::level("peers", "known"),
        ];
        metrics.extend(applications.iter().flat_map(|name| request_metrics::specs(name)));
        metrics.extend(volumes.iter().map(|(application, volume)| {
            let mut spec = PublishedMetricSpec::level("volume", "bytes");
            let labels = [
                ("application".into(), application.clone()),
                ("volume".into(), volume.clone()),
            ];
            spec.description.0.extend(labels);
            spec
        }));
        metrics.extend(STATES.map(PublishedMetricSpec::state));
        let path = std::env::var_os(CANTAL_PATH).filter(|path| Path::new(path).is_absolute());
        let writer = path.map(|path| MetricsWriter::open(path.as_ref(), &metrics));
        let writer = writer.and_then(|writer| {
            let log_failure = |e| {
                log::warn!(
                    "cannot write metrics for cantal: {e}; verwalter keeps running without publishing \
                 metrics, so check the directory in CANTAL_PATH"
                )
            };
            writer.map_err(log_failure).ok()
        });
        VerwalterDaemonMetrics {
            writer,
            states: Default::default(),
            applications,
            volumes,
        }
    }

    /// Replaces the metric files, and carries over the values that remain.
    fn change_subjects(&mut self, applications: Vec<String>, volumes: Vec<(String, String)>) {
        let previous = std::mem::replace(self, VerwalterDaemonMetrics::with_subjects(applications, volumes));
        if let (Some(old), Some(new)) = (&previous.writer, &self.writer) {
            let count = if previous.applications == self.applications {
                self.first_volume_index()
            } else {
                NUMERIC_METRIC_COUNT
            };
            (0..count).for_each(|index| new.set(index, old.get(index) as i64));
        }
        for (name, state) in STATES.into_iter().zip(previous.states) {
            let (text, since) = state.unwrap_or_default();
            self.set_state(name, text, since);
        }
    }

    fn first_volume_index(&self) -> usize {
        NUMERIC_METRIC_COUNT + self.applications.len() * METRICS_PER_APPLICATION
    }

    /// `reports` has this node's report for each application.
    pub fn set_volume_sizes(&mut self, reports: &BTreeMap<String, DataReport>) {
        let sizes = reports.iter().flat_map(|(application, report)| {
            report
                .volume_bytes
                .iter()
                .map(move |(volume, bytes)| ((application, volume), *bytes))
        });
        let names = sizes.clone().map(|(name, _)| name);
        if !names.clone().eq(self
            .volumes
            .iter()
            .map(|(application, volume)| (application, volume)))
        {
            let volumes = names.map(|(application, volume)| (application.clone(), volume.clone()));
            self.change_subjects(self.applications.clone(), volumes.collect());
        }
        let Some(writer) = &self.writer else { return };
        for (index, (_, bytes)) in (self.first_volume_index()..).zip(sizes) {
            if writer.get(index) != bytes {
                writer.set(index, i64::try_from(bytes).unwrap_or(i64::MAX));
            }
        }
    }

    /// Adds the responses of one round. A change in the set of applications replaces the metric files.
    pub fn count_responses(&mut self, counts: &BTreeMap<String, ResponseCounts>) {
        if !counts.keys().eq(&self.applications) {
            self.change_subjects(counts.keys().cloned().collect(), self.volumes.clone());
        }
        let Some(writer) = &self.writer else { return };
        for (position, counts) in counts.values().enumerate() {
            request_metrics::add(
                writer,
                NUMERIC_METRIC_COUNT + position * METRICS_PER_APPLICATION,
                counts,
            );
        }
    }

    /// Publishes a metric with the reason why the schedule is not fully applied: roles have failed, the
    /// scheduler is failing, or rendering is still in progress.
    pub fn set_schedule_state(
        &mut self,
        failed: &[&str],
        scheduler_failing: bool,
        is_settled: bool,
        now: UnixTime,
    ) {
        let text = match (failed, scheduler_failing, is_settled) {
            ([_, ..], ..) => format!("failed: {}", failed.join(" ")),
            (_, true, _) => "the scheduler fails".into(),
            (_, _, false) => schedule::IN_PROGRESS_TEXT.into(),
            _ => String::new(),
        };
        self.set_state(schedule::STATE_METRIC, text, now);
    }

    /// Publishes `text` as the value of the state metric `name`, which must be listed in [`STATES`]. An empty
    /// text means that there is no problem.
    pub fn set_state(&mut self, name: &str, text: String, now: UnixTime) {
        let index = STATES.iter().position(|state| *state == name);
        let (Some(writer), Some(index)) = (&self.writer, index) else {
            return;
        };
        if self.states[index]
            .as_ref()
            .is_none_or(|(published, _)| *published != text)
        {
            writer.set_state(
                self.first_volume_index() + self.volumes.len(),
                index,
                if text.is_empty() { UnixTime::ZERO } else { now },
                &text,
            );
            self.states[index] = Some((text, now));
        }
    }

    /// Counts an operator action.
    pub fn count_action(&self) {
        self.add(ACTIONS_INDEX, 1);
    }

    /// Publishes the current numbers of daemon errors, failed roles (applications) and peers as metrics. If
    /// the number of errors or of failed roles has grown, the increase is also added to the corresponding
    /// cumulative counter.
    pub fn set_counts(&self, errors: usize, failing: usize, peers: usize) {
        for (current, total, count) in [
            (CURRENT_ERRORS_INDEX, TOTAL_ERRORS_INDEX, errors),
            (CURRENT_FAILURES_INDEX, TOTAL_FAILURES_INDEX, failing),
        ] {
            let before = self
                .writer
                .as_ref()
                .map_or(0, |writer| writer.get(current) as usize);
            self.add(total, count.saturating_sub(before) as u64);
        }
        let Some(writer) = &self.writer else { return };
        for (index, count) in [
            (CURRENT_ERRORS_INDEX, errors),
            (CURRENT_FAILURES_INDEX, failing),
            (PEERS_INDEX, peers),
        ] {
            writer.set(index, i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    fn add(&self, index: usize, count: u64) {
        if let Some(writer) = self.writer.as_ref().filter(|_| count > 0) {
            writer.add(index, count);
        }
    }
}
