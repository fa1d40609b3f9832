//! Publishes this daemon's metrics for cantal, in metric files at `CANTAL_PATH` if that variable is set.

use std::path::Path;

use crate::daemon::metric_files::CANTAL_PATH;
use crate::metrics::{schedule, Metric, Writer};

/// Index in the metric files. The following constants are indexes too.
const ACTIONS: usize = 0;
const ERRORS: usize = 1;
const FAILURES: usize = 2;
const NOW_ERRORS: usize = 3;
const NOW_FAILING: usize = 4;
const PEERS: usize = 5;
/// Number of numeric metrics. The state metrics are stored after them.
const NUMBERS: usize = 6;
const STATES: [&str; 3] = [schedule::NAME, schedule::MISSING_INSTANCES, schedule::PROBLEM];

/// The metrics of the verwalter daemon itself. Updates are discarded if there are no metric files.
#[derive(Debug)]
pub struct OwnMetrics {
    writer: Option<Writer>,
    /// The published texts, in the order of [`STATES`].
    states: [Option<String>; STATES.len()],
}

impl OwnMetrics {
    /// Opens the metric files. A failure is only logged, because scheduling works without metrics.
    pub fn open() -> OwnMetrics {
        let mut metrics = vec![
            Metric::counter("global", "actions_executed"),
            // The misspelled name is kept for compatibility with older releases.
            Metric::counter("global", "errors_occured"),
            Metric::counter("global", "roles_failed"),
            Metric::level("global", "current_errors"),
            Metric::level("global", "current_failing"),
            Metric::level("peers", "known"),
        ];
        metrics.extend(STATES.map(Metric::state));
        let path = std::env::var_os(CANTAL_PATH).filter(|path| Path::new(path).is_absolute());
        let writer = path.map(|path| Writer::open(path.as_ref(), &metrics));
        let writer = writer.and_then(|writer| {
            let complain = |e| {
                log::warn!(
                    "cannot write metrics for cantal: {e}; verwalter keeps running without publishing \
                 metrics, so check the directory in CANTAL_PATH"
                )
            };
            writer.map_err(complain).ok()
        });
        OwnMetrics {
            writer,
            states: Default::default(),
        }
    }

    /// Publishes why the schedule is not applied: roles have failed, the scheduler is failing, or rendering
    /// is still in progress. `now` is in milliseconds since the Unix epoch.
    pub fn set_schedule(&mut self, failed: &[&str], has_no_new_one: bool, is_settled: bool, now: u64) {
        let text = match (failed, has_no_new_one, is_settled) {
            ([_, ..], ..) => format!("failed: {}", failed.join(" ")),
            (_, true, _) => "the scheduler fails".into(),
            (_, _, false) => schedule::UNDER_WAY.into(),
            _ => String::new(),
        };
        self.set_state(schedule::NAME, text, now);
    }

    /// Publishes one of [`STATES`]. An empty text means that nothing is wrong. `now` is in milliseconds since the epoch.
    pub fn set_state(&mut self, name: &str, text: String, now: u64) {
        let index = STATES.iter().position(|state| *state == name);
        let (Some(writer), Some(index)) = (&self.writer, index) else {
            return;
        };
        if self.states[index].as_ref() != Some(&text) {
            writer.set_state(NUMBERS, index, if text.is_empty() { 0 } else { now }, &text);
            self.states[index] = Some(text);
        }
    }

    /// Counts an operator action.
    pub fn action(&self) {
        self.add(ACTIONS, 1);
    }

    /// Publishes the current numbers of daemon errors, failed roles and peers. Increases are also added to
    /// the totals.
    pub fn set(&self, errors: usize, failing: usize, peers: usize) {
        for (now, total, count) in [(NOW_ERRORS, ERRORS, errors), (NOW_FAILING, FAILURES, failing)] {
            let before = self.writer.as_ref().map_or(0, |writer| writer.get(now) as usize);
            self.add(total, count.saturating_sub(before) as u64);
        }
        let Some(writer) = &self.writer else { return };
        for (index, count) in [(NOW_ERRORS, errors), (NOW_FAILING, failing), (PEERS, peers)] {
            writer.set(index, i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    fn add(&self, index: usize, count: u64) {
        if let Some(writer) = self.writer.as_ref().filter(|_| count > 0) {
            writer.add(index, count);
        }
    }
}
