//! The in-memory time series store. It keeps one hour of every metric, one day of long-lived metrics, and a month of
//! the main metrics of the node and its services.
//!
//! A *scan* is one round of metric collection. All series share one list of scan times, and a series has at
//! most one sample per scan. Expired scan times are dropped immediately. Expired samples are dropped
//! gradually to spread the work: each scan cleans up one 64th of the series.
//!
//! The store limits the number and size of series, because any application can publish arbitrary metrics.

mod byte_queue;
mod downsampled;
mod month;
mod persistence;
mod releases;
mod samples;
#[cfg(test)]
pub mod tests;

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

pub use downsampled::DownsampledHistory;
use downsampled::GaugeBucketAccumulator;
pub use releases::ReleaseHistory;
use samples::CompressedMetricSamples;
pub use samples::SampleNumericType;

use cluster::cantal::key;
pub use cluster::cantal::key::TimeSeriesKey;
pub use cluster::cantal::owner::{RELEASE_LABEL, SeriesOwner, label_values};
use cluster::cantal::result::counter_increase;
pub use cluster::cantal::rule::GaugeBucketStatistic;
use common::metrics::values::MetricValue;
use sys::time::{MonotonicTime, UnixTime};

const DAY_BUCKET_DURATION_MS: i64 = 30_000;
const BUCKETS_PER_DAY: usize = 2880;
/// Number of shards into which the time series are divided. Each metric scan drops the expired samples of one
/// shard.
const TRIM_SHARDS: u64 = 64;
/// Number of scans without a sample after which a series counts as inactive.
const INACTIVE_AFTER_SCANS: u64 = 5;
/// Memory overhead per series: allocator metadata for the key and samples, plus the key's reference counts.
const SERIES_OVERHEAD_BYTES: usize = 48;
/// Time after which an application state that is no longer reported is dropped.
const STATE_EXPIRY: Duration = Duration::from_secs(60);

/// Retention and memory limits of the metric history.
#[derive(Debug, Clone, Copy)]
pub struct MetricHistoryLimits {
    pub max_age: Duration,
    /// Maximum number of time series. Metrics of the node and its cgroups are still accepted until the total
    /// exceeds this limit by one eighth.
    pub max_series: usize,
    /// Memory limit for all series. Above this limit, old samples are evicted early, starting with
    /// per-process metrics.
    pub max_bytes: usize,
    /// Memory limit for the one-day history.
    pub max_day_bytes: usize,
}

/// The category of a series, which determines its eviction order when the history is full. Earlier variants
/// are evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeriesEvictionClass {
    /// A metric that the kernel tracks for a single process.
    Process,
    /// A metric that an application publishes.
    Application,
    /// A metric of the node or of one of its cgroups.
    Node,
}

impl SeriesEvictionClass {
    fn for_key(key: &TimeSeriesKey) -> SeriesEvictionClass {
        match (key.get("pid"), key.get("group").or(key.get("state"))) {
            (Some(_), None) => SeriesEvictionClass::Process,
            (Some(_), Some(_)) => SeriesEvictionClass::Application,
            (None, _) => SeriesEvictionClass::Node,
        }
    }
}

#[derive(Debug)]
struct StoredTimeSeries {
    key: TimeSeriesKey,
    samples: CompressedMetricSamples,
    /// Number of the scan that produced the latest sample.
    last_scan: u64,
    class: SeriesEvictionClass,
    /// Count, sum, minimum and maximum of the recent samples that have not been added to the downsampled
    /// one-day history yet.
    day_aggregate: GaugeBucketAccumulator,
}

impl StoredTimeSeries {
    /// Returns the heap memory of the series in bytes, excluding its entry in the series table.
    fn heap_size(&self) -> usize {
        SERIES_OVERHEAD_BYTES + self.key.0.len() + self.samples.size()
    }
}

