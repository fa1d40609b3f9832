//! The schedule, which is the scheduler's decision for the whole cluster, together with the leader that
//! computed it.
//!
//! A schedule from a peer or from disk is used only after [`ClusterSchedule::read`] has verified it.

pub mod canonical;
pub mod diff;
pub mod exclusion;
pub mod order;
pub mod roles;
pub mod rollout;

use std::rc::Rc;

use cluster::MachineId;
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sys::time::UnixTime;

use self::order::SchedulePosition;

/// The maximum size of a serialized schedule, including the JSON envelope that holds its timestamp, hash and
/// origin.
pub const MAX_SCHEDULE_BYTES: usize = 10 << 20;
/// The maximum number of JSON values in a schedule. Each value takes about 50 bytes of memory, regardless of
/// its serialized size.
pub const MAX_SCHEDULE_VALUES: usize = 1 << 20;

/// The identity of a schedule, as sent in cluster packets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleIdentityStamp {
    /// The time at which the leader started computing the schedule.
    pub timestamp: UnixTime,
    /// The SHA-1 hash of the schedule data, as 40 hexadecimal digits.
    pub hash: String,
    /// The leader that computed the schedule.
    pub origin: MachineId,
    #[serde(skip)]
    pub position: Option<SchedulePosition>,
}

/// A cluster schedule with its identifying metadata: timestamp, hash and the leader that computed it. The
/// hash always matches the data.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterSchedule {
    stamp: ScheduleIdentityStamp,
    data: Rc<Map<String, Value>>,
    /// The schedule's data as [`canonical`] JSON. The text is cached because several callers need it, and
    /// serializing megabytes again would delay election heartbeats too much.
    text: Rc<str>,
}

/// A schedule as it is stored and sent. Its data may be redacted, and then does not match the hash.
#[derive(Deserialize)]
pub struct ScheduleEnvelope {
    pub timestamp: UnixTime,
    pub hash: String,
    pub data: Map<String, Value>,
    origin: MachineId,
    position: Option<SchedulePosition>,
}

impl ClusterSchedule {
    /// Creates a schedule from the result of a scheduler run on the leader `origin`. `timestamp` is the start
    /// of the run.
    pub fn new(data: Map<String, Value>, timestamp: UnixTime, origin: MachineId) -> ClusterSchedule {
        let text = canonical::to_json(&data);
        ClusterSchedule {
            stamp: ScheduleIdentityStamp {
                timestamp,
                hash: canonical::hash(&text),
                origin,
                position: None,
            },
            data: Rc::new(data),
            text: text.into(),
        }
    }

    /// Returns the same data with the timestamp, origin and position of `stamp`.
    pub fn restamped(&self, stamp: ScheduleIdentityStamp) -> Rc<ClusterSchedule> {
        let hash = self.stamp.hash.clone();
        Rc::new(ClusterSchedule {
            stamp: ScheduleIdentityStamp { hash, ..stamp },
            ..self.clone()
        })
    }

    /// Parses a serialized schedule with its timestamp, hash and origin, and verifies that the data matches
    /// the hash. The JSON does not have to be in canonical form.
    ///
    /// Fails if the input exceeds `MAX_SCHEDULE_BYTES` or `MAX_SCHEDULE_VALUES`, is nested deeper than 128
    /// levels, is malformed or has the wrong hash. The error is one line and does not name the source.
    pub fn read(bytes: &[u8]) -> Result<ClusterSchedule, String> {
        if bytes.len() > MAX_SCHEDULE_BYTES {
            return Err(format!(
                "the schedule is larger than {} MiB; make the scheduler store less data in it",
                MAX_SCHEDULE_BYTES >> 20
            ));
        }
        if count_json_values(bytes) > MAX_SCHEDULE_VALUES {
            return Err(format!(
                "the schedule has more than {MAX_SCHEDULE_VALUES} values; make the scheduler store less data in \
                 it"
            ));
        }
        let envelope: ScheduleEnvelope =
            serde_json::from_slice(bytes).map_err(|e| format!("invalid schedule: {e}"))?;
        let mut schedule = ClusterSchedule::new(envelope.data, envelope.timestamp, envelope.origin);
        schedule.stamp.position = envelope.position;
        if schedule.stamp.hash != envelope.hash {
            let (actual, declared) = (&schedule.stamp.hash, truncate_hash(&envelope.hash));
            return Err(format!(
                "the schedule declares hash {declared:?}, but its data has hash {actual}; it is corrupt \
                     or was edited"
            ));
        }
        Ok(schedule)
    }

    /// Returns the timestamp, hash and origin that identify the schedule.
    pub fn stamp(&self) -> &ScheduleIdentityStamp {
        &self.stamp
    }

    /// Returns the data that the scheduler produced.
    pub fn data(&self) -> &Map<String, Value> {
        &self.data
    }

