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
//! Deltas are computed between integers. A float with up to three decimals, which is typical for kernel
//! metrics, is multiplied by 1000 to get an integer. Any other float is stored as a raw value, and the next
//! delta is relative to the last sample that had an integer form.

use cluster::cantal::result::MetricSampleValue;
use std::convert::Infallible;

use minicbor::encode::Error;
use minicbor::{Decoder, Encoder};

use super::byte_queue::BlockByteQueue;

/// The numeric type that the 64 bits of a sample represent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SampleNumericType {
    /// A monotonically increasing `u64`.
    Counter,
    /// An `i64` gauge.
    Integer,
    /// An `f64` gauge.
    Float,
}

impl SampleNumericType {
    /// Converts the raw bits of a stored sample.
    pub fn value(self, bits: u64) -> MetricSampleValue {
        match self {
            SampleNumericType::Counter => MetricSampleValue::Counter(bits),
            SampleNumericType::Integer => MetricSampleValue::Integer(bits as i64),
            SampleNumericType::Float => MetricSampleValue::Float(f64::from_bits(bits)),
        }
    }
}

const GAP_TAG: u8 = 0x40;
const RAW_TAG: u8 = 0x78;
const DELTA_TAG: u8 = 0x80;
const MAX_RUN_LENGTH: u64 = 64;
const MAX_GAP_LENGTH: u64 = 56;
/// Magnitude above which an `f64` is too imprecise to represent three decimal places.
const MAX_SCALABLE_FLOAT: f64 = 9e12;

/// State of the delta encoder or decoder at one sample. It holds the raw bits of the sample, and the integer
/// that the next delta is relative to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DeltaCodecPreviousSample {
    bits: u64,
    delta_base: i64,
}

impl DeltaCodecPreviousSample {
    fn new(kind: SampleNumericType, bits: u64) -> DeltaCodecPreviousSample {
        let delta_base = to_integer(kind, bits).unwrap_or(0);
        DeltaCodecPreviousSample { bits, delta_base }
    }
}

/// The samples of one series, compressed with delta and run-length encoding.
#[derive(Debug, Clone)]
pub struct CompressedMetricSamples {
    bytes: BlockByteQueue,
    first: DeltaCodecPreviousSample,
    last: DeltaCodecPreviousSample,
    count: u32,
    kind: SampleNumericType,
    /// Whether the last encoded byte is a run-length token for repeated samples. Another repeat can then
    /// extend the run in place.
    ends_with_run: bool,
}

impl CompressedMetricSamples {
    /// Creates a series whose first sample is `bits`.
    pub fn new(kind: SampleNumericType, bits: u64) -> CompressedMetricSamples {
        let position = DeltaCodecPreviousSample::new(kind, bits);
        CompressedMetricSamples {
            bytes: BlockByteQueue::default(),
            first: position,
            last: position,
            count: 1,
            kind,
            ends_with_run: false,
        }
    }

    pub fn kind(&self) -> SampleNumericType {
        self.kind
    }

    /// Returns the raw bits of the newest sample.
    pub fn last(&self) -> u64 {
        self.last.bits
    }

    /// Returns the number of samples from the oldest to the newest. Missing samples in between are counted
    /// too.
    pub fn count(&self) -> u64 {
        u64::from(self.count)
    }

    /// Returns the heap memory usage in bytes.
    pub fn size(&self) -> usize {
        self.bytes.heap_size()
    }

    /// Appends `missing` placeholders for missing samples, followed by a sample with the raw value `bits`.
    pub fn push(&mut self, bits: u64, missing: u64) {
        let mut left = missing;
        while left > 0 {
            let run = left.min(MAX_GAP_LENGTH);
            self.bytes.push(GAP_TAG | (run - 1) as u8);
            self.ends_with_run = false;
            left -= run;
        }
        self.count = self
            .count
            .saturating_add(1 + u32::try_from(missing).unwrap_or(u32::MAX));
        if bits == self.last.bits {
            match self.bytes.last_mut() {
                Some(run) if self.ends_with_run && u64::from(*run) + 1 < MAX_RUN_LENGTH => *run += 1,
                _ => self.bytes.push(0),
            }
            self.ends_with_run = true;
            return;
        }
        self.ends_with_run = false;
        match to_integer(self.kind, bits) {
            Some(integer) => {
                write_delta(&mut self.bytes, integer.wrapping_sub(self.last.delta_base));
                self.last = DeltaCodecPreviousSample {
                    bits,
                    delta_base: integer,
                };
            }
            None => {
                let length = 8 - (bits.trailing_zeros() / 8).min(7) as usize;
                self.bytes.push(RAW_TAG | (length - 1) as u8);
                self.bytes.extend(bits.to_be_bytes().into_iter().take(length));
                self.last.bits = bits;
            }
        }
    }

