//! Lossless compression of the samples of one series, at a few bits or bytes per sample.
//!
//! The first sample is stored uncompressed. The remaining samples are encoded as a sequence of tokens, oldest
//! first:
//!
//! | bytes | meaning |
//! |---|---|
//! | `00nnnnnn` | n + 1 repeats of the previous sample |
//! | `01nnnnnn`, n < 56 | n + 1 missing samples |
//! | `01111nnn` | raw value: its n + 1 most significant bytes follow, and the other bytes are zero |
//! | `1mvvvvvv` | zigzag delta: the 6 low bits; while `m` is set, a byte `mvvvvvvv` with 7 more bits follows |
//!
//! Deltas are computed between integers. Floats with up to three decimals, as the kernel reports them, are
//! scaled to thousandths. Any other float is stored raw, and the next delta is relative to the last integer.

use std::convert::Infallible;

use minicbor::encode::Error;
use minicbor::{Decoder, Encoder};

use super::bytes::Bytes;

/// The numeric type that the 64 bits of a sample represent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A monotonically increasing `u64`.
    Counter,
    /// An `i64` gauge.
    Integer,
    /// An `f64` gauge.
    Float,
}

const MISSING: u8 = 0x40;
const WHOLE: u8 = 0x78;
const STEP: u8 = 0x80;
const LONGEST_RUN: u64 = 64;
const LONGEST_GAP: u64 = 56;
/// Magnitude above which an `f64` cannot resolve thousandths.
const LARGEST_DECIMAL: f64 = 9e12;

/// State of the delta codec at one sample: the raw bits, and the integer that the next delta is relative to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Place {
    bits: u64,
    whole: i64,
}

impl Place {
    fn new(kind: Kind, bits: u64) -> Place {
        let whole = whole(kind, bits).unwrap_or(0);
        Place { bits, whole }
    }
}

/// The samples of one series, compressed with delta and run-length encoding.
#[derive(Debug, Clone)]
pub struct Samples {
    bytes: Bytes,
    first: Place,
    last: Place,
    count: u32,
    kind: Kind,
    /// Whether the last byte is a run of repeated samples that can still be extended.
    runs: bool,
}

