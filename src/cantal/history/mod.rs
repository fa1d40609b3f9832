//! The in-memory time series store. It keeps one hour of every metric, and one day of long-lived metrics (see
//! `Day`).
//!
//! All series share one list of *scans*, the times at which metrics were collected. A series has at most one
//! sample per scan. Expired scans are dropped immediately, but each scan trims the samples of only one 64th
//! of the series, which spreads the work evenly.
//!
//! The store limits the number and size of series, because any application can publish arbitrary metrics.

mod bytes;
mod day;
mod key;
mod samples;
mod saved;
#[cfg(test)]
pub mod tests;

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use day::Fold;
pub use day::{Day, Of};
pub use key::Key;
pub use samples::Kind;
use samples::Samples;

use crate::metrics::values::Value;

/// Number of shards into which the series are divided. Each scan trims the expired samples of one shard.
const PARTS: u64 = 64;
/// Number of scans without a sample after which a series counts as inactive.
const ENDED: u64 = 5;
/// Memory overhead per series: allocator metadata for the key and samples, plus the key's reference counts.
const OVERHEAD: usize = 48;
/// Time after which an application state that is no longer reported is dropped.
const STATE_AGE: u64 = 60_000;

/// Retention and memory limits of the metric history.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub age: u64,
    /// Maximum number of series. Node and cgroup metrics may exceed this limit by one eighth.
    pub series: usize,
    /// Memory limit for all series. Above this limit, old samples are evicted early, starting with
    /// per-process metrics.
    pub bytes: usize,
    /// Memory limit for the one-day history.
    pub day: usize,
}

/// The category of a series, which determines its eviction order when the history is full. Earlier variants
/// are evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// A metric that the kernel tracks for a single process.
    Process,
    /// A metric that an application publishes.
    Published,
    /// A metric of the node or of one of its cgroups.
    Machine,
}

impl Class {
    fn of(key: &Key) -> Class {
        match (key.get("pid"), key.get("group").or(key.get("state"))) {
            (Some(_), None) => Class::Process,
            (Some(_), Some(_)) => Class::Published,
            (None, _) => Class::Machine,
        }
    }
}

#[derive(Debug)]
struct Series {
    key: Key,
    samples: Samples,
    /// Number of the scan that produced the latest sample.
    last: u64,
    class: Class,
    /// The aggregate of the samples that have not been added to the one-day history yet.
    fold: Fold,
}

impl Series {
    /// Returns the heap memory of the series in bytes, excluding its entry in the series table.
    fn size(&self) -> usize {
        OVERHEAD + self.key.0.len() + self.samples.size()
    }
}

/// Caches the table index of a series, which avoids a lookup by key in each scan.
#[derive(Debug, Clone, Copy, Default)]
pub struct Slot(Option<(u32, u64)>);

/// The current value of a state metric that an application publishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    /// Unix time in milliseconds at which the state was entered, or 0 if the application is in no state.
    pub since: u64,
    /// The state description that the application published.
    pub text: String,
    /// Monotonic time of the last scan that saw this state, in milliseconds.
    pub seen: u64,
}

/// The in-memory store of all metric series and application states.
#[derive(Debug)]
pub struct History {
    limits: Limits,
    /// Monotonic start time of each retained scan, oldest first. Times from before the last boot are
    /// negative.
    passes: VecDeque<i64>,
    /// Number of the current scan, starting at 1.
    pass: u64,
    /// The series table. Each entry holds the number of the scan in which it was allocated, so that reuse can
    /// be detected.
    series: Vec<(u64, Option<Series>)>,
    free: Vec<u32>,
    places: HashMap<Rc<[u8]>, u32>,
    states: HashMap<Rc<[u8]>, State>,
    /// The predicted table index of the next series to be recorded.
    guess: u32,
    buffer: Vec<u8>,
    /// Total heap memory of the keys and samples of all series.
    bytes: usize,
    refused: u64,
    day: Day,
}

/// A read-only view of one series in the metric history.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    series: &'a Series,
    history: &'a History,
}

impl History {
    /// Creates an empty history.
    pub fn new(limits: Limits) -> History {
        History {
            limits,
            passes: VecDeque::new(),
            pass: 0,
            series: Vec::new(),
            free: Vec::new(),
            places: HashMap::new(),
            states: HashMap::new(),
            guess: 0,
            buffer: Vec::new(),
            bytes: 0,
            refused: 0,
            day: Day::new(limits.day),
        }
    }

