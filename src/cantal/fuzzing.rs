//! Entry points for the fuzz targets in `fuzz/`. Each function takes untrusted bytes and must neither panic
//! nor hang.
//!
//! The tests in this module replay the inputs saved in `fuzz/corpus`.

use std::time::Duration;

use cluster::ClockReading;
use common::config::YamlDocument;
use common::metrics::meta;
use common::metrics::values::{MetricValue, decode};
use serde_json::Value as Json;
use sys::time::{MonotonicTime, UnixTime};

use crate::alerts::config;
use crate::history::{MetricHistory, MetricHistoryLimits};
use crate::query::{MetricQueryBudget, ParsedMetricQuery, evaluate};

const NOW: ClockReading = ClockReading {
    wall: UnixTime::from_millis(1_900_000_000_000),
    monotonic: MonotonicTime::from_millis(1_000_000),
};
const LIMITS: MetricHistoryLimits = MetricHistoryLimits {
    max_age: Duration::from_secs(100),
    max_series: 100,
    max_bytes: 100_000,
    max_day_bytes: 10_000,
};

/// Parses a pair of application metric files. The input is the metadata file, a NUL byte and the values file.
pub fn metric_files(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == 0);
    let text = String::from_utf8_lossy(parts.next().unwrap_or_default());
    if let Ok(fields) = meta::parse(&text) {
        let values = decode(&fields, parts.next().unwrap_or_default());
        assert!(
            values
                .into_iter()
                .flatten()
                .all(|(index, _)| fields[index].is_readable())
        );
    }
}

/// Parses `bytes` as one metric query of a `/v2/query` request and runs it against a small metric history.
pub fn query(bytes: &[u8]) {
    let mut history = MetricHistory::new(LIMITS);
    for scan in 0..20 {
        history.begin_scan(MonotonicTime::from_millis(900_000 + scan * 2000));
        history.record(
            &[("metric", "count"), ("pid", "1")],
            MetricValue::Counter(scan * 7 % 50),
        );
        history.record(
            &[("metric", "level")],
            MetricValue::Integer(i64::MIN + scan as i64),
        );
        history.record(&[("metric", "load")], MetricValue::Float(f64::NAN));
        history.record(&[("state", "web")], MetricValue::State(scan, "sql".into()));
    }
    let rule: Json = serde_json::from_slice(bytes).unwrap_or_default();
    let mut budget = MetricQueryBudget::default();
    let rule = ParsedMetricQuery::parse(&rule, &budget);
    if let Ok(result) = rule.and_then(|rule| evaluate(&rule, &history, NOW, &mut budget)) {
        assert!(serde_json::to_string(&result).is_ok());
    }
}

/// Decodes `bytes` as the body of a saved metric history file, without the header line and the digest. If
/// decoding succeeds, checks that the resulting history can still be written and read.
pub fn snapshot(bytes: &[u8]) {
    let Some(mut history) = MetricHistory::decode(bytes, LIMITS, NOW) else {
        return;
    };
    for scan in 0..70 {
        history.begin_scan(MonotonicTime::from_millis(
            NOW.monotonic.as_millis() + scan * 2000,
        ));
        history.record(&[("metric", "count")], MetricValue::Counter(scan));
    }
    history.series().for_each(|view| drop(view.samples(1000)));
    let keys: Vec<_> = history.day().keys().collect();
    let aggregate = crate::history::GaugeBucketStatistic::Mean;
    keys.iter()
        .for_each(|key| drop(history.day().samples(key, aggregate, 1000)));
}

/// Parses `bytes` as `alerts.yaml`, and checks that any error message is a single line.
pub fn alerts(bytes: &[u8]) {
    if let Err(message) = config::decode("alerts.yaml", YamlDocument::parse_bytes("alerts.yaml", bytes)) {
        assert!(!message.contains('\n'), "{message}");
    }
}

#[cfg(test)]
mod tests {
    use cluster::SeededRng;

    use super::*;

    /// Runs `target` on the fuzz corpus `name` and on random mutations of it. Set `ROUNDS=1000000` for a
    /// longer run.
    fn replay_corpus(name: &str, target: fn(&[u8])) {
        let rounds = std::env::var("ROUNDS").map_or(300, |text| text.parse().unwrap());
        let dir = sys::testing::repository_root().join("fuzz/corpus").join(name);
        let entries = std::fs::read_dir(&dir).unwrap();
        let corpus: Vec<Vec<u8>> = entries
            .map(|entry| std::fs::read(entry.unwrap().path()).unwrap())
            .collect();
        corpus.iter().for_each(|bytes| target(bytes));
        let mut random = SeededRng::new(rounds);
        for _ in 0..rounds {
            let mut pick = |max: usize| random.between(0, max as u64 + 1) as usize;
            let mut bytes = corpus[pick(corpus.len() - 1)].clone();
            for _ in 0..pick(4) {
                let (from, to) = (pick(bytes.len()), pick(bytes.len()));
                match pick(3) {
                    0 if from < bytes.len() => bytes[from] = pick(255) as u8,
                    1 if from < to => drop(bytes.drain(from..to)),
                    2 if from < to => bytes.extend_from_within(from..to),
                    _ => bytes.insert(from, [0, 0x7f, 0x80, 0xff][pick(3)]),
                }
            }
            target(&bytes);
        }
    }

    #[test]
    fn arbitrary_metric_files_do_not_panic() {
        replay_corpus("cantal_metric_files", metric_files);
    }

    #[test]
    fn arbitrary_queries_do_not_panic() {
        replay_corpus("cantal_query", query);
    }

    #[test]
    fn arbitrary_history_snapshots_do_not_panic() {
        replay_corpus("cantal_snapshot", snapshot);
    }

    #[test]
    fn arbitrary_alert_configs_do_not_panic() {
        replay_corpus("cantal_alerts", alerts);
    }
}