impl Samples {
    /// Creates a series whose first sample is `bits`.
    pub fn new(kind: Kind, bits: u64) -> Samples {
        let place = Place::new(kind, bits);
        Samples {
            bytes: Bytes::default(),
            first: place,
            last: place,
            count: 1,
            kind,
            runs: false,
        }
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the raw bits of the newest sample.
    pub fn last(&self) -> u64 {
        self.last.bits
    }

    /// Returns the number of samples, including missing ones between the first and the last.
    pub fn count(&self) -> u64 {
        u64::from(self.count)
    }

    /// Returns the heap memory usage in bytes.
    pub fn size(&self) -> usize {
        self.bytes.size()
    }

    /// Appends a gap of `missing` samples, followed by the sample `bits`.
    pub fn push(&mut self, bits: u64, missing: u64) {
        let mut left = missing;
        while left > 0 {
            let run = left.min(LONGEST_GAP);
            self.bytes.push(MISSING | (run - 1) as u8);
            self.runs = false;
            left -= run;
        }
        self.count = self
            .count
            .saturating_add(1 + u32::try_from(missing).unwrap_or(u32::MAX));
        if bits == self.last.bits {
            match self.bytes.last_mut() {
                Some(run) if self.runs && u64::from(*run) + 1 < LONGEST_RUN => *run += 1,
                _ => self.bytes.push(0),
            }
            self.runs = true;
            return;
        }
        self.runs = false;
        match whole(self.kind, bits) {
            Some(whole) => {
                write_step(&mut self.bytes, whole.wrapping_sub(self.last.whole));
                self.last = Place { bits, whole };
            }
            None => {
                let length = 8 - (bits.trailing_zeros() / 8).min(7) as usize;
                self.bytes.push(WHOLE | (length - 1) as u8);
                self.bytes.extend(bits.to_be_bytes().into_iter().take(length));
                self.last.bits = bits;
            }
        }
    }

    /// Decodes all but the first `skipped` samples, oldest first. `None` marks a missing sample.
    fn after(&self, skipped: usize) -> Vec<Option<u64>> {
        let bytes = self.bytes.to_vec();
        let mut reader = Reader::new(self.kind, self.first, &bytes);
        let mut samples = Vec::with_capacity((self.count as usize).saturating_sub(skipped));
        let mut skipped = skipped as u64;
        let mut next = Some((Some(self.first.bits), 1));
        while let Some((value, count)) = next {
            if skipped >= count {
                skipped -= count;
            } else {
                (skipped..count).for_each(|_| samples.push(value));
                skipped = 0;
            }
            next = reader.next();
        }
        samples
    }

    /// Returns up to `max_count` samples, newest first. The newest stored sample is `age` scans old, so the
    /// result starts with `age` missing samples.
    pub fn newest(&self, most: usize, age: u64) -> Vec<Option<u64>> {
        let age = usize::try_from(age).unwrap_or(usize::MAX).min(most);
        let skipped = (self.count as usize).saturating_sub(most - age);
        let mut samples = self.after(skipped);
        samples.extend((0..age).map(|_| None));
        samples.reverse();
        samples
    }

    /// Encodes the samples as one CBOR item.
    pub fn save(&self, e: &mut Encoder<&mut Vec<u8>>) -> Result<(), Error<Infallible>> {
        e.array(5)?.u8(self.kind as u8)?.u32(self.count)?;
        e.u64(self.first.bits)?
            .i64(self.first.whole)?
            .bytes(&self.bytes.to_vec())?;
        Ok(())
    }

    /// Decodes an item written by `save`. Returns `None` if the item is malformed or has more than
    /// `max_count` samples.
    pub fn load(d: &mut Decoder<'_>, most: u64) -> Option<Samples> {
        d.array().ok()?.filter(|length| *length == 5)?;
        let kind = [Kind::Counter, Kind::Integer, Kind::Float]
            .into_iter()
            .nth(d.u8().ok()?.into())?;
        let count = d.u32().ok().filter(|count| u64::from(*count) <= most)?;
        let first = Place {
            bits: d.u64().ok()?,
            whole: d.i64().ok()?,
        };
        let bytes = d.bytes().ok()?;
        let mut reader = Reader::new(kind, first, bytes);
        let (mut found, mut is_there) = (1, true);
        while let Some((value, run)) = reader.next() {
            (found, is_there) = (found + run, value.is_some());
        }
        let is_whole = reader.used == bytes.len() && is_there && found == u64::from(count);
        let mut own = Bytes::default();
        own.extend(bytes.iter().copied());
        if !is_whole {
            return None;
        }
        Some(Samples {
            bytes: own,
            first,
            last: reader.place,
            count,
            kind,
            runs: false,
        })
    }

    /// Drops the `count` oldest samples and any gap that follows them. The newest sample is always kept.
    pub fn forget(&mut self, count: u64) {
        let count = count.min(self.count().saturating_sub(1));
        let bytes = self.bytes.to_vec();
        let mut reader = Reader::new(self.kind, self.first, &bytes);
        // `at` is the index of the decoder's current sample. `left` is the remaining length of a partly
        // dropped run.
        let (mut at, mut is_there, mut left) = (0, true, None);
        while at < count || !is_there {
            let before = reader.used;
            let Some((value, run)) = reader.next() else { break };
            is_there = value.is_some();
            let taken = count.saturating_sub(at).max(1);
            if is_there && run > taken {
                left = Some(run - taken);
                reader.used = before;
                at += taken;
                break;
            }
            at += run;
        }
        self.first = reader.place;
        self.bytes.forget(reader.used);
        if let (Some(left), Some(run)) = (left, self.bytes.first_mut()) {
            *run = (left - 1) as u8;
        }
        self.runs &= self.bytes.last_mut().is_some();
        self.count -= at as u32;
    }
}

struct Reader<'a> {
    kind: Kind,
    place: Place,
    bytes: &'a [u8],
    /// Number of bytes consumed so far.
    used: usize,
}

impl Reader<'_> {
    /// Creates a decoder positioned on the first sample.
    fn new(kind: Kind, first: Place, bytes: &[u8]) -> Reader<'_> {
        Reader {
            kind,
            place: first,
            bytes,
            used: 0,
        }
    }

    /// Decodes the next value (`None` for a gap) and its repeat count.
    #[inline]
    fn next(&mut self) -> Option<(Option<u64>, u64)> {
        let token = self.take()?;
        match token {
            0..MISSING => return Some((Some(self.place.bits), u64::from(token) + 1)),
            MISSING..WHOLE => return Some((None, u64::from(token - MISSING) + 1)),
            WHOLE..STEP => {
                let mut bytes = [0; 8];
                for byte in bytes.iter_mut().take(usize::from(token - WHOLE) + 1) {
                    *byte = self.take()?;
                }
                self.place.bits = u64::from_be_bytes(bytes);
            }
            STEP.. => {
                let mut value = u64::from(token & 0x3f);
                let (mut more, mut shift) = (token & 0x40 != 0, 6);
                while more {
                    let byte = self.take()?;
                    value |= u64::from(byte & 0x7f).checked_shl(shift).unwrap_or(0);
                    (more, shift) = (byte & 0x80 != 0, shift + 7);
                }
                let step = (value >> 1) as i64 ^ -((value & 1) as i64);
                let whole = self.place.whole.wrapping_add(step);
                self.place = Place {
                    bits: bits(self.kind, whole),
                    whole,
                };
            }
        }
        Some((Some(self.place.bits), 1))
    }

    #[inline]
    fn take(&mut self) -> Option<u8> {
        let byte = self.bytes.get(self.used)?;
        self.used += 1;
        Some(*byte)
    }
}

