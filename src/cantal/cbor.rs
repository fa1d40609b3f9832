//! Encodes responses in the CBOR format of cantal 0.6.
//!
//! Each item is an array that starts with a numeric type tag. Series keys are byte strings in their canonical
//! encoding.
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

use super::query::{Answer, Number, Series, StateTip, Tip};

type Out<'a> = Encoder<&'a mut Vec<u8>>;
type Encoded = Result<(), Error<Infallible>>;

/// Runs `write` with a CBOR encoder and returns the output. Writing to a `Vec` cannot fail.
fn bytes(write: impl FnOnce(&mut Out<'_>) -> Encoded) -> Vec<u8> {
    let mut bytes = Vec::new();
    let done = write(&mut Encoder::new(&mut bytes));
    debug_assert!(done.is_ok());
    bytes
}

/// Encodes the latest values and states as `{"metrics": [[key, ms, value]…]}`.
pub fn metrics(tips: &[Tip], states: &[StateTip]) -> Vec<u8> {
    bytes(|e| {
        e.map(1)?
            .str("metrics")?
            .array((tips.len() + states.len()) as u64)?;
        for tip in tips {
            e.array(3)?.bytes(tip.key.as_bytes())?.u64(tip.time)?;
            number(e, tip.value)?;
        }
        states.iter().try_for_each(|tip| {
            e.array(3)?.bytes(tip.key.as_bytes())?.u64(tip.time)?;
            state(e, tip)
        })
    })
}

/// Encodes query results as `{"values": {name: result}}`.
pub fn answers(answers: &BTreeMap<&str, Answer>) -> Vec<u8> {
    bytes(|e| {
        e.map(1)?.str("values")?.map(answers.len() as u64)?;
        for (name, answer) in answers {
            e.str(name)?;
            encode(e, answer)?;
        }
        Ok(())
    })
}

fn encode(e: &mut Out<'_>, answer: &Answer) -> Encoded {
    match answer {
        Answer::Series {
            is_sum: true, series, ..
        } if series.is_empty() => {
            e.array(1)?.u32(998)?;
        }
        Answer::Series {
            is_sum: true,
            times,
            series,
        } => {
            e.array(4)?.u32(100)?;
            series.iter().try_for_each(|one| chunk(e, one, times))?;
        }
        Answer::Series { times, series, .. } => {
            e.array(2)?.u32(101)?.array(series.len() as u64)?;
            for one in series {
                e.array(3)?;
                chunk(e, one, times)?;
            }
        }
        Answer::Tips { tips } => {
            e.array(2)?.u32(201)?.array(tips.len() as u64)?;
            for tip in tips {
                e.array(3)?.bytes(tip.key.as_bytes())?;
                number(e, tip.value)?;
                e.array(2)?.u64(tip.time)?.u64(tip.since.unwrap_or(tip.time))?;
            }
        }
        Answer::States { states } => {
            e.array(2)?.u32(201)?.array(states.len() as u64)?;
            for tip in states {
                e.array(3)?.bytes(tip.key.as_bytes())?;
                state(e, tip)?;
                e.array(2)?.u64(tip.time)?.u64(tip.time)?;
            }
        }
    }
    Ok(())
}

/// Encodes the key, samples and timestamps of `series`. `times` is truncated to the number of samples.
fn chunk(e: &mut Out<'_>, series: &Series, times: &[u64]) -> Encoded {
    e.bytes(series.key.as_bytes())?.array(2)?;
    let there = || series.values.iter().flatten();
    let all = |kind: u8| there().all(|value| code(*value) == kind);
    // A sum over series of different types may mix integers and floats. Such a series is encoded as floats.
    let kind = there().next().map_or(3, |first| code(*first));
    let kind = if all(kind) { kind } else { 3 };
    e.u8(kind)?.array(series.values.len() as u64)?;
    for value in &series.values {
        match value {
            None => e.null()?,
            Some(value) => plain(e, *value, kind == 3)?,
        };
    }
    let times = times.get(..series.values.len()).unwrap_or(times);
    e.array(times.len() as u64)?;
    times.iter().try_for_each(|time| e.u64(*time).map(drop))
}

fn code(number: Number) -> u8 {
    match number {
        Number::Counter(_) => 1,
        Number::Integer(_) => 2,
        Number::Float(_) => 3,
    }
}

fn plain<'a, 'b>(
    e: &'a mut Out<'b>,
    value: Number,
    as_float: bool,
) -> Result<&'a mut Out<'b>, Error<Infallible>> {
    match value {
        _ if as_float => e.f64(value.float()),
        Number::Counter(value) => e.u64(value),
        Number::Integer(value) => e.i64(value),
        Number::Float(value) => e.f64(value),
    }
}

fn number(e: &mut Out<'_>, value: Number) -> Encoded {
    e.array(2)?.u8(code(value))?;
    plain(e, value, false).map(drop)
}

fn state(e: &mut Out<'_>, tip: &StateTip) -> Encoded {
    e.array(2)?.u8(0)?.array(2)?.u64(tip.since)?.str(&tip.text)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cantal::history::Key;

    #[test]
    fn answers_are_those_of_cantal_0_6() {
        let tip = Tip {
            key: Key::new(&[("metric", "cpu.user")]),
            value: Number::Counter(137),
            time: 1_700_000_004_000,
            since: None,
        };
        let nothing = Answer::Series {
            times: vec![1],
            series: vec![],
            is_sum: true,
        };
        let values = BTreeMap::from([("q1", Answer::Tips { tips: vec![tip] }), ("q2", nothing)]);
        let mut expected =
            b"\xa1\x66values\xa2\x62q1\x82\x18\xc9\x81\x83\x51\xa1\x66metric\x68cpu.user\x82\x01\x18\x89\x82"
                .to_vec();
        for _ in 0..2 {
            expected.extend(b"\x1b\x00\x00\x01\x8b\xcf\xe5\x77\xa0");
        }
        expected.extend(b"\x62q2\x81\x19\x03\xe6");
        assert_eq!(answers(&values), expected);
    }

    /// An empty sum is encoded as `[998]`, and any other empty result as an empty list.
    #[test]
    fn nothing_found_has_two_forms() {
        let nothing = |is_sum| Answer::Series {
            times: vec![1],
            series: vec![],
            is_sum,
        };
        assert_eq!(bytes(|e| encode(e, &nothing(true))), b"\x81\x19\x03\xe6");
        assert_eq!(bytes(|e| encode(e, &nothing(false))), b"\x82\x18\x65\x80");
        let tips = Answer::Tips { tips: vec![] };
        assert_eq!(bytes(|e| encode(e, &tips)), b"\x82\x18\xc9\x80");
    }

    #[test]
    fn series_have_their_own_times_and_one_kind() {
        let series = |values| Series {
            key: Key::new(&[]),
            values,
        };
        let answer = |values, is_sum| {
            let answer = Answer::Series {
                times: vec![9, 8, 7],
                series: vec![series(values)],
                is_sum,
            };
            bytes(|e| encode(e, &answer))
        };
        let counters = vec![Some(Number::Counter(5)), None];
        assert_eq!(
            answer(counters, false),
            b"\x82\x18\x65\x81\x83\x40\x82\x01\x82\x05\xf6\x82\x09\x08"
        );
        let mixed = vec![Some(Number::Counter(5)), Some(Number::Float(0.5))];
        let float = |bits: &[u8]| [b"\xfb", bits, &[0; 6]].concat();
        let expected = [
            b"\x84\x18\x64\x40\x82\x03\x82".to_vec(),
            float(b"\x40\x14"),
            float(b"\x3f\xe0"),
            b"\x82\x09\x08".to_vec(),
        ];
        assert_eq!(answer(mixed, true), expected.concat());
    }
}