    /// Decodes all but the first `skipped` samples, oldest first. `None` marks a missing sample.
    fn decode_from(&self, skipped: usize) -> Vec<Option<u64>> {
        let bytes = self.bytes.to_vec();
        let mut reader = MetricSampleDecoder::new(self.kind, self.first, &bytes);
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
    pub fn newest(&self, max_count: usize, age: u64) -> Vec<Option<u64>> {
        let age = usize::try_from(age).unwrap_or(usize::MAX).min(max_count);
        let skipped = (self.count as usize).saturating_sub(max_count - age);
        let mut samples = self.decode_from(skipped);
        samples.extend((0..age).map(|_| None));
        samples.reverse();
        samples
    }

    /// Encodes the samples as one CBOR item.
    pub fn save(&self, e: &mut Encoder<&mut Vec<u8>>) -> Result<(), Error<Infallible>> {
        e.array(5)?.u8(self.kind as u8)?.u32(self.count)?;
        e.u64(self.first.bits)?
            .i64(self.first.delta_base)?
            .bytes(&self.bytes.to_vec())?;
        Ok(())
    }

    /// Decodes an item written by `save`. Returns `None` if the item is malformed or has more than
    /// `max_count` samples.
    pub fn load(d: &mut Decoder<'_>, max_count: u64) -> Option<CompressedMetricSamples> {
        d.array().ok()?.filter(|length| *length == 5)?;
        let kind = [
            SampleNumericType::Counter,
            SampleNumericType::Integer,
            SampleNumericType::Float,
        ]
        .into_iter()
        .nth(d.u8().ok()?.into())?;
        let count = d.u32().ok().filter(|count| u64::from(*count) <= max_count)?;
        let first = DeltaCodecPreviousSample {
            bits: d.u64().ok()?,
            delta_base: d.i64().ok()?,
        };
        let bytes = d.bytes().ok()?;
        let mut reader = MetricSampleDecoder::new(kind, first, bytes);
        let (mut decoded_count, mut is_present) = (1, true);
        while let Some((value, run)) = reader.next() {
            (decoded_count, is_present) = (decoded_count + run, value.is_some());
        }
        let is_valid = reader.offset == bytes.len() && is_present && decoded_count == u64::from(count);
        let mut buffer = BlockByteQueue::default();
        buffer.extend(bytes.iter().copied());
        if !is_valid {
            return None;
        }
        Some(CompressedMetricSamples {
            bytes: buffer,
            first,
            last: reader.position,
            count,
            kind,
            ends_with_run: false,
        })
    }

    /// Drops the `count` oldest samples, and any missing-sample placeholders that directly follow them. The
    /// newest sample is always kept.
    pub fn drop_oldest(&mut self, count: u64) {
        let count = count.min(self.count().saturating_sub(1));
        let bytes = self.bytes.to_vec();
        let mut reader = MetricSampleDecoder::new(self.kind, self.first, &bytes);
        // `at` is the index of the sample that the decoder is positioned on. If only part of a run of
        // repeated samples is dropped, `left` is the number of repeats that remain.
        let (mut at, mut is_present, mut left) = (0, true, None);
        while at < count || !is_present {
            let before = reader.offset;
            let Some((value, run)) = reader.next() else { break };
            is_present = value.is_some();
            let taken = count.saturating_sub(at).max(1);
            if is_present && run > taken {
                left = Some(run - taken);
                reader.offset = before;
                at += taken;
                break;
            }
            at += run;
        }
        self.first = reader.position;
        self.bytes.drop_front(reader.offset);
        if let (Some(left), Some(run)) = (left, self.bytes.first_mut()) {
            *run = (left - 1) as u8;
        }
        self.ends_with_run &= self.bytes.last_mut().is_some();
        self.count -= at as u32;
    }
}

struct MetricSampleDecoder<'a> {
    kind: SampleNumericType,
    position: DeltaCodecPreviousSample,
    bytes: &'a [u8],
    /// Number of bytes consumed so far.
    offset: usize,
}

impl MetricSampleDecoder<'_> {
    /// Creates a decoder positioned on the first sample.
    fn new(
        kind: SampleNumericType,
        first: DeltaCodecPreviousSample,
        bytes: &[u8],
    ) -> MetricSampleDecoder<'_> {
        MetricSampleDecoder {
            kind,
            position: first,
            bytes,
            offset: 0,
        }
    }

    /// Decodes the next token. Returns its sample value (`None` for missing samples) and the number of
    /// consecutive samples with that value.
    #[inline]
    fn next(&mut self) -> Option<(Option<u64>, u64)> {
        let token = self.read_byte()?;
        match token {
            0..GAP_TAG => return Some((Some(self.position.bits), u64::from(token) + 1)),
            GAP_TAG..RAW_TAG => return Some((None, u64::from(token - GAP_TAG) + 1)),
            RAW_TAG..DELTA_TAG => {
                let mut bytes = [0; 8];
                for byte in bytes.iter_mut().take(usize::from(token - RAW_TAG) + 1) {
                    *byte = self.read_byte()?;
                }
                self.position.bits = u64::from_be_bytes(bytes);
            }
            DELTA_TAG.. => {
                let mut value = u64::from(token & 0x3f);
                let (mut more, mut shift) = (token & 0x40 != 0, 6);
                while more {
                    let byte = self.read_byte()?;
                    value |= u64::from(byte & 0x7f).checked_shl(shift).unwrap_or(0);
                    (more, shift) = (byte & 0x80 != 0, shift + 7);
                }
                let delta = (value >> 1) as i64 ^ -((value & 1) as i64);
                let integer = self.position.delta_base.wrapping_add(delta);
                self.position = DeltaCodecPreviousSample {
                    bits: from_integer(self.kind, integer),
                    delta_base: integer,
                };
            }
        }
        Some((Some(self.position.bits), 1))
    }

    #[inline]
    fn read_byte(&mut self) -> Option<u8> {
        let byte = self.bytes.get(self.offset)?;
        self.offset += 1;
        Some(*byte)
    }
}