    /// Starts a new scan at the monotonic time `at`. All values recorded from now on belong to this scan.
    pub fn begin(&mut self, at: u64) {
        let now = i64::try_from(at).unwrap_or(i64::MAX);
        let last = self.passes.back().copied();
        let now = last.map_or(now, |last| now.max(last + 1));
        if last.is_some_and(|last| Day::ends_between(last, now)) {
            self.tell_day(last.unwrap_or(now));
        }
        self.pass += 1;
        self.passes.push_back(now);
        let age = i64::try_from(self.limits.age).unwrap_or(i64::MAX);
        while self.passes.front().is_some_and(|at| now - at > age) {
            self.passes.pop_front();
        }
        self.tidy();
        // Check the series count only every fourth scan, because eviction frees nothing if all series are
        // active.
        if self.bytes() > self.limits.bytes || (self.pass % 4 == 0 && !self.has_places()) {
            self.shed();
        }
        self.states
            .retain(|_, state| at.saturating_sub(state.seen) <= STATE_AGE);
    }

    /// Adds the aggregates collected since the last flush to the one-day history.
    fn tell_day(&mut self, at: i64) {
        self.day.begin(at);
        for series in self.series.iter_mut().filter_map(|(_, series)| series.as_mut()) {
            let fold = std::mem::take(&mut series.fold);
            if series.class != Class::Process && !fold.is_empty() {
                self.day
                    .add(&series.key.0, series.class, series.samples.kind(), fold);
            }
        }
    }

    /// Returns true if at least one eighth of the series limit is still unused.
    fn has_places(&self) -> bool {
        self.places.len() <= self.limits.series / 8 * 7
    }

    /// Evicts data until the history is within its limits, one class at a time and starting with per-process
    /// metrics.
    ///
    /// Inactive series are removed first, if their last sample lies in the older half of the period since the
    /// oldest one ended. If memory is still over the limit, the remaining series lose the older half of their
    /// samples.
    fn shed(&mut self) {
        for class in [Class::Process, Class::Published, Class::Machine] {
            let has_ended = |series: &&Series| series.class == class && series.last + ENDED < self.pass;
            let all = self.series.iter().filter_map(|(_, series)| series.as_ref());
            let first = all.filter(has_ended).map(|series| series.last).min();
            let middle = first.map_or(0, |first| (first + self.pass - ENDED) / 2);
            for place in 0..self.series.len() {
                let series = self.series.get(place).and_then(|(_, series)| series.as_ref());
                if series.is_some_and(|series| series.class == class && series.last <= middle) {
                    self.remove(place);
                }
            }
            if self.bytes() > self.limits.bytes {
                let all = self.series.iter_mut().filter_map(|(_, series)| series.as_mut());
                for series in all.filter(|series| series.class == class) {
                    let before = series.samples.size();
                    series.samples.forget(series.samples.count() / 2);
                    self.bytes = self.bytes - before + series.samples.size();
                }
            }
            if self.bytes() <= self.limits.bytes && self.has_places() {
                return;
            }
        }
    }

    /// Removes the series at `index` and frees its table entry.
    fn remove(&mut self, place: usize) {
        let series = self.series.get_mut(place).and_then(|(_, series)| series.take());
        let Some(series) = series else { return };
        self.places.remove(&series.key.0);
        self.free.push(place as u32);
        self.bytes -= series.size();
    }

    /// Drops expired samples from one shard of the series, and removes series that have no samples left.
    fn tidy(&mut self) {
        let oldest = self.oldest();
        let part = (self.pass % PARTS) as usize;
        for place in (part..self.series.len()).step_by(PARTS as usize) {
            let Some((_, entry)) = self.series.get_mut(place) else {
                continue;
            };
            let Some(series) = entry else { continue };
            if series.last < oldest {
                self.remove(place);
                continue;
            }
            let before = series.samples.size();
            let first = series.last + 1 - series.samples.count();
            series.samples.forget(oldest.saturating_sub(first));
            self.bytes = self.bytes - before + series.samples.size();
        }
    }

