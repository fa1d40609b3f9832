//! Downsampled history. The day has 30-second buckets, and the month has hourly ones.
//!
//! For a counter, each bucket stores the last value, from which the increase over any period can be derived.
//! For a gauge, each bucket stores the sum, minimum, maximum and sample count. Kernel metrics of individual
//! processes are not downsampled and are kept for only one hour. The metrics of cgroups are kept for the
//! whole day.

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use super::samples::{CompressedMetricSamples, SampleNumericType};
use super::{GaugeBucketStatistic, SeriesEvictionClass, TimeSeriesKey};

/// When the memory limit is exceeded, old buckets are dropped only from series that have more than this many
/// buckets.
const MIN_BUCKETS_TO_TRIM: u64 = 60;

/// Running count, sum, minimum and maximum of the samples in the current bucket.
#[derive(Debug, Clone, Copy, Default)]
pub struct GaugeBucketAccumulator {
    count: u32,
    sum: u64,
    min: u64,
    max: u64,
}

impl GaugeBucketAccumulator {
    /// Returns `true` if no sample has been added.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds a sample. For a counter, `sum` holds the last value instead of a sum.
    pub fn add(&mut self, kind: SampleNumericType, bits: u64) {
        let is_first = self.count == 0;
        self.count = self.count.saturating_add(1);
        let float = f64::from_bits;
        (self.sum, self.min, self.max) = match kind {
            _ if is_first => (bits, bits, bits),
            SampleNumericType::Counter => (bits, 0, 0),
            SampleNumericType::Integer => {
                let (sum, value) = (self.sum as i64, bits as i64);
                let bounds = ((self.min as i64).min(value), (self.max as i64).max(value));
                (sum.saturating_add(value) as u64, bounds.0 as u64, bounds.1 as u64)
            }
            SampleNumericType::Float => {
                let value = float(bits);
                let bounds = (float(self.min).min(value), float(self.max).max(value));
                (
                    round_float_noise(float(self.sum) + value).to_bits(),
                    bounds.0.to_bits(),
                    bounds.1.to_bits(),
                )
            }
        };
    }
}

/// Removes floating-point noise from a sum of values with up to three decimals, so that the sum encodes
/// compactly. For example, 0.1 + 0.2 yields 0.30000000000000004, which is rounded to 0.3.
fn round_float_noise(sum: f64) -> f64 {
    let rounded = (sum * 1000.0).round() / 1000.0;
    if (rounded - sum).abs() <= sum.abs() * 1e-14 {
        rounded
    } else {
        sum
    }
}

/// The buckets of one series.
#[derive(Debug)]
pub(super) struct DownsampledSeries {
    /// The bucket values, stored as one compressed column per statistic. A counter has one column: the last
    /// values. A gauge has four: the sums, minimums, maximums and sample counts.
    pub(super) samples: Vec<CompressedMetricSamples>,
    /// Sequence number of the last bucket that has data.
    pub(super) last_bucket: u64,
    pub(super) class: SeriesEvictionClass,
}

impl DownsampledSeries {
    /// Returns the memory usage of the series in bytes. This includes the series' entry in the hash map, and
    /// allows for the map being half empty.
    fn size(&self) -> usize {
        let samples = self.samples.iter();
        let samples_size: usize = samples
            .map(|samples| samples.size() + size_of::<CompressedMetricSamples>() + 16)
            .sum();
        samples_size + 2 * size_of::<(Rc<[u8]>, DownsampledSeries)>()
    }

    fn drop_oldest(&mut self, count: u64) {
        self.samples
            .iter_mut()
            .for_each(|samples| samples.drop_oldest(count));
    }
}

#[derive(Debug)]
pub struct DownsampledHistory {
    /// Memory limit for the samples.
    pub(super) max_bytes: usize,
    max_buckets: usize,
    /// End time of each bucket in milliseconds of the monotonic clock, oldest first.
    pub(super) times: VecDeque<i64>,
    /// Sequence number of the newest bucket, starting at 1.
    pub(super) bucket: u64,
    pub(super) series: HashMap<Rc<[u8]>, DownsampledSeries>,
    pub(super) bytes: usize,
}

impl DownsampledHistory {
    /// Creates an empty history whose samples may use up to `max_bytes` of memory.
    pub fn new(max_buckets: usize, max_bytes: usize) -> DownsampledHistory {
        DownsampledHistory {
            max_bytes,
            max_buckets,
            times: VecDeque::new(),
            bucket: 0,
            series: HashMap::new(),
            bytes: 0,
        }
    }

    /// Appends a bucket that ended at time `at`. Subsequent calls to `add` store their values in this bucket.
    pub fn push_bucket(&mut self, at: i64) {
        self.bucket += 1;
        self.times.push_back(at);
        if self.times.len() > self.max_buckets {
            self.times.pop_front();
        }
        let oldest = self.bucket + 1 - self.times.len() as u64;
        self.series.retain(|_, series| series.last_bucket >= oldest);
        if self.bucket.is_multiple_of(64) {
            for series in self.series.values_mut() {
                let count = series.samples.first().map_or(0, CompressedMetricSamples::count);
                series.drop_oldest((oldest + count).saturating_sub(series.last_bucket + 1));
            }
        }
        self.enforce_memory_limit();
    }