fn write_delta(bytes: &mut BlockByteQueue, delta: i64) {
    let mut value = ((delta << 1) ^ (delta >> 63)) as u64;
    let more = |value: u64, bit: u8| if value > 0 { bit } else { 0 };
    let low = (value & 0x3f) as u8;
    value >>= 6;
    bytes.push(DELTA_TAG | more(value, 0x40) | low);
    while value > 0 {
        let low = (value & 0x7f) as u8;
        value >>= 7;
        bytes.push(more(value, 0x80) | low);
    }
}

/// Converts a sample to the integer used for delta encoding. Returns `None` if the conversion would lose
/// precision.
fn to_integer(kind: SampleNumericType, value: u64) -> Option<i64> {
    if kind != SampleNumericType::Float {
        return Some(value as i64);
    }
    let thousandths = (f64::from_bits(value) * 1000.0).round();
    let integer = thousandths as i64;
    (thousandths.abs() < MAX_SCALABLE_FLOAT && from_integer(kind, integer) == value).then_some(integer)
}

fn from_integer(kind: SampleNumericType, integer: i64) -> u64 {
    match kind {
        SampleNumericType::Float => (integer as f64 / 1000.0).to_bits(),
        SampleNumericType::Counter | SampleNumericType::Integer => integer as u64,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn compress(kind: SampleNumericType, values: &[Option<u64>]) -> CompressedMetricSamples {
        let mut samples = CompressedMetricSamples::new(kind, values[0].unwrap());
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
    fn bytes_per_hour(kind: SampleNumericType, value: impl Fn(u64) -> u64) -> usize {
        let values: Vec<_> = (0..1800).map(|n| Some(value(n))).collect();
        let samples = compress(kind, &values);
        assert!(samples.decode_from(0) == values);
        samples.bytes.to_vec().len()
    }

    #[test]
    fn one_hour_compresses_to_expected_size() {
        assert_eq!(
            bytes_per_hour(SampleNumericType::Integer, |_| 5),
            29,
            "idle: a bit for eight samples"
        );
        assert_eq!(
            bytes_per_hour(SampleNumericType::Counter, |n| n * 31),
            1799,
            "small steps: a byte"
        );
        assert_eq!(bytes_per_hour(SampleNumericType::Counter, |n| n * 4000), 2 * 1799);
        assert_eq!(
            bytes_per_hour(SampleNumericType::Integer, |n| (n % 7).wrapping_neg()),
            1799,
            "down as well as up"
        );
        let load = |n| ((n % 20) as f64 / 100.0).to_bits();
        assert!(
            bytes_per_hour(SampleNumericType::Float, load) < 2000,
            "two decimals"
        );
        let third = |n| (n as f64 / 3.0).to_bits();
        assert!(bytes_per_hour(SampleNumericType::Float, third) < 9 * 1800);
    }

    #[test]
    fn preserves_gaps_when_dropping_old_samples() {
        let values = [Some(100), Some(107), Some(107), None, None, Some(1000), Some(40)];
        let samples = compress(SampleNumericType::Integer, &values);
        assert!(samples.decode_from(0) == values);
        for (dropped, left) in [(1, 6), (2, 5), (3, 2), (4, 2), (5, 2), (6, 1), (99, 1)] {
            let mut shorter = samples.clone();
            shorter.drop_oldest(dropped);
            assert_eq!(shorter.decode_from(0), values[7 - left..], "{dropped}");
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
        fn compression_round_trips(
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
            for kind in [SampleNumericType::Counter, SampleNumericType::Integer, SampleNumericType::Float] {
                let mut samples = compress(kind, &values);
                prop_assert!(samples.decode_from(0) == values);
                samples.drop_oldest(forgotten);
                samples.push(more, 3);
                let mut expected = values.clone();
                expected.extend([None, None, None, Some(more)]);
                let start = (forgotten as usize).min(values.len() - 1);
                let start = (start..).find(|at| expected[*at].is_some()).unwrap();
                prop_assert!(samples.decode_from(0) == expected[start..]);
                prop_assert_eq!(samples.count() as usize, expected.len() - start);
            }
        }
    }
}
