//! The limits, captured output and result of a scheduler run, shared by Lua and WebAssembly schedulers.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};
use verwalter_model::schedule::{MAX_SCHEDULE_BYTES, MAX_SCHEDULE_VALUES, canonical, count_json_values};

/// Headroom in the schedule size limits for the JSON wrapper that adds the schedule's timestamp, hash and
/// originating leader. The same number is subtracted from the limit on bytes and from the limit on JSON
/// values.
const ENVELOPE_RESERVE: usize = 1024;
/// The maximum combined size of the responses to all actions of one run.
const MAX_RESPONSES_BYTES: usize = 1 << 20;

/// The amount of scheduler output that is retained. Older output is dropped.
const MAX_OUTPUT_BYTES: usize = 128 << 10;

/// The resource limits of a scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SchedulerResourceLimits {
    /// The memory limit of the interpreter, in bytes.
    pub memory: usize,
    /// The CPU time limit for one run, and for loading the code. On a busy node, the wall-clock time may be
    /// several times longer.
    pub time: Duration,
}

impl Default for SchedulerResourceLimits {
    fn default() -> SchedulerResourceLimits {
        SchedulerResourceLimits {
            memory: 256 << 20,
            time: Duration::from_secs(5),
        }
    }
}

/// The scheduler's responses to operator actions, by action ID.
pub type OperatorActionResponses = BTreeMap<String, Value>;

/// The result of one scheduler run, with its captured output.
#[derive(Debug, Clone, PartialEq)]
pub struct SchedulerResultAndOutput {
    /// The schedule that the scheduler returned, or an error message with source locations.
    pub schedule: Result<Map<String, Value>, String>,
    /// The scheduler's responses to the clients that submitted operator actions.
    pub responses: OperatorActionResponses,
    /// The output that the scheduler printed, including any output before an error.
    pub log: String,
}

pub fn parse_input(text: &str) -> Result<Value, String> {
    // Unlike `serde_json::from_str`, this function is not generic, so it has the library's higher optimization level.
    text.parse::<Value>().map_err(|e| {
        format!(
            "the scheduler input is not valid JSON: {e}; if it comes from a file, save it again from \
             /v1/scheduler_input on the leader"
        )
    })
}

/// Checks that `value` is a JSON object within the size limits for schedules.
pub fn validate_schedule(value: Value) -> Result<Map<String, Value>, String> {
    let Value::Object(schedule) = value else {
        return Err(
            "the scheduler returned JSON that is not an object; return an object with keys such as \
             `roles` and `nodes`"
                .into(),
        );
    };
    check_schedule_size(&canonical::to_json(&schedule))?;
    Ok(schedule)
}

/// Checks that the JSON `text` is within the size limits for schedules. The other nodes would reject a larger schedule.
pub fn check_schedule_size(text: &str) -> Result<(), String> {
    let (size, count) = (text.len(), count_json_values(text.as_bytes()));
    if size > MAX_SCHEDULE_BYTES - ENVELOPE_RESERVE {
        let limit = MAX_SCHEDULE_BYTES >> 20;
        return Err(format!(
            "the schedule is {size} bytes, which exceeds the limit of {limit} MiB; make the scheduler \
             store less, for example by moving values that all nodes share into the role's variables"
        ));
    }
    // Leave room for the JSON wrapper that adds the schedule's timestamp, hash and originating leader. The
    // wrapper also counts towards the limit on JSON values.
    if count > MAX_SCHEDULE_VALUES - ENVELOPE_RESERVE {
        return Err(format!(
            "the schedule has {count} values, which exceeds the limit of {}; make the scheduler store \
             fewer list items and object fields",
            MAX_SCHEDULE_VALUES - ENVELOPE_RESERVE
        ));
    }
    Ok(())
}

/// Converts `value` to action responses and checks their size. Any value other than an object means that
/// there are no responses.
pub fn validate_responses(value: Value) -> Result<OperatorActionResponses, String> {
    let Value::Object(responses) = value else {
        return Ok(OperatorActionResponses::new());
    };
    if canonical::to_json(&responses).len() > MAX_RESPONSES_BYTES {
        Err(format!(
            "the responses to actions exceed the limit of {} KiB; make the scheduler return \
                 shorter responses",
            MAX_RESPONSES_BYTES >> 10
        ))
    } else {
        Ok(responses.into_iter().collect())
    }
}

/// A bounded buffer that retains the end of a scheduler's output.
#[derive(Debug, Default)]
pub struct SchedulerLogTailBuffer {
    text: String,
    is_truncated: bool,
}

impl SchedulerLogTailBuffer {
    /// Appends a line of output.
    pub fn push_line(&mut self, push_line: &str) {
        self.text.push_str(push_line);
        self.text.push('\n');
        if self.text.len() > 2 * MAX_OUTPUT_BYTES {
            self.trim();
        }
    }

    /// Returns the buffered output and clears the buffer.
    pub fn take(&mut self) -> String {
        self.trim();
        let text = std::mem::take(self);
        if text.is_truncated {
            format!("(earlier output omitted)\n{}", text.text)
        } else {
            text.text
        }
    }

    fn trim(&mut self) {
        let excess = self.text.len().saturating_sub(MAX_OUTPUT_BYTES);
        self.text.drain(..self.text.ceil_char_boundary(excess));
        self.is_truncated |= excess > 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retains_end_of_long_output() {
        let mut log = SchedulerLogTailBuffer::default();
        log.push_line("a");
        assert_eq!(log.take(), "a\n");
        for _ in 0..100_000 {
            log.push_line("é€");
        }
        log.push_line("end");
        let text = log.take();
        assert!(
            text.len() < MAX_OUTPUT_BYTES + 100
                && text.starts_with("(earlier output")
                && text.ends_with("é€\nend\n")
        );
        assert_eq!(log.take(), "");
    }
}
