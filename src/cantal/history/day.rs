//! One day of downsampled history, in 30-second buckets. It extends the full-resolution history of the last
//! hour.
//!
//! For a counter, each bucket stores the last value, from which the increase over any period can be derived.
//! For a gauge, it stores the sum, minimum, maximum and sample count. Per-process kernel metrics are only
//! kept for the hour, but the metrics of their cgroups are included here.

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use super::samples::{Kind, Samples};
use super::{Class, Key};

/// Duration of one bucket.
const PART: i64 = 30_000;
const PARTS: usize = 2880;
/// A series with at most this many buckets is never trimmed, even if the memory limit is exceeded.
const FEWEST: u64 = 60;

/// The statistic to read from each bucket of a downsampled gauge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Of {
    Mean,
    Min,
    Max,
}

/// Running count, sum, minimum and maximum of the samples in the current bucket.
#[derive(Debug, Clone, Copy, Default)]
pub struct Fold {
    count: u32,
    sum: u64,
    min: u64,
    max: u64,
}

impl Fold {
    /// Returns `true` if no sample has been added.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds a sample. For a counter, `sum` holds the last value instead of a sum.
    pub fn add(&mut self, kind: Kind, bits: u64) {
        let is_first = self.count == 0;
        self.count = self.count.saturating_add(1);
        let float = f64::from_bits;
        (self.sum, self.min, self.max) = match kind {
            _ if is_first => (bits, bits, bits),
            Kind::Counter => (bits, 0, 0),
            Kind::Integer => {
                let (sum, value) = (self.sum as i64, bits as i64);
                let ends = ((self.min as i64).min(value), (self.max as i64).max(value));
                (sum.saturating_add(value) as u64, ends.0 as u64, ends.1 as u64)
            }
            Kind::Float => {
                let value = float(bits);
                let ends = (float(self.min).min(value), float(self.max).max(value));
                (
                    short(float(self.sum) + value).to_bits(),
                    ends.0.to_bits(),
                    ends.1.to_bits(),
                )
            }
        };
    }
}

/// Removes floating-point noise from a sum of values with up to three decimals, so that the sum encodes
/// compactly. For example, 0.1 + 0.2 yields 0.30000000000000004, which is rounded to 0.3.
fn short(sum: f64) -> f64 {
    let rounded = (sum * 1000.0).round() / 1000.0;
    if (rounded - sum).abs() <= sum.abs() * 1e-14 {
        rounded
    } else {
        sum
    }
}

/// The 30-second buckets of one series.
#[derive(Debug)]
pub(super) struct Coarse {
    /// One column (last values) for a counter. Four columns (sums, minimums, maximums, sample counts) for a
    /// gauge.
    pub(super) samples: Vec<Samples>,
    /// Sequence number of the last bucket that has data.
    pub(super) last: u64,
    pub(super) class: Class,
}

impl Coarse {
    /// Returns the memory usage in bytes, including the entry in the hash map, which may be half empty.
    fn size(&self) -> usize {
        let samples = self.samples.iter();
        let all: usize = samples
            .map(|samples| samples.size() + size_of::<Samples>() + 16)
            .sum();
        all + 2 * size_of::<(Rc<[u8]>, Coarse)>()
    }

    fn forget(&mut self, count: u64) {
        self.samples.iter_mut().for_each(|samples| samples.forget(count));
    }
}

/// The last day of metrics, downsampled to 30-second buckets.
#[derive(Debug)]
pub struct Day {
    /// Memory limit for the samples.
    pub(super) most: usize,
    /// End time of each bucket in milliseconds of the monotonic clock, oldest first.
    pub(super) times: VecDeque<i64>,
    /// Sequence number of the newest bucket, starting at 1.
    pub(super) part: u64,
    pub(super) series: HashMap<Rc<[u8]>, Coarse>,
    pub(super) bytes: usize,
}

impl Day {
    /// Creates an empty history whose samples may use up to `max_bytes` of memory.
    pub fn new(most: usize) -> Day {
        Day {
            most,
            times: VecDeque::new(),
            part: 0,
            series: HashMap::new(),
            bytes: 0,
        }
    }

