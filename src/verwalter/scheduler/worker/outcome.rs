//! What a run may use, what it prints, and what comes of it, whatever language the scheduler is written in.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};

use crate::verwalter::schedule::{canonical, values, MAX_SIZE, MAX_VALUES};

/// Room for the envelope of a schedule, bytes or values.
const ENVELOPE: usize = 1024;
/// Largest answers to all actions of a run, bytes.
const MAX_ANSWERS: usize = 1 << 20;

/// Bytes of what is printed that are kept: the last ones.
const PRINTED: usize = 128 << 10;

/// What a scheduler may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Memory of the interpreter, bytes.
    pub memory: usize,
    /// Processor time for one run, and for loading the code. On a busy machine that may take some times as
    /// long.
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

/// What a scheduler has to say to those who have asked for an action, by its number.
pub type Answers = BTreeMap<String, Value>;

/// Result of a run.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    /// What the scheduler has returned, or why there is nothing, with the places in the code.
    pub schedule: Result<Map<String, Value>, String>,
    /// For those who have asked for an action.
    pub answers: Answers,
    /// What it has printed, also before an error.
    pub log: String,
}

/// A schedule is an object that is not too large: every other machine has to take it.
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
    // The envelope has some, too.
    if count > MAX_VALUES - ENVELOPE {
        return Err(format!(
            "the schedule has {count} values, which exceeds the limit of {}; make the scheduler store \
             fewer list items and object fields",
            MAX_VALUES - ENVELOPE
        ));
    }
    Ok(schedule)
}

/// Answers to actions; anything but an object means none.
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

/// The end of a text that may have none.
#[derive(Debug, Default)]
pub struct Log {
    text: String,
    cut: bool,
}

impl Log {
    /// Adds a line.
    pub fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
        if self.text.len() > 2 * PRINTED {
            self.trim();
        }
    }

    /// Takes everything out.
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