    /// Returns the schedule data as canonical JSON.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Serializes the schedule with its timestamp, hash and originating leader, for sending to peers. The
    /// JSON is compact, and the keys of the data are sorted.
    pub fn to_json(&self) -> String {
        let ScheduleIdentityStamp {
            timestamp,
            hash,
            origin,
            position,
        } = &self.stamp;
        let position = position.map_or(String::new(), |SchedulePosition { epoch, index }| {
            format!(r#","position":{{"epoch":{epoch},"index":{index}}}"#)
        });
        let data = &self.text;
        let timestamp = timestamp.as_millis();
        format!(r#"{{"timestamp":{timestamp},"hash":"{hash}","data":{data},"origin":"{origin}"{position}}}"#)
    }
}

/// Returns an upper bound on the number of values in a JSON document, without parsing it. Counting opening
/// brackets and commas is enough, because every value in an array or object follows one of them.
pub fn count_json_values(text: &[u8]) -> usize {
    let (mut count, mut in_string, mut is_escaped) = (0, false, false);
    for byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_string,
            b'"' => in_string = !in_string,
            b',' | b'[' | b'{' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Truncates an untrusted hash for use in an error message.
fn truncate_hash(text: &str) -> String {
    text.chars().take(40).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin() -> MachineId {
        "11111111111111111111111111111111".parse().unwrap()
    }

    #[test]
    fn reads_compact_and_pretty_printed_envelopes() {
        let data = serde_json::json!({"b": [1, 0.1], "a": {}});
        let schedule = ClusterSchedule::new(
            data.as_object().unwrap().clone(),
            UnixTime::from_millis(7),
            origin(),
        );
        let text = schedule.to_json();
        assert!(text.starts_with(r#"{"timestamp":7,"hash":""#), "{text}");
        assert!(
            text.ends_with(r#","data":{"a":{},"b":[1,0.1]},"origin":"11111111111111111111111111111111"}"#)
        );
        assert_eq!(ClusterSchedule::read(text.as_bytes()).unwrap(), schedule);
        let value: Value = serde_json::from_str(&text).unwrap();
        let pretty = serde_json::to_string_pretty(&value).unwrap();
        assert_eq!(ClusterSchedule::read(pretty.as_bytes()).unwrap(), schedule);
        let mut positioned = schedule;
        positioned.stamp.position = Some(SchedulePosition { epoch: 2, index: 5 });
        assert_eq!(
            ClusterSchedule::read(positioned.to_json().as_bytes()),
            Ok(positioned)
        );
    }

    #[test]
    fn rejects_invalid_envelopes_with_reason() {
        let good = ClusterSchedule::new(Map::new(), UnixTime::from_millis(7), origin()).to_json();
        let deep = format!("{{\"x\":{}{}}}", "[".repeat(200), "]".repeat(200));
        let many = format!("[{}0]", "0,".repeat(MAX_SCHEDULE_VALUES));
        for (bad, reason) in [
            (good.replace("{}", r#"{"x":1}"#), "declares hash"),
            (good.replace("{}", "[]"), "invalid schedule"),
            (good.replace(r#""timestamp":7,"#, ""), "missing field `timestamp`"),
            (good.replace("1111", "zz"), "32 hexadecimal digits"),
            (good.replace("{}", &deep), "recursion limit"),
            (good.replace("{}", &many), "more than 1048576 values"),
            (" ".repeat(MAX_SCHEDULE_BYTES + 1), "larger than 10 MiB"),
            (String::new(), "EOF"),
        ] {
            let error = ClusterSchedule::read(bad.as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{error}");
            assert!(error.len() < 200 && !error.contains('\n'), "{error}");
        }
    }

    #[test]
    fn value_count_ignores_commas_in_strings() {
        for (text, count) in [
            (r#"{"a":[1,2],"b":{}}"#, 5),
            (r#"{"a,[{":"\\","b":"\",,"}"#, 2),
            ("", 0),
        ] {
            assert_eq!(count_json_values(text.as_bytes()), count, "{text}");
        }
    }

    #[test]
    fn fuzz_corpus_round_trips_or_is_rejected() {
        let dir = sys::testing::repository_root().join("fuzz/corpus/schedule");
        let mut outcome_counts = [0, 0];
        for file in std::fs::read_dir(dir).unwrap() {
            let bytes = std::fs::read(file.unwrap().path()).unwrap();
            let Ok(schedule) = ClusterSchedule::read(&bytes) else {
                outcome_counts[1] += 1;
                continue;
            };
            assert_eq!(ClusterSchedule::read(schedule.to_json().as_bytes()), Ok(schedule));
            outcome_counts[0] += 1;
        }
        assert!(
            outcome_counts[0] > 0 && outcome_counts[1] > 3,
            "{outcome_counts:?}"
        );
    }
}