    /// Stores the accumulated samples of one series in the newest bucket.
    pub fn add(
        &mut self,
        key: &Rc<[u8]>,
        class: SeriesEvictionClass,
        kind: SampleNumericType,
        accumulator: GaugeBucketAccumulator,
    ) {
        let column_kind = if kind == SampleNumericType::Float {
            SampleNumericType::Float
        } else {
            SampleNumericType::Integer
        };
        let columns = match kind {
            SampleNumericType::Counter => vec![(kind, accumulator.sum)],
            _ => vec![
                (column_kind, accumulator.sum),
                (column_kind, accumulator.min),
                (column_kind, accumulator.max),
                (SampleNumericType::Integer, accumulator.count.into()),
            ],
        };
        let new_samples = || {
            columns
                .iter()
                .map(|(kind, bits)| CompressedMetricSamples::new(*kind, *bits))
                .collect()
        };
        let bucket = self.bucket;
        match self.series.get_mut(key) {
            Some(existing)
                if existing
                    .samples
                    .first()
                    .is_some_and(|first| first.kind() == columns[0].0) =>
            {
                let Some(missing) = (bucket - existing.last_bucket).checked_sub(1) else {
                    return;
                };
                let (samples, values) = (existing.samples.iter_mut(), &columns);
                samples
                    .zip(values)
                    .for_each(|(samples, (_, bits))| samples.push(*bits, missing));
                existing.last_bucket = bucket;
            }
            _ => drop(self.series.insert(
                key.clone(),
                DownsampledSeries {
                    samples: new_samples(),
                    last_bucket: bucket,
                    class,
                },
            )),
        }
    }

    /// Drops old buckets until memory usage is within the limit. Metrics that applications publish lose their
    /// old buckets first, and node-level metrics afterwards.
    pub(super) fn enforce_memory_limit(&mut self) {
        self.bytes = self.series.values().map(DownsampledSeries::size).sum();
        for class in [SeriesEvictionClass::Application, SeriesEvictionClass::Node] {
            let mut made_progress = true;
            while self.bytes > self.max_bytes && made_progress {
                made_progress = false;
                for series in self.series.values_mut().filter(|series| series.class == class) {
                    let count = series.samples.first().map_or(0, CompressedMetricSamples::count);
                    if count > MIN_BUCKETS_TO_TRIM {
                        let before = series.size();
                        series.drop_oldest(count / 4);
                        self.bytes = self.bytes + series.size() - before;
                        made_progress = true;
                    }
                }
            }
        }
    }

    /// Returns the end time of each bucket in milliseconds of the monotonic clock, newest first.
    pub fn times(&self) -> impl ExactSizeIterator<Item = i64> + '_ {
        self.times.iter().rev().copied()
    }

    /// Returns the memory used by the samples, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the keys of all series.
    pub fn keys(&self) -> impl Iterator<Item = TimeSeriesKey> + '_ {
        self.series.keys().map(|key| TimeSeriesKey(key.clone()))
    }

    pub(super) fn kind(&self, key: &TimeSeriesKey) -> Option<SampleNumericType> {
        Some(self.series.get(&key.0)?.samples.first()?.kind())
    }

    pub(super) fn last_counter(&self, key: &TimeSeriesKey) -> Option<u64> {
        Some(self.series.get(&key.0)?.samples.first()?.last())
    }

    /// Returns the value type of a series and the values of its last `max_count` buckets, newest first.
    pub fn samples(
        &self,
        key: &TimeSeriesKey,
        statistic: GaugeBucketStatistic,
        max_count: usize,
    ) -> Option<(SampleNumericType, Vec<Option<u64>>)> {
        let series = self.series.get(&key.0)?;
        let newest = |samples: &CompressedMetricSamples| {
            samples.newest(max_count.min(self.times.len()), self.bucket - series.last_bucket)
        };
        Some(match (&series.samples[..], statistic) {
            ([only], _) => (only.kind(), newest(only)),
            ([sum, .., count], GaugeBucketStatistic::Mean) => (
                SampleNumericType::Float,
                means(sum.kind(), newest(sum), newest(count)),
            ),
            ([_, min, ..], GaugeBucketStatistic::Min) => (min.kind(), newest(min)),
            ([_, _, max, ..], GaugeBucketStatistic::Max) => (max.kind(), newest(max)),
            _ => return None,
        })
    }
}

fn means(kind: SampleNumericType, sums: Vec<Option<u64>>, counts: Vec<Option<u64>>) -> Vec<Option<u64>> {
    let mean = |(sum, count): (Option<u64>, Option<u64>)| {
        let sum = match kind {
            SampleNumericType::Float => f64::from_bits(sum?),
            _ => sum? as i64 as f64,
        };
        Some((sum / count? as f64).to_bits())
    };
    sums.into_iter().zip(counts).map(mean).collect()
}