    /// Returns the number of the oldest retained scan.
    fn oldest(&self) -> u64 {
        self.pass + 1 - self.passes.len() as u64
    }

    /// Records a value for the current scan. If a numeric series is recorded twice in one scan, the first
    /// value is kept.
    pub fn record(&mut self, pairs: &[(&str, &str)], value: Value) {
        let mut buffer = std::mem::take(&mut self.buffer);
        key::write(pairs, &mut buffer);
        match number(&value) {
            Some((kind, bits)) => {
                if let Some(place) = self.place(&buffer[..], kind, bits) {
                    self.push(place, kind, bits);
                }
            }
            None => self.record_state(&buffer, value),
        }
        self.buffer = buffer;
    }

    /// Records a value like `record`, but calls `key` only if `slot` does not point to an existing series. A
    /// slot must always be used with the same key.
    pub fn record_at(&mut self, slot: &mut Slot, key: impl FnOnce() -> Key, value: Value) {
        let Some((kind, bits)) = number(&value) else {
            return self.record_state(key().as_bytes(), value);
        };
        let known = slot.0.filter(|slot| self.is_there(*slot));
        let place = known
            .map(|(place, _)| place)
            .or_else(|| self.place(key().0, kind, bits));
        let Some(place) = place else { return };
        if known.is_none() {
            slot.0 = self.series.get(place as usize).map(|(birth, _)| (place, *birth));
        }
        self.push(place, kind, bits);
    }

    /// Creates a counter series with the value 0 in the previous scan, so that its first real value counts as
    /// an increase. Does nothing if the series exists.
    pub fn begin_at_zero(&mut self, key: &Key, kind: Kind) {
        if self.passes.len() < 2 || self.places.contains_key(key.as_bytes()) {
            return;
        }
        let place = self.place(key.0.clone(), kind, 0);
        if let Some((_, Some(series))) = place.and_then(|place| self.series.get_mut(place as usize)) {
            series.last -= 1;
        }
    }

    /// Appends a sample to the series at `index`, unless the series already has a sample for this scan.
    fn push(&mut self, place: u32, kind: Kind, bits: u64) {
        let Some((_, Some(series))) = self.series.get_mut(place as usize) else {
            return;
        };
        let Some(missing) = (self.pass - series.last).checked_sub(1) else {
            return;
        };
        let before = series.samples.size();
        match series.samples.kind() == kind {
            true => series.samples.push(bits, missing),
            false => (series.samples, series.fold) = (Samples::new(kind, bits), Fold::default()),
        }
        series.last = self.pass;
        series.fold.add(kind, bits);
        self.bytes = self.bytes - before + series.samples.size();
    }

    fn is_there(&self, (place, birth): (u32, u64)) -> bool {
        matches!(self.series.get(place as usize), Some((born, Some(_))) if *born == birth)
    }

    /// Returns the table index of the series `key`, or `None` if the series limit has been reached.
    ///
    /// A new series starts with the given value and shares the allocation of `key` if possible.
    fn place(&mut self, key: impl AsRef<[u8]> + Into<Rc<[u8]>>, kind: Kind, bits: u64) -> Option<u32> {
        // Series are usually recorded in the same order in every scan.
        let guess = self.guess;
        self.guess += 1;
        let at_guess = self
            .series
            .get(guess as usize)
            .and_then(|(_, series)| series.as_ref());
        if at_guess.is_some_and(|series| *series.key.0 == *key.as_ref()) {
            return Some(guess);
        }
        if let Some(place) = self.places.get(key.as_ref()) {
            self.guess = *place + 1;
            return Some(*place);
        }
        // Reserve extra capacity for node metrics, so that processes and applications cannot crowd them out.
        let reserve = self.limits.series / 8;
        if self.places.len() >= self.limits.series + reserve {
            self.refused += 1;
            return None;
        }
        let key = Key(key.into());
        let class = Class::of(&key);
        if self.places.len() >= self.limits.series && class != Class::Machine {
            self.refused += 1;
            return None;
        }
        let samples = Samples::new(kind, bits);
        let mut fold = Fold::default();
        fold.add(kind, bits);
        let series = Series {
            class,
            key: key.clone(),
            samples,
            last: self.pass,
            fold,
        };
        self.bytes += series.size();
        let entry = (self.pass, Some(series));
        let place = match self.free.pop() {
            Some(place) => {
                *self.series.get_mut(place as usize)? = entry;
                place
            }
            None => {
                self.series.push(entry);
                self.series.len() as u32 - 1
            }
        };
        self.places.insert(key.0, place);
        Some(place)
    }