    /// Returns `true` if the two timestamps fall into different buckets.
    pub fn ends_between(before: i64, now: i64) -> bool {
        before.div_euclid(PART) != now.div_euclid(PART)
    }

    /// Appends a bucket that ended at time `at`. Subsequent calls to `add` store their values in this bucket.
    pub fn begin(&mut self, at: i64) {
        self.part += 1;
        self.times.push_back(at);
        if self.times.len() > PARTS {
            self.times.pop_front();
        }
        let oldest = self.part + 1 - self.times.len() as u64;
        self.series.retain(|_, series| series.last >= oldest);
        if self.part % 64 == 0 {
            for series in self.series.values_mut() {
                let count = series.samples.first().map_or(0, Samples::count);
                series.forget((oldest + count).saturating_sub(series.last + 1));
            }
        }
        self.shed();
    }

    /// Stores the accumulated samples of one series in the newest bucket.
    pub fn add(&mut self, key: &Rc<[u8]>, class: Class, kind: Kind, fold: Fold) {
        let whole = if kind == Kind::Float {
            Kind::Float
        } else {
            Kind::Integer
        };
        let all = match kind {
            Kind::Counter => vec![(kind, fold.sum)],
            _ => vec![
                (whole, fold.sum),
                (whole, fold.min),
                (whole, fold.max),
                (Kind::Integer, fold.count.into()),
            ],
        };
        let new = || {
            all.iter()
                .map(|(kind, bits)| Samples::new(*kind, *bits))
                .collect()
        };
        let part = self.part;
        match self.series.get_mut(key) {
            Some(known)
                if known
                    .samples
                    .first()
                    .is_some_and(|first| first.kind() == all[0].0) =>
            {
                let Some(missing) = (part - known.last).checked_sub(1) else {
                    return;
                };
                let (samples, values) = (known.samples.iter_mut(), &all);
                samples
                    .zip(values)
                    .for_each(|(samples, (_, bits))| samples.push(*bits, missing));
                known.last = part;
            }
            _ => drop(self.series.insert(
                key.clone(),
                Coarse {
                    samples: new(),
                    last: part,
                    class,
                },
            )),
        }
    }

    /// Drops old buckets until memory usage is within the limit. Application metrics are trimmed before node
    /// metrics.
    fn shed(&mut self) {
        self.bytes = self.series.values().map(Coarse::size).sum();
        for class in [Class::Published, Class::Machine] {
            let mut is_left = true;
            while self.bytes > self.most && is_left {
                is_left = false;
                for series in self.series.values_mut().filter(|series| series.class == class) {
                    let count = series.samples.first().map_or(0, Samples::count);
                    if count > FEWEST {
                        let before = series.size();
                        series.forget(count / 4);
                        self.bytes = self.bytes + series.size() - before;
                        is_left = true;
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
    pub fn keys(&self) -> impl Iterator<Item = Key> + '_ {
        self.series.keys().map(|key| Key(key.clone()))
    }

    /// Returns the value type of a series and the values of its last `max_count` buckets, newest first.
    pub fn samples(&self, key: &Key, of: Of, most: usize) -> Option<(Kind, Vec<Option<u64>>)> {
        let series = self.series.get(&key.0)?;
        let newest = |samples: &Samples| samples.newest(most.min(self.times.len()), self.part - series.last);
        Some(match (&series.samples[..], of) {
            ([only], _) => (only.kind(), newest(only)),
            ([sum, .., count], Of::Mean) => (Kind::Float, means(sum.kind(), newest(sum), newest(count))),
            ([_, min, ..], Of::Min) => (min.kind(), newest(min)),
            ([_, _, max, ..], Of::Max) => (max.kind(), newest(max)),
            _ => return None,
        })
    }
}

fn means(kind: Kind, sums: Vec<Option<u64>>, counts: Vec<Option<u64>>) -> Vec<Option<u64>> {
    let mean = |(sum, count): (Option<u64>, Option<u64>)| {
        let sum = match kind {
            Kind::Float => f64::from_bits(sum?),
            _ => sum? as i64 as f64,
        };
        Some((sum / count? as f64).to_bits())
    };
    sums.into_iter().zip(counts).map(mean).collect()
}