/// The cached position of a time series in the history's table of series. It avoids a lookup by key in each
/// metric scan.
#[derive(Debug, Clone, Copy, Default)]
pub struct CachedSeriesIndex(Option<(u32, u64)>);

/// The current value of a state metric, which is a string in which an application reports its current
/// activity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateMetricSample {
    /// Time at which the state was entered, or 0 if the application is in no state.
    pub since: UnixTime,
    /// The text in which the application describes its current activity.
    pub text: String,
    /// Time of the last scan that saw this state.
    pub last_seen: MonotonicTime,
}

impl StateMetricSample {
    /// Returns false if the application is in no state.
    pub fn is_set(&self) -> bool {
        self.since != UnixTime::ZERO
    }
}

/// The in-memory store of all numeric time series, and of the state metrics (strings) that applications
/// publish.
#[derive(Debug)]
pub struct MetricHistory {
    limits: MetricHistoryLimits,
    /// Monotonic start time of each retained scan in milliseconds, oldest first. Times from before the last
    /// boot are negative.
    scan_times: VecDeque<i64>,
    /// Sequence number of the current scan (round of metric collection), starting at 1.
    scan_number: u64,
    /// The table of all time series. A free entry holds `None`. Each entry also holds the number of the scan
    /// in which it was allocated, so that a caller with a cached index can detect that the entry was reused
    /// for another series.
    series: Vec<(u64, Option<StoredTimeSeries>)>,
    free_indexes: Vec<u32>,
    index_by_key: HashMap<Rc<[u8]>, u32>,
    states: HashMap<Rc<[u8]>, StateMetricSample>,
    /// The table index at which the next recorded series is expected. Series are usually recorded in the same
    /// order in every scan, so this guess avoids a lookup by key.
    predicted_index: u32,
    key_buffer: Vec<u8>,
    /// Total heap memory of the keys and samples of all series.
    series_bytes: usize,
    rejected: u64,
    day: DownsampledHistory,
    month: DownsampledHistory,
    releases: ReleaseHistory,
}

/// A read-only view of one series in the metric history.
#[derive(Debug, Clone, Copy)]
pub struct TimeSeriesView<'a> {
    series: &'a StoredTimeSeries,
    history: &'a MetricHistory,
}

impl MetricHistory {
    /// Creates an empty history.
    pub fn new(limits: MetricHistoryLimits) -> MetricHistory {
        MetricHistory {
            limits,
            scan_times: VecDeque::new(),
            scan_number: 0,
            series: Vec::new(),
            free_indexes: Vec::new(),
            index_by_key: HashMap::new(),
            states: HashMap::new(),
            predicted_index: 0,
            key_buffer: Vec::new(),
            series_bytes: 0,
            rejected: 0,
            day: DownsampledHistory::new(BUCKETS_PER_DAY, limits.max_day_bytes),
            month: DownsampledHistory::new(month::MAX_BUCKETS, month::MAX_BYTES),
            releases: ReleaseHistory::default(),
        }
    }

    /// Starts a new scan (round of metric collection) at the monotonic time `at`. All values recorded from
    /// now on belong to this scan.
    pub fn begin_scan(&mut self, at: MonotonicTime) {
        let now = i64::try_from(at.as_millis()).unwrap_or(i64::MAX);
        let last = self.scan_times.back().copied();
        let now = last.map_or(now, |last| now.max(last + 1));
        let bucket = |time: i64| time.div_euclid(DAY_BUCKET_DURATION_MS);
        if let Some(last) = last.filter(|last| bucket(*last) != bucket(now)) {
            self.flush_to_day(last);
            month::catch_up(&mut self.month, &self.day, now);
            self.releases.trim_expired(now);
        }
        self.scan_number += 1;
        self.scan_times.push_back(now);
        let age = i64::try_from(self.limits.max_age.as_millis()).unwrap_or(i64::MAX);
        while self.scan_times.front().is_some_and(|at| now - at > age) {
            self.scan_times.pop_front();
        }
        self.trim_expired();
        // Check the limit on the number of series only on every fourth scan. If all series still receive
        // samples, eviction cannot remove any, and trying it on every scan would waste time.
        if self.memory_bytes() > self.limits.max_bytes
            || (self.scan_number.is_multiple_of(4) && !self.has_spare_capacity())
        {
            self.evict();
        }
        self.states
            .retain(|_, state| at.duration_since(state.last_seen) <= STATE_EXPIRY);
    }

