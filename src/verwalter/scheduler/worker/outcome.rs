//! The limits, captured output and result of a scheduler run, shared by Lua and WebAssembly schedulers.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};

use crate::verwalter::schedule::{canonical, values, MAX_SIZE, MAX_VALUES};

/// The number of bytes, and of values, that is reserved for the envelope of a schedule.
const ENVELOPE: usize = 1024;
/// The maximum combined size of the responses to all actions of one run.
const MAX_ANSWERS: usize = 1 << 20;

/// The amount of scheduler output that is retained. Older output is dropped.
const PRINTED: usize = 128 << 10;

/// The resource limits of a scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The memory limit of the interpreter, in bytes.
    pub memory: usize,
    /// The CPU time limit for one run, and for loading the code. On a busy node, the wall-clock time may be
    /// several times longer.
    pub time: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            memory: 256 << 20,
            time: Duration::from_secs(5),
        }
    }
}

/// The scheduler's responses to operator actions, by action ID.
pub type Answers = BTreeMap<String, Value>;

/// The result of one scheduler run, with its captured output.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    /// The schedule that the scheduler returned, or an error message with source locations.
    pub schedule: Result<Map<String, Value>, String>,
    /// The responses for the senders of actions.
    pub answers: Answers,
    /// The output that the scheduler printed, including any output before an error.
    pub log: String,
}

/// Checks that `value` is an object within the schedule size limits, which every other node enforces.
pub fn schedule_of(value: Value) -> Result<Map<String, Value>, String> {
    let Value::Object(schedule) = value else {
        return Err(
            "the scheduler returned JSON that is not an object; return an object with keys such as \
             `roles` and `nodes`"
                .into(),
        );
    };
    let text = canonical::text(&schedule);
    let (size, count) = (text.len(), values(text.as_bytes()));
    if size > MAX_SIZE - ENVELOPE {
        let limit = MAX_SIZE >> 20;
        return Err(format!(
            "the schedule is {size} bytes, which exceeds the limit of {limit} MiB; make the scheduler \
             store less, for example by moving values that all nodes share into the role's variables"
        ));
    }
    // The envelope also counts towards the value limit.
    if count > MAX_VALUES - ENVELOPE {
        return Err(format!(
            "the schedule has {count} values, which exceeds the limit of {}; make the scheduler store \
             fewer list items and object fields",
            MAX_VALUES - ENVELOPE
        ));
    }
    Ok(schedule)
}

/// Converts `value` to action responses and checks their size. Any value other than an object means that
/// there are no responses.
pub fn answers_of(value: Value) -> Result<Answers, String> {
    let Value::Object(answers) = value else {
        return Ok(Answers::new());
    };
    match canonical::text(&answers).len() > MAX_ANSWERS {
        true => Err(format!(
            "the responses to actions exceed the limit of {} KiB; make the scheduler return \
                 shorter responses",
            MAX_ANSWERS >> 10
        )),
        false => Ok(answers.into_iter().collect()),
    }
}

/// A bounded buffer that retains the end of a scheduler's output.
#[derive(Debug, Default)]
pub struct Log {
    text: String,
    cut: bool,
}

impl Log {
    /// Appends a line of output.
    pub fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
        if self.text.len() > 2 * PRINTED {
            self.trim();
        }
    }

    /// Returns the buffered output and clears the buffer.
    pub fn take(&mut self) -> String {
        self.trim();
        let text = std::mem::take(self);
        match text.cut {
            true => format!("(earlier output omitted)\n{}", text.text),
            false => text.text,
        }
    }

    fn trim(&mut self) {
        let Some(mut from) = self.text.len().checked_sub(PRINTED).filter(|from| *from > 0) else {
            return;
        };
        while !self.text.is_char_boundary(from) {
            from += 1;
        }
        self.text.drain(..from);
        self.cut = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_kept() {
        let mut log = Log::default();
        log.line("a");
        assert_eq!(log.take(), "a\n");
        for _ in 0..100_000 {
            log.line("é€");
        }
        log.line("end");
        let text = log.take();
        assert!(
            text.len() < PRINTED + 100 && text.starts_with("(earlier output") && text.ends_with("é€\nend\n")
        );
        assert_eq!(log.take(), "");
    }
}
