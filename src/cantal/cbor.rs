//! Encodes responses in the CBOR format of cantal 0.6.
//!
//! Each value, query result and chunk (list of samples) is a CBOR array that starts with a numeric type tag.
//! A series key is a byte string that contains the canonical CBOR encoding of the series' labels.
//!
//! | item | encoding |
//! |---|---|
//! | value | `[0, [ms, text]]` state, `[1, n]` counter, `[2, n]` integer, `[3, n]` float |
//! | query result | `[100, key, chunk, times]` sum, `[101, [[key, chunk, times]…]]` series, `[201, [[key, value, [newer, older]]…]]` latest values, `[998]` empty |
//! | chunk | value type tag and samples: `[1, [5, null, 3]]` |

use std::collections::BTreeMap;
use std::convert::Infallible;

use minicbor::encode::Error;
use minicbor::Encoder;
use sys::time::UnixTime;

use crate::query::{
    LatestSeriesValue, LatestStateMetricValue, MetricQueryResult, MetricSampleValue, QueryResultSeries,
};

type CborVecEncoder<'a> = Encoder<&'a mut Vec<u8>>;
type CborEncodeResult = Result<(), Error<Infallible>>;

/// Runs `write` with a CBOR encoder and returns the output. Writing to a `Vec` cannot fail.
fn encode_to_vec(write: impl FnOnce(&mut CborVecEncoder<'_>) -> CborEncodeResult) -> Vec<u8> {
    let mut bytes = Vec::new();
    let result = write(&mut Encoder::new(&mut bytes));
    debug_assert!(result.is_ok());
    bytes
}

/// Encodes the latest value of each numeric series and state metric as `{"metrics": [[key, ms, value]…]}`.
pub fn encode_metrics(tips: &[LatestSeriesValue], states: &[LatestStateMetricValue]) -> Vec<u8> {
    encode_to_vec(|e| {
        e.map(1)?
            .str("metrics")?
            .array((tips.len() + states.len()) as u64)?;
        for tip in tips {
            e.array(3)?.bytes(tip.key.as_bytes())?.u64(tip.time.as_millis())?;
            encode_number(e, tip.value)?;
        }
        states.iter().try_for_each(|tip| {
            e.array(3)?.bytes(tip.key.as_bytes())?.u64(tip.time.as_millis())?;
            encode_state(e, tip)
        })
    })
}

/// Encodes query results as `{"values": {name: result}}`.
pub fn encode_query_results(encode_query_results: &BTreeMap<&str, MetricQueryResult>) -> Vec<u8> {
    encode_to_vec(|e| {
        e.map(1)?.str("values")?.map(encode_query_results.len() as u64)?;
        for (name, result) in encode_query_results {
            e.str(name)?;
            encode_query_result(e, result)?;
        }
        Ok(())
    })
}

fn encode_query_result(e: &mut CborVecEncoder<'_>, result: &MetricQueryResult) -> CborEncodeResult {
    match result {
        MetricQueryResult::Series {
            is_sum: true, series, ..
        } if series.is_empty() => {
            e.array(1)?.u32(998)?;
        }
        MetricQueryResult::Series {
            is_sum: true,
            times,
            series,
        } => {
            e.array(4)?.u32(100)?;
            series
                .iter()
                .try_for_each(|entry| encode_series(e, entry, times))?;
        }
        MetricQueryResult::Series { times, series, .. } => {
            e.array(2)?.u32(101)?.array(series.len() as u64)?;
            for entry in series {
                e.array(3)?;
                encode_series(e, entry, times)?;
            }
        }
        MetricQueryResult::LatestValues { tips } => {
            e.array(2)?.u32(201)?.array(tips.len() as u64)?;
            for tip in tips {
                e.array(3)?.bytes(tip.key.as_bytes())?;
                encode_number(e, tip.value)?;
                e.array(2)?
                    .u64(tip.time.as_millis())?
                    .u64(tip.since.unwrap_or(tip.time).as_millis())?;
            }
        }
        MetricQueryResult::States { states } => {
            e.array(2)?.u32(201)?.array(states.len() as u64)?;
            for tip in states {
                e.array(3)?.bytes(tip.key.as_bytes())?;
                encode_state(e, tip)?;
                e.array(2)?.u64(tip.time.as_millis())?.u64(tip.time.as_millis())?;
            }
        }
    }
    Ok(())
}

/// Encodes the key, samples and timestamps of `series`. `times` is truncated to the number of samples.
fn encode_series(
    e: &mut CborVecEncoder<'_>,
    series: &QueryResultSeries,
    times: &[UnixTime],
) -> CborEncodeResult {
    e.bytes(series.key.as_bytes())?.array(2)?;
    let present = || series.values.iter().flatten();
    let all_have_tag = |kind: u8| present().all(|value| type_tag(*value) == kind);
    // A sum over series of different types may mix integers and floats. Such a series is encoded as floats.
    let kind = present().next().map_or(3, |first| type_tag(*first));
    let kind = if all_have_tag(kind) { kind } else { 3 };
    e.u8(kind)?.array(series.values.len() as u64)?;
    for value in &series.values {
        match value {
            None => e.null()?,
            Some(value) => encode_untagged_number(e, *value, kind == 3)?,
        };
    }
    let times = times.get(..series.values.len()).unwrap_or(times);
    e.array(times.len() as u64)?;
    times
        .iter()
        .try_for_each(|time| e.u64(time.as_millis()).map(drop))
}

fn type_tag(number: MetricSampleValue) -> u8 {
    match number {
        MetricSampleValue::Counter(_) => 1,
        MetricSampleValue::Integer(_) => 2,
        MetricSampleValue::Float(_) => 3,
    }
}

fn encode_untagged_number<'a, 'b>(
    e: &'a mut CborVecEncoder<'b>,
    value: MetricSampleValue,
    as_float: bool,
) -> Result<&'a mut CborVecEncoder<'b>, Error<Infallible>> {
    match value {
        _ if as_float => e.f64(value.to_f64()),
        MetricSampleValue::Counter(value) => e.u64(value),
        MetricSampleValue::Integer(value) => e.i64(value),
        MetricSampleValue::Float(value) => e.f64(value),
    }
}

fn encode_number(e: &mut CborVecEncoder<'_>, value: MetricSampleValue) -> CborEncodeResult {
    e.array(2)?.u8(type_tag(value))?;
    encode_untagged_number(e, value, false).map(drop)
}

fn encode_state(e: &mut CborVecEncoder<'_>, tip: &LatestStateMetricValue) -> CborEncodeResult {
    e.array(2)?
        .u8(0)?
        .array(2)?
        .u64(tip.since.as_millis())?
        .str(&tip.text)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::TimeSeriesKey;

    #[test]
    fn encoding_matches_cantal_0_6() {
        let tip = LatestSeriesValue {
            key: TimeSeriesKey::new(&[("metric", "cpu.user")]),
            owner: None,
            value: MetricSampleValue::Counter(137),
            time: UnixTime::from_millis(1_700_000_004_000),
            since: None,
        };
        let empty = MetricQueryResult::Series {
            times: vec![UnixTime::from_millis(1)],
            series: vec![],
            is_sum: true,
        };
        let values = BTreeMap::from([
            ("q1", MetricQueryResult::LatestValues { tips: vec![tip] }),
            ("q2", empty),
        ]);
        let mut expected =
            b"\xa1\x66values\xa2\x62q1\x82\x18\xc9\x81\x83\x51\xa1\x66metric\x68cpu.user\x82\x01\x18\x89\x82"
                .to_vec();
        for _ in 0..2 {
            expected.extend(b"\x1b\x00\x00\x01\x8b\xcf\xe5\x77\xa0");
        }
        expected.extend(b"\x62q2\x81\x19\x03\xe6");
        assert_eq!(encode_query_results(&values), expected);
    }

    /// In a CBOR response, a sum over no series is encoded as the array `[998]`. Any other empty query result
    /// is encoded as an empty list.
    #[test]
    fn empty_results_have_two_encodings() {
        let empty = |is_sum| MetricQueryResult::Series {
            times: vec![UnixTime::from_millis(1)],
            series: vec![],
            is_sum,
        };
        assert_eq!(
            encode_to_vec(|e| encode_query_result(e, &empty(true))),
            b"\x81\x19\x03\xe6"
        );
        assert_eq!(
            encode_to_vec(|e| encode_query_result(e, &empty(false))),
            b"\x82\x18\x65\x80"
        );
        let tips = MetricQueryResult::LatestValues { tips: vec![] };
        assert_eq!(
            encode_to_vec(|e| encode_query_result(e, &tips)),
            b"\x82\x18\xc9\x80"
        );
    }

    #[test]
    fn series_has_own_timestamps_and_a_single_value_type() {
        let series = |values| QueryResultSeries {
            key: TimeSeriesKey::new(&[]),
            owner: None,
            values,
        };
        let result = |values, is_sum| {
            let result = MetricQueryResult::Series {
                times: [9, 8, 7].map(UnixTime::from_millis).into(),
                series: vec![series(values)],
                is_sum,
            };
            encode_to_vec(|e| encode_query_result(e, &result))
        };
        let counters = vec![Some(MetricSampleValue::Counter(5)), None];
        assert_eq!(
            result(counters, false),
            b"\x82\x18\x65\x81\x83\x40\x82\x01\x82\x05\xf6\x82\x09\x08"
        );
        let mixed = vec![
            Some(MetricSampleValue::Counter(5)),
            Some(MetricSampleValue::Float(0.5)),
        ];
        let float = |bits: &[u8]| [b"\xfb", bits, &[0; 6]].concat();
        let expected = [
            b"\x84\x18\x64\x40\x82\x03\x82".to_vec(),
            float(b"\x40\x14"),
            float(b"\x3f\xe0"),
            b"\x82\x09\x08".to_vec(),
        ];
        assert_eq!(result(mixed, true), expected.concat());
    }
}
