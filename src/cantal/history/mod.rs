//! An hour of every number, in memory, and a [`day`](Day) of those that last.
//!
//! All series share the list of *passes*: the moments at which everything was measured. A series has at most
//! one sample a pass. Old passes are dropped at once, the samples of a 64th of all series in each pass: no
//! moment has much to do. Names and numbers of applications are limited here, since any program can choose
//! them.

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

/// Each pass one of so many parts of the series loses its old samples.
const PARTS: u64 = 64;
/// Series without a sample in so many passes have ended.
const ENDED: u64 = 5;
/// What the allocator adds to a key and to samples, and what counts the owners of a key, bytes.
const OVERHEAD: usize = 48;
/// A state that was not seen for this long is over, milliseconds.
const STATE_AGE: u64 = 60_000;

/// What is kept at most.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Age of samples, milliseconds.
    pub age: u64,
    /// Series; those of the machine may be an eighth more.
    pub series: usize,
    /// Memory of all series, bytes; what is older goes sooner when there is more, of single processes first.
    pub bytes: usize,
    /// The same for the day.
    pub day: usize,
}

/// Whose numbers go first when there is no room for all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// What the kernel counts for a process.
    Process,
    /// What a program publishes.
    Published,
    /// The machine's, and those of its groups.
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
    /// Number of the pass of the last sample.
    last: u64,
    class: Class,
    /// What was measured since the day was last told.
    fold: Fold,
}

impl Series {
    /// Memory beside its place, bytes.
    fn size(&self) -> usize {
        OVERHEAD + self.key.0.len() + self.samples.size()
    }
}

/// Remembers the place of a series, so that it need not be looked up in each pass.
#[derive(Debug, Clone, Copy, Default)]
pub struct Slot(Option<(u32, u64)>);

/// A state of a program: when it was entered (milliseconds since the epoch), its text, and when it was last
/// seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    /// Milliseconds since the epoch; 0: in no state.
    pub since: u64,
    /// What the program says.
    pub text: String,
    /// By the steady clock.
    pub seen: u64,
}

/// See the module.
#[derive(Debug)]
pub struct History {
    limits: Limits,
    /// When each pass began, by the steady clock, oldest first; less than 0 before the machine was started.
    passes: VecDeque<i64>,
    /// Number of the newest pass, from 1.
    pass: u64,
    /// With the number of the pass in which the place was taken.
    series: Vec<(u64, Option<Series>)>,
    free: Vec<u32>,
    places: HashMap<Rc<[u8]>, u32>,
    states: HashMap<Rc<[u8]>, State>,
    /// Where the series after the last one may be.
    guess: u32,
    buffer: Vec<u8>,
    /// Memory of keys and samples.
    bytes: usize,
    refused: u64,
    day: Day,
}

/// One series for a reader.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    series: &'a Series,
    history: &'a History,
}

impl History {
    /// Empty.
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