    fn record_state(&mut self, key: &[u8], value: Value) {
        let Value::State(since, text) = value else { return };
        let seen = self.passes.back().map_or(0, |at| u64::try_from(*at).unwrap_or(0));
        let state = State { since, text, seen };
        let has_room = self.states.len() < self.limits.series;
        match self.states.get_mut(key) {
            Some(known) => *known = state,
            None if has_room => drop(self.states.insert(key.into(), state)),
            None => self.refused += 1,
        }
    }

    /// Iterates over the monotonic start times of the scans, newest first. Times from before the last boot
    /// are negative.
    pub fn times(&self) -> impl ExactSizeIterator<Item = i64> + '_ {
        self.passes.iter().rev().copied()
    }

    /// Returns the one-day history.
    pub fn day(&self) -> &Day {
        &self.day
    }

    /// Iterates over all numeric series in arbitrary order.
    pub fn series(&self) -> impl Iterator<Item = View<'_>> {
        let there = self.series.iter().filter_map(|(_, series)| series.as_ref());
        let oldest = self.oldest();
        let alive = there.filter(move |series| series.last >= oldest);
        alive.map(|series| View {
            series,
            history: self,
        })
    }

    /// Returns the series with exactly the given labels.
    pub fn get(&self, pairs: &[(&str, &str)]) -> Option<View<'_>> {
        let place = self.places.get(Key::new(pairs).as_bytes())?;
        let series = self.series.get(*place as usize)?.1.as_ref()?;
        Some(View {
            series,
            history: self,
        })
    }

    /// Returns the raw value that the current scan recorded for `metric`, a series with no other labels.
    pub fn latest(&self, metric: &str) -> Option<u64> {
        let (bits, age) = self.get(&[("metric", metric)])?.last();
        (age == 0).then_some(bits)
    }

    /// Iterates over all application states and their keys.
    pub fn states(&self) -> impl Iterator<Item = (Key, &State)> {
        self.states.iter().map(|(key, state)| (Key(key.clone()), state))
    }

    /// Returns the total number of numeric series and application states.
    pub fn count(&self) -> usize {
        self.places.len() + self.states.len()
    }

    /// Returns the estimated memory use in bytes, excluding the one-day history.
    pub fn bytes(&self) -> usize {
        let places = self.series.len() * size_of::<(u64, Option<Series>)>();
        // One eighth of a hash table is always empty. While the table grows, a second table of twice the size
        // also exists.
        let index = 3 * self.places.capacity() * 8 / 7 * size_of::<(Rc<[u8]>, u32)>();
        self.bytes + places + index
    }

    /// Returns the number of values that were dropped because the series limit had been reached.
    pub fn refused(&self) -> u64 {
        self.refused
    }
}

/// Returns the type and raw bits of a numeric value, or `None` for a state.
fn number(value: &Value) -> Option<(Kind, u64)> {
    match value {
        Value::Counter(value) => Some((Kind::Counter, *value)),
        Value::Integer(value) => Some((Kind::Integer, *value as u64)),
        Value::Float(value) => Some((Kind::Float, value.to_bits())),
        Value::State(..) => None,
    }
}

impl<'a> View<'a> {
    /// Returns the labels that identify the series.
    pub fn key(&self) -> &'a Key {
        &self.series.key
    }

    /// Returns the value type of the series.
    pub fn kind(&self) -> Kind {
        self.series.samples.kind()
    }

    /// Returns the raw bits of the latest sample and its age in scans.
    pub fn last(&self) -> (u64, u64) {
        (self.series.samples.last(), self.history.pass - self.series.last)
    }

    /// Returns the samples of the last `max_count` scans, newest first, with `None` for each gap. The result
    /// is shorter if the series is younger.
    pub fn samples(&self, most: usize) -> Vec<Option<u64>> {
        let (_, age) = self.last();
        self.series
            .samples
            .newest(most.min(self.history.passes.len()), age)
    }
}