    /// Moves each series' aggregate of recent samples into a new bucket of the downsampled one-day history.
    fn flush_to_day(&mut self, at: i64) {
        self.day.push_bucket(at);
        for series in self.series.iter_mut().filter_map(|(_, series)| series.as_mut()) {
            let fold = std::mem::take(&mut series.day_aggregate);
            if series.class != SeriesEvictionClass::Process && !fold.is_empty() {
                self.day
                    .add(&series.key.0, series.class, series.samples.kind(), fold);
            }
        }
    }

    /// Returns true if the number of series is at least one eighth below the maximum.
    fn has_spare_capacity(&self) -> bool {
        self.index_by_key.len() <= self.limits.max_series / 8 * 7
    }

    /// Evicts data until the history is within its limits. Per-process metrics are evicted first, then
    /// application metrics, then node metrics.
    ///
    /// Within each category, inactive series (series that no longer receive samples) are removed first. The
    /// cutoff time is halfway between the present and the end of the series that has been inactive the
    /// longest. Series that ended before the cutoff are removed. If memory usage is still over the limit, the
    /// remaining series of the category lose the older half of their samples.
    fn evict(&mut self) {
        for class in [
            SeriesEvictionClass::Process,
            SeriesEvictionClass::Application,
            SeriesEvictionClass::Node,
        ] {
            let is_inactive = |series: &&StoredTimeSeries| {
                series.class == class && series.last_scan + INACTIVE_AFTER_SCANS < self.scan_number
            };
            let all = self.series.iter().filter_map(|(_, series)| series.as_ref());
            let first = all.filter(is_inactive).map(|series| series.last_scan).min();
            let middle = first.map_or(0, |first| (first + self.scan_number - INACTIVE_AFTER_SCANS) / 2);
            for index in 0..self.series.len() {
                let series = self.series.get(index).and_then(|(_, series)| series.as_ref());
                if series.is_some_and(|series| series.class == class && series.last_scan <= middle) {
                    self.remove(index);
                }
            }
            if self.memory_bytes() > self.limits.max_bytes {
                let all = self.series.iter_mut().filter_map(|(_, series)| series.as_mut());
                for series in all.filter(|series| series.class == class) {
                    let before = series.samples.size();
                    series.samples.drop_oldest(series.samples.count() / 2);
                    self.series_bytes = self.series_bytes - before + series.samples.size();
                }
            }
            if self.memory_bytes() <= self.limits.max_bytes && self.has_spare_capacity() {
                return;
            }
        }
    }

    /// Removes the series at `index` and frees its table entry.
    fn remove(&mut self, index: usize) {
        let series = self.series.get_mut(index).and_then(|(_, series)| series.take());
        let Some(series) = series else { return };
        self.index_by_key.remove(&series.key.0);
        self.free_indexes.push(index as u32);
        self.series_bytes -= series.heap_size();
    }

    /// Drops the expired samples of one shard (one 64th) of the series, and removes series that have no
    /// samples left.
    fn trim_expired(&mut self) {
        let oldest = self.oldest_scan();
        let shard = (self.scan_number % TRIM_SHARDS) as usize;
        for index in (shard..self.series.len()).step_by(TRIM_SHARDS as usize) {
            let Some((_, entry)) = self.series.get_mut(index) else {
                continue;
            };
            let Some(series) = entry else { continue };
            if series.last_scan < oldest {
                self.remove(index);
                continue;
            }
            let before = series.samples.size();
            let first = series.last_scan + 1 - series.samples.count();
            series.samples.drop_oldest(oldest.saturating_sub(first));
            self.series_bytes = self.series_bytes - before + series.samples.size();
        }
    }

