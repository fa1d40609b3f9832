//! Entry points for the fuzz targets in `fuzz/`. Each function takes untrusted bytes and must neither panic
//! nor hang.
//!
//! The tests in this module replay the inputs saved in `fuzz/corpus`.

use minicbor::Decoder;
use serde_json::Value as Json;

use super::alerts::config;
use super::cbor;
use super::fan_out;
use super::history::{History, Limits};
use super::query::{Budget, Rule};
use crate::cluster::Now;
use crate::config::Document;
use crate::metrics::meta;
use crate::metrics::values::{decode, Value};

const NOW: Now = Now {
    wall: 1_900_000_000_000,
    steady: 1_000_000,
};
const LIMITS: Limits = Limits {
    age: 100_000,
    series: 100,
    bytes: 100_000,
    day: 10_000,
};

/// Parses a pair of application metric files. The input is the metadata file, a NUL byte and the values file.
pub fn metric_files(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == 0);
    let text = String::from_utf8_lossy(parts.next().unwrap_or_default());
    if let Ok(fields) = meta::parse(&text) {
        let values = decode(&fields, parts.next().unwrap_or_default());
        assert!(values
            .into_iter()
            .flatten()
            .all(|(index, _)| fields[index].is_readable()));
    }
}

/// Runs a `/query` rule against a small history, and checks that the CBOR response is well-formed.
pub fn query(bytes: &[u8]) {
    let mut history = History::new(LIMITS);
    for pass in 0..20 {
        history.begin(900_000 + pass * 2000);
        history.record(
            &[("metric", "count"), ("pid", "1")],
            Value::Counter(pass * 7 % 50),
        );
        history.record(&[("metric", "level")], Value::Integer(i64::MIN + pass as i64));
        history.record(&[("metric", "load")], Value::Float(f64::NAN));
        history.record(&[("state", "web")], Value::State(pass, "sql".into()));
    }
    let rule: Json = serde_json::from_slice(bytes).unwrap_or_default();
    let mut budget = Budget::new();
    let rule = Rule::parse(&rule, &budget);
    if let Ok(answer) = rule.and_then(|rule| rule.answer(&history, NOW, &mut budget)) {
        assert!(serde_json::to_string(&answer).is_ok());
        let answer = cbor::answers(&[("it", answer)].into());
        assert!(is_one_item(&answer));
    }
}

/// Treats `bytes` as a peer's response to `/query.cbor`, and checks that the merged response is well-formed.
pub fn answers(bytes: &[u8]) {
    let said = |id: &str, body: &[u8]| (id.into(), id.into(), Ok(body.to_vec()));
    let sound = b"\xa1\x66values\xa0";
    assert!(is_one_item(&fan_out::cbor(&[said("a", bytes), said("b", sound)])));
}

/// Decodes a history snapshot without its header line and digest. If the snapshot is accepted, checks that
/// the history can still be written and read.
pub fn snapshot(bytes: &[u8]) {
    let Some(mut history) = History::decode(bytes, LIMITS, NOW) else {
        return;
    };
    for pass in 0..70 {
        history.begin(NOW.steady + pass * 2000);
        history.record(&[("metric", "count")], Value::Counter(pass));
    }
    history.series().for_each(|view| drop(view.samples(1000)));
    let keys: Vec<_> = history.day().keys().collect();
    let of = super::history::Of::Mean;
    keys.iter()
        .for_each(|key| drop(history.day().samples(key, of, 1000)));
}

/// Parses `bytes` as `alerts.yaml`, and checks that any error message is a single line.
pub fn alerts(bytes: &[u8]) {
    if let Err(why) = config::check("alerts.yaml", Document::parse_bytes("alerts.yaml", bytes)) {
        assert!(!why.contains('\n'), "{why}");
    }
}

fn is_one_item(bytes: &[u8]) -> bool {
    let mut decoder = Decoder::new(bytes);
    decoder.skip().is_ok() && decoder.position() == bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Random;

    /// Runs `target` on the fuzz corpus `name` and on random mutations of it. Set `ROUNDS=1000000` for a
    /// longer run.
    fn feed(name: &str, take: fn(&[u8])) {
        let rounds = std::env::var("ROUNDS").map_or(300, |text| text.parse().unwrap());
        let folder = format!("{}/fuzz/corpus/{name}", env!("CARGO_MANIFEST_DIR"));
        let entries = std::fs::read_dir(&folder).unwrap();
        let known: Vec<Vec<u8>> = entries
            .map(|entry| std::fs::read(entry.unwrap().path()).unwrap())
            .collect();
        known.iter().for_each(|bytes| take(bytes));
        let mut random = Random::new(rounds);
        for _ in 0..rounds {
            let mut at = |most: usize| random.between(0, most as u64 + 1) as usize;
            let mut bytes = known[at(known.len() - 1)].clone();
            for _ in 0..at(4) {
                let (from, to) = (at(bytes.len()), at(bytes.len()));
                match at(3) {
                    0 if from < bytes.len() => bytes[from] = at(255) as u8,
                    1 if from < to => drop(bytes.drain(from..to)),
                    2 if from < to => bytes.extend_from_within(from..to),
                    _ => bytes.insert(from, [0, 0x7f, 0x80, 0xff][at(3)]),
                }
            }
            take(&bytes);
        }
    }

    #[test]
    fn metric_files_may_be_anything() {
        feed("cantal_metric_files", metric_files);
    }

    #[test]
    fn questions_may_be_anything() {
        feed("cantal_query", query);
    }

    #[test]
    fn answers_of_machines_may_be_anything() {
        feed("cantal_answers", answers);
    }

    #[test]
    fn saved_histories_may_be_anything() {
        feed("cantal_snapshot", snapshot);
    }

    #[test]
    fn rules_of_alerts_may_be_anything() {
        feed("cantal_alerts", alerts);
    }
}