    /// A pass begins at a moment of the steady clock; what is recorded from here on belongs to it.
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
        // Places are looked at now and then: all of them may be taken by what lives.
        if self.bytes() > self.limits.bytes || (self.pass % 4 == 0 && !self.has_places()) {
            self.shed();
        }
        self.states
            .retain(|_, state| at.saturating_sub(state.seen) <= STATE_AGE);
    }

    /// Adds what was measured since the last time to the day.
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

    /// There may be an eighth more series.
    fn has_places(&self) -> bool {
        self.places.len() <= self.limits.series / 8 * 7
    }

    /// Keeps to the limits: series that have ended go, those of the earlier half of the time, and if that is
    /// not enough memory the older half of all samples. Single processes are the first that lose something.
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

    /// Forgets a series; its place is free.
    fn remove(&mut self, place: usize) {
        let series = self.series.get_mut(place).and_then(|(_, series)| series.take());
        let Some(series) = series else { return };
        self.places.remove(&series.key.0);
        self.free.push(place as u32);
        self.bytes -= series.size();
    }

    /// Drops what is older than the oldest pass from a part of the series.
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

    /// Number of the oldest pass.
    fn oldest(&self) -> u64 {
        self.pass + 1 - self.passes.len() as u64
    }

    /// Records a value of this pass. Of two for the same key the first counts.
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

    /// The same, asking for the key only if the slot does not lead to it: a slot belongs to one key.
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

    /// Says of a count that it was 0 in the pass before this one, unless more is known: then its first value is a change, too.
    pub fn begin_at_zero(&mut self, key: &Key, kind: Kind) {
        if self.passes.len() < 2 || self.places.contains_key(key.as_bytes()) {
            return;
        }
        let place = self.place(key.0.clone(), kind, 0);
        if let Some((_, Some(series))) = place.and_then(|place| self.series.get_mut(place as usize)) {
            series.last -= 1;
        }
    }

    /// Adds a value to a series, unless it has one of this pass.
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

    /// Where a series is; a new one begins with the value, and shares the key if it can. `None`: there are too many.
    fn place(&mut self, key: impl AsRef<[u8]> + Into<Rc<[u8]>>, kind: Kind, bits: u64) -> Option<u32> {
        // Each pass has the same order as a rule.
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
        // Programs leave room for what is new on the machine itself.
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

    /// Moments of the passes by the steady clock, newest first; less than 0 before the machine was started.
    pub fn times(&self) -> impl ExactSizeIterator<Item = i64> + '_ {
        self.passes.iter().rev().copied()
    }

    /// What is kept for longer.
    pub fn day(&self) -> &Day {
        &self.day
    }

    /// All series of numbers, in no order.
    pub fn series(&self) -> impl Iterator<Item = View<'_>> {
        let there = self.series.iter().filter_map(|(_, series)| series.as_ref());
        let oldest = self.oldest();
        let alive = there.filter(move |series| series.last >= oldest);
        alive.map(|series| View {
            series,
            history: self,
        })
    }

    /// The series of a key.
    pub fn get(&self, pairs: &[(&str, &str)]) -> Option<View<'_>> {
        let place = self.places.get(Key::new(pairs).as_bytes())?;
        let series = self.series.get(*place as usize)?.1.as_ref()?;
        Some(View {
            series,
            history: self,
        })
    }

    /// What was measured for a metric without other names in this pass.
    pub fn latest(&self, metric: &str) -> Option<u64> {
        let (bits, age) = self.get(&[("metric", metric)])?.last();
        (age == 0).then_some(bits)
    }

    /// All states.
    pub fn states(&self) -> impl Iterator<Item = (Key, &State)> {
        self.states.iter().map(|(key, state)| (Key(key.clone()), state))
    }

    /// Series of numbers and states.
    pub fn count(&self) -> usize {
        self.places.len() + self.states.len()
    }

    /// Memory of the hour, bytes.
    pub fn bytes(&self) -> usize {
        let places = self.series.len() * size_of::<(u64, Option<Series>)>();
        // An eighth of the index is empty always. While it grows there is another, twice as large.
        let index = 3 * self.places.capacity() * 8 / 7 * size_of::<(Rc<[u8]>, u32)>();
        self.bytes + places + index
    }

    /// Values that were not taken since there were too many series already.
    pub fn refused(&self) -> u64 {
        self.refused
    }
}

/// The bits of a number; `None` for a state.
fn number(value: &Value) -> Option<(Kind, u64)> {
    match value {
        Value::Counter(value) => Some((Kind::Counter, *value)),
        Value::Integer(value) => Some((Kind::Integer, *value as u64)),
        Value::Float(value) => Some((Kind::Float, value.to_bits())),
        Value::State(..) => None,
    }
}

impl<'a> View<'a> {
    /// Its name.
    pub fn key(&self) -> &'a Key {
        &self.series.key
    }

    /// What the values are.
    pub fn kind(&self) -> Kind {
        self.series.samples.kind()
    }

    /// The newest value, and how many passes ago it was measured.
    pub fn last(&self) -> (u64, u64) {
        (self.series.samples.last(), self.history.pass - self.series.last)
    }

    /// The samples of the last `most` passes, newest first; `None` where there was none. Shorter if the
    /// series is younger.
    pub fn samples(&self, most: usize) -> Vec<Option<u64>> {
        let (_, age) = self.last();
        self.series
            .samples
            .newest(most.min(self.history.passes.len()), age)
    }
}