    /// Returns the number of the oldest retained scan.
    fn oldest_scan(&self) -> u64 {
        self.scan_number + 1 - self.scan_times.len() as u64
    }

    /// Records a value for the current scan. If a numeric series is recorded twice in one scan, the first
    /// value is kept.
    pub fn record(&mut self, pairs: &[(&str, &str)], value: MetricValue) {
        let mut buffer = std::mem::take(&mut self.key_buffer);
        key::write(pairs, &mut buffer);
        match to_raw_sample(&value) {
            Some((kind, bits)) => {
                if let Some(index) = self.find_or_create(&buffer[..], kind, bits) {
                    self.push(index, kind, bits);
                }
            }
            None => self.record_state(&buffer, value),
        }
        self.key_buffer = buffer;
    }

    /// Records a value for the current scan, without looking up the series by key if possible. `slot` caches
    /// the table index of the series, and must always be used for the same series. `key` is called only if
    /// `slot` does not point to an existing series.
    pub fn record_cached(
        &mut self,
        slot: &mut CachedSeriesIndex,
        key: impl FnOnce() -> TimeSeriesKey,
        value: MetricValue,
    ) {
        let Some((kind, bits)) = to_raw_sample(&value) else {
            return self.record_state(key().as_bytes(), value);
        };
        let cached = slot.0.filter(|slot| self.is_valid_slot(*slot));
        let index = cached
            .map(|(index, _)| index)
            .or_else(|| self.find_or_create(key().0, kind, bits));
        let Some(index) = index else { return };
        if cached.is_none() {
            slot.0 = self
                .series
                .get(index as usize)
                .map(|(generation, _)| (index, *generation));
        }
        self.push(index, kind, bits);
    }

    /// Creates the counter series `key` with a sample of 0 in the previous scan, so that the counter's first
    /// real value counts as an increase. Does nothing if the series already exists.
    pub fn start_at_zero(&mut self, key: &TimeSeriesKey, kind: SampleNumericType) {
        if self.scan_times.len() < 2 || self.index_by_key.contains_key(key.as_bytes()) {
            return;
        }
        let index = self.find_or_create(key.0.clone(), kind, 0);
        if let Some((_, Some(series))) = index.and_then(|index| self.series.get_mut(index as usize)) {
            series.last_scan -= 1;
        }
    }

    /// Appends a sample to the series at `index`, unless the series already has a sample for this scan.
    fn push(&mut self, index: u32, kind: SampleNumericType, bits: u64) {
        let Some((_, Some(series))) = self.series.get_mut(index as usize) else {
            return;
        };
        let Some(missing) = (self.scan_number - series.last_scan).checked_sub(1) else {
            return;
        };
        let before = series.samples.size();
        if series.samples.kind() == kind {
            series.samples.push(bits, missing)
        } else {
            (series.samples, series.day_aggregate) = (
                CompressedMetricSamples::new(kind, bits),
                GaugeBucketAccumulator::default(),
            )
        }
        series.last_scan = self.scan_number;
        series.day_aggregate.add(kind, bits);
        self.series_bytes = self.series_bytes - before + series.samples.size();
    }

    fn is_valid_slot(&self, (index, generation): (u32, u64)) -> bool {
        matches!(self.series.get(index as usize), Some((current_generation, Some(_))) if *current_generation == generation)
    }

