//! Summarizes the downsampled day into 35 days of hourly buckets.
//!
//! A key has no instance and no process, so a series follows its service across releases and restarts. The day is the
//! only input, and it is saved, so an hour continues across a restart of the agent.

use std::collections::HashMap;

use super::downsampled::{DownsampledHistory, GaugeBucketAccumulator};
use super::{
    GaugeBucketStatistic, SampleNumericType, SeriesEvictionClass, SeriesOwner, TimeSeriesKey,
    counter_increase,
};

const BUCKET_DURATION_MS: i64 = 3_600_000;
/// A reboot starts an additional bucket, so there is one spare day.
pub(super) const MAX_BUCKETS: usize = 36 * 24;
pub(super) const MAX_BYTES: usize = 8 << 20;

/// A name that ends with a dot is a prefix.
const NODE_METRICS: [&str; 17] = [
    "cpu.",
    "load_avg_1min",
    "load_avg_15min",
    "pressure.",
    "memory.available",
    "memory.MemTotal",
    "memory.MemFree",
    "memory.Buffers",
    "memory.Cached",
    "memory.SwapTotal",
    "memory.SwapFree",
    "vmstat.oom_kill",
    "filesystem.size",
    "filesystem.free",
    "filesystem.available",
    "disk.read.bytes",
    "disk.write.bytes",
];
const SERVICE_METRICS: [&str; 3] = [
    "cgroup.cpu.usage",
    "cgroup.memory.working_set",
    "cgroup.memory.killed",
];
const PROCESS_LABELS: [&str; 3] = ["pid", "cgroup", "appname"];

/// Returns the key of the monthly series to which a series of the day contributes.
fn month_key(key: &TimeSeriesKey, kind: SampleNumericType) -> Option<TimeSeriesKey> {
    let metric = key.get("metric")?;
    let is_published = key.get("pid").is_some();
    if let Some(owner) = SeriesOwner::of_container(key) {
        let is_kept = !is_published && !owner.is_one_off_command() && SERVICE_METRICS.contains(&metric);
        let labels = [
            ("application", owner.application),
            ("metric", metric),
            ("service", owner.service?),
        ];
        return is_kept.then(|| TimeSeriesKey::new(&labels));
    }
    let is_kept = if is_published {
        // These are the requests and the volumes from verwalter, and the restarts from lithos.
        key.get("group") == Some("volume")
            || (kind == SampleNumericType::Counter && SeriesOwner::of(key).is_some())
    } else {
        let matches = |name: &&str| metric == *name || (name.ends_with('.') && metric.starts_with(name));
        key.get("cgroup").is_none() && NODE_METRICS.iter().any(matches)
    };
    let labels = key.pairs().filter(|(name, _)| !PROCESS_LABELS.contains(name));
    is_kept.then(|| TimeSeriesKey::new(&Vec::from_iter(labels)))
}

/// Adds a bucket to `month` for each hour of `day` that has ended since its last bucket.
pub(super) fn catch_up(month: &mut DownsampledHistory, day: &DownsampledHistory, now: i64) {
    let hour = |time: &i64| time.div_euclid(BUCKET_DURATION_MS);
    let summarized_until = month.times().next().unwrap_or(i64::MIN);
    let mut times = Vec::from_iter(day.times().take_while(|time| *time > summarized_until));
    times.reverse();
    if times.first().is_none_or(|oldest| hour(oldest) == hour(&now)) {
        return;
    }
    let totals = sum_instances(day, times.len());
    let mut start = 0;
    for period in times.chunk_by(|a, b| hour(a) == hour(b)) {
        let Some(end) = period.last().filter(|end| hour(end) < hour(&now)) else {
            break;
        };
        month.push_bucket(*end);
        for (key, (kind, values)) in &totals {
            let values = values.iter().skip(start).take(period.len()).flatten();
            add_hour(month, key, *kind, values.copied());
        }
        start += period.len();
    }
}

/// The increases of a counter or the means of a gauge, oldest first.
type BucketValues = (SampleNumericType, Vec<Option<f64>>);

/// Returns the last `count` buckets of `day` by monthly key.
fn sum_instances(day: &DownsampledHistory, count: usize) -> HashMap<TimeSeriesKey, BucketValues> {
    let mut totals: HashMap<TimeSeriesKey, BucketValues> = HashMap::new();
    for key in day.keys() {
        let Some((kind, total_key)) = day
            .kind(&key)
            .and_then(|kind| Some((kind, month_key(&key, kind)?)))
        else {
            continue;
        };
        let Some((_, samples)) = day.samples(&key, GaugeBucketStatistic::Mean, count + 1) else {
            continue;
        };
        let (_, total) = totals
            .entry(total_key)
            .or_insert_with(|| (kind, vec![None; count]));
        // A counter of a new process starts at zero. The others have been counting since the boot.
        let is_new = samples.len() <= count && samples.len() < day.times().len();
        let mut previous = (is_new && SeriesOwner::of(&key).is_some()).then_some(0);
        for (age, bits) in samples.into_iter().enumerate().rev() {
            let Some(bits) = bits else { continue };
            let value = match kind {
                SampleNumericType::Counter => {
                    counter_increase(previous.replace(bits).unwrap_or(bits), bits) as f64
                }
                // The mean of a gauge is always a float.
                _ => f64::from_bits(bits),
            };
            if let Some(sum) = count.checked_sub(age + 1).and_then(|index| total.get_mut(index)) {
                *sum.get_or_insert(0.0) += value;
            }
        }
    }
    totals
}

fn add_hour(
    month: &mut DownsampledHistory,
    key: &TimeSeriesKey,
    kind: SampleNumericType,
    values: impl Iterator<Item = f64>,
) {
    let mut hour = GaugeBucketAccumulator::default();
    let mut counter = month.last_counter(key).unwrap_or(0);
    for value in values {
        let bits = match kind {
            SampleNumericType::Counter => {
                counter = counter.saturating_add(value as u64);
                counter
            }
            SampleNumericType::Integer => value.round() as i64 as u64,
            // Three decimals are stored compactly.
            SampleNumericType::Float => ((value * 1000.0).round() / 1000.0).to_bits(),
        };
        hour.add(kind, bits);
    }
    if !hour.is_empty() {
        month.add(&key.0, SeriesEvictionClass::Node, kind, hour);
    }
}