fn write_step(bytes: &mut Bytes, step: i64) {
    let mut value = ((step << 1) ^ (step >> 63)) as u64;
    let more = |value: u64, bit: u8| if value > 0 { bit } else { 0 };
    let low = (value & 0x3f) as u8;
    value >>= 6;
    bytes.push(STEP | more(value, 0x40) | low);
    while value > 0 {
        let low = (value & 0x7f) as u8;
        value >>= 7;
        bytes.push(more(value, 0x80) | low);
    }
}

/// Converts a sample to the integer used for delta encoding. Returns `None` if the conversion would lose
/// precision.
fn whole(kind: Kind, value: u64) -> Option<i64> {
    if kind != Kind::Float {
        return Some(value as i64);
    }
    let thousandths = (f64::from_bits(value) * 1000.0).round();
    let whole = thousandths as i64;
    (thousandths.abs() < LARGEST_DECIMAL && bits(kind, whole) == value).then_some(whole)
}

fn bits(kind: Kind, whole: i64) -> u64 {
    match kind {
        Kind::Float => (whole as f64 / 1000.0).to_bits(),
        Kind::Counter | Kind::Integer => whole as u64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn pushed(kind: Kind, values: &[Option<u64>]) -> Samples {
        let mut samples = Samples::new(kind, values[0].unwrap());
        let mut missing = 0;
        for value in &values[1..] {
            match value {
                None => missing += 1,
                Some(value) => {
                    samples.push(*value, missing);
                    missing = 0;
                }
            }
        }
        samples
    }

    /// Returns the compressed size in bytes of one hour of samples.
    fn hour(kind: Kind, value: impl Fn(u64) -> u64) -> usize {
        let values: Vec<_> = (0..1800).map(|n| Some(value(n))).collect();
        let samples = pushed(kind, &values);
        assert!(samples.after(0) == values);
        samples.bytes.to_vec().len()
    }

    #[test]
    fn what_an_hour_costs() {
        assert_eq!(hour(Kind::Integer, |_| 5), 29, "idle: a bit for eight samples");
        assert_eq!(hour(Kind::Counter, |n| n * 31), 1799, "small steps: a byte");
        assert_eq!(hour(Kind::Counter, |n| n * 4000), 2 * 1799);
        assert_eq!(
            hour(Kind::Integer, |n| (n % 7).wrapping_neg()),
            1799,
            "down as well as up"
        );
        let load = |n| ((n % 20) as f64 / 100.0).to_bits();
        assert!(hour(Kind::Float, load) < 2000, "two decimals");
        let third = |n| (n as f64 / 3.0).to_bits();
        assert!(hour(Kind::Float, third) < 9 * 1800);
    }

    #[test]
    fn gaps_are_where_they_were() {
        let values = [Some(100), Some(107), Some(107), None, None, Some(1000), Some(40)];
        let samples = pushed(Kind::Integer, &values);
        assert!(samples.after(0) == values);
        for (forgotten, left) in [(1, 6), (2, 5), (3, 2), (4, 2), (5, 2), (6, 1), (99, 1)] {
            let mut shorter = samples.clone();
            shorter.forget(forgotten);
            assert_eq!(shorter.after(0), values[7 - left..], "{forgotten}");
            assert_eq!((shorter.count(), shorter.last()), (left as u64, 40));
        }
    }

    fn value() -> impl Strategy<Value = Option<u64>> {
        let float = (-2000i32..2000).prop_map(|n| (f64::from(n) / 8.0).to_bits());
        prop_oneof![
            3 => (0u64..5).prop_map(Some),
            2 => any::<u64>().prop_map(Some),
            2 => any::<f64>().prop_map(|f| Some(f.to_bits())),
            2 => float.prop_map(Some),
            1 => Just(None),
        ]
    }

    proptest! {
        #[test]
        fn everything_comes_back(
            first in any::<u64>(),
            rest in proptest::collection::vec((value(), 1usize..150), 0..40),
            forgotten in 0u64..1000,
            more in any::<u64>(),
        ) {
            let mut values = vec![Some(first)];
            for (value, times) in rest {
                values.extend(std::iter::repeat_n(value, times));
            }
            while values.last() == Some(&None) {
                values.pop();
            }
            for kind in [Kind::Counter, Kind::Integer, Kind::Float] {
                let mut samples = pushed(kind, &values);
                prop_assert!(samples.after(0) == values);
                samples.forget(forgotten);
                samples.push(more, 3);
                let mut expected = values.clone();
                expected.extend([None, None, None, Some(more)]);
                let start = (forgotten as usize).min(values.len() - 1);
                let start = (start..).find(|at| expected[*at].is_some()).unwrap();
                prop_assert!(samples.after(0) == expected[start..]);
                prop_assert_eq!(samples.count() as usize, expected.len() - start);
            }
        }
    }
}