    /// Returns the table index of the series `key`, creating the series if necessary. Returns `None` if the
    /// series is new and the series limit has been reached.
    ///
    /// A new series gets `bits` as its first sample. If `key` is already an `Rc`, the series shares it
    /// instead of copying the bytes.
    fn find_or_create(
        &mut self,
        key: impl AsRef<[u8]> + Into<Rc<[u8]>>,
        kind: SampleNumericType,
        bits: u64,
    ) -> Option<u32> {
        // Series are usually recorded in the same order in every scan, so try the predicted index before
        // looking up the key.
        let predicted = self.predicted_index;
        self.predicted_index += 1;
        let predicted_series = self
            .series
            .get(predicted as usize)
            .and_then(|(_, series)| series.as_ref());
        if predicted_series.is_some_and(|series| *series.key.0 == *key.as_ref()) {
            return Some(predicted);
        }
        if let Some(index) = self.index_by_key.get(key.as_ref()) {
            self.predicted_index = *index + 1;
            return Some(*index);
        }
        // Node-level metrics may exceed the series limit by a reserve, so that process and application
        // metrics cannot crowd them out.
        let reserve = self.limits.max_series / 8;
        if self.index_by_key.len() >= self.limits.max_series + reserve {
            self.rejected += 1;
            return None;
        }
        let key = TimeSeriesKey(key.into());
        let class = SeriesEvictionClass::for_key(&key);
        if self.index_by_key.len() >= self.limits.max_series && class != SeriesEvictionClass::Node {
            self.rejected += 1;
            return None;
        }
        let samples = CompressedMetricSamples::new(kind, bits);
        let mut fold = GaugeBucketAccumulator::default();
        fold.add(kind, bits);
        let series = StoredTimeSeries {
            class,
            key: key.clone(),
            samples,
            last_scan: self.scan_number,
            day_aggregate: fold,
        };
        self.series_bytes += series.heap_size();
        let entry = (self.scan_number, Some(series));
        let index = match self.free_indexes.pop() {
            Some(index) => {
                *self.series.get_mut(index as usize)? = entry;
                index
            }
            None => {
                self.series.push(entry);
                self.series.len() as u32 - 1
            }
        };
        self.index_by_key.insert(key.0, index);
        Some(index)
    }

    fn record_state(&mut self, key: &[u8], value: MetricValue) {
        let MetricValue::State(since, text) = value else {
            return;
        };
        let seen = self
            .scan_times
            .back()
            .map_or(0, |at| u64::try_from(*at).unwrap_or(0));
        let state = StateMetricSample {
            since: UnixTime::from_millis(since),
            text,
            last_seen: MonotonicTime::from_millis(seen),
        };
        let has_capacity = self.states.len() < self.limits.max_series;
        match self.states.get_mut(key) {
            Some(existing) => *existing = state,
            None if has_capacity => drop(self.states.insert(key.into(), state)),
            None => self.rejected += 1,
        }
    }

    /// Iterates over the monotonic start times of the scans in milliseconds, newest first. Times from before
    /// the last boot are negative.
    pub fn times(&self) -> impl ExactSizeIterator<Item = i64> + '_ {
        self.scan_times.iter().rev().copied()
    }

    /// Records the current release of the instance to which the series `key` belongs.
    pub fn record_release(&mut self, key: &TimeSeriesKey, release: &str) {
        if let Some(now) = self.scan_times.back() {
            self.releases.record(key, release, *now);
        }
    }

    pub fn releases(&self) -> &ReleaseHistory {
        &self.releases
    }

    /// Returns the one-day history.
    pub fn day(&self) -> &DownsampledHistory {
        &self.day
    }

    pub fn month(&self) -> &DownsampledHistory {
        &self.month
    }

    /// Returns the estimated memory use of the hour, the day and the month.
    pub fn total_bytes(&self) -> usize {
        self.memory_bytes() + self.day.bytes() + self.month.bytes()
    }

    /// Iterates over all numeric series in arbitrary order.
    pub fn series(&self) -> impl Iterator<Item = TimeSeriesView<'_>> {
        let stored = self.series.iter().filter_map(|(_, series)| series.as_ref());
        let oldest = self.oldest_scan();
        let unexpired = stored.filter(move |series| series.last_scan >= oldest);
        unexpired.map(|series| TimeSeriesView {
            series,
            history: self,
        })
    }

    /// Returns the series with exactly the given labels.
    pub fn get(&self, pairs: &[(&str, &str)]) -> Option<TimeSeriesView<'_>> {
        let index = self.index_by_key.get(TimeSeriesKey::new(pairs).as_bytes())?;
        let series = self.series.get(*index as usize)?.1.as_ref()?;
        Some(TimeSeriesView {
            series,
            history: self,
        })
    }

    /// Returns the raw bits of the value that the current scan recorded for the series whose only label is
    /// `metric`.
    pub fn latest(&self, metric: &str) -> Option<u64> {
        let (bits, age) = self.get(&[("metric", metric)])?.last();
        (age == 0).then_some(bits)
    }

    /// Iterates over the state metrics (strings that describe an application's current activity) and their
    /// keys.
    pub fn states(&self) -> impl Iterator<Item = (TimeSeriesKey, &StateMetricSample)> {
        self.states
            .iter()
            .map(|(key, state)| (TimeSeriesKey(key.clone()), state))
    }

    /// Returns the total number of numeric time series and state (string) metrics.
    pub fn count(&self) -> usize {
        self.index_by_key.len() + self.states.len()
    }

    /// Returns the estimated memory use in bytes, excluding the downsampled history.
    pub fn memory_bytes(&self) -> usize {
        let table_bytes = self.series.len() * size_of::<(u64, Option<StoredTimeSeries>)>();
        // One eighth of a hash table is always empty. While the table grows, a second table of twice the size
        // also exists.
        let index_bytes = 3 * self.index_by_key.capacity() * 8 / 7 * size_of::<(Rc<[u8]>, u32)>();
        self.series_bytes + table_bytes + index_bytes
    }

    /// Returns the number of values that were dropped because the series limit had been reached.
    pub fn rejected_count(&self) -> u64 {
        self.rejected
    }
}

/// Returns the type and raw bits of a numeric metric value, or `None` for a state (string) metric.
fn to_raw_sample(value: &MetricValue) -> Option<(SampleNumericType, u64)> {
    match value {
        MetricValue::Counter(value) => Some((SampleNumericType::Counter, *value)),
        MetricValue::Integer(value) => Some((SampleNumericType::Integer, *value as u64)),
        MetricValue::Float(value) => Some((SampleNumericType::Float, value.to_bits())),
        MetricValue::State(..) => None,
    }
}

impl<'a> TimeSeriesView<'a> {
    /// Returns the labels that identify the series.
    pub fn key(&self) -> &'a TimeSeriesKey {
        &self.series.key
    }

    /// Returns the derived labels, with the release at the time of the latest sample.
    pub fn owner(&self) -> Option<SeriesOwner<&'a str>> {
        let index = self.series.last_scan.checked_sub(self.history.oldest_scan())?;
        let time = self.history.scan_times.get(index as usize)?;
        self.history.releases.owner_at(self.key(), *time)
    }

    /// Returns the value type of the series.
    pub fn kind(&self) -> SampleNumericType {
        self.series.samples.kind()
    }

    /// Returns the raw bits of the latest sample, and the number of metric scans that have run since it was
    /// recorded.
    pub fn last(&self) -> (u64, u64) {
        (
            self.series.samples.last(),
            self.history.scan_number - self.series.last_scan,
        )
    }

    /// Returns the samples of the last `max_count` scans, newest first, with `None` for each scan without a
    /// sample. The result is shorter if the series has existed for fewer scans.
    pub fn samples(&self, max_count: usize) -> Vec<Option<u64>> {
        let (_, age) = self.last();
        self.series
            .samples
            .newest(max_count.min(self.history.scan_times.len()), age)
    }
}
