//! Tracks the most recent output of a build step, to show it on the status line and to detect input prompts.

use std::time::Instant;

/// Maximum number of preceding lines that are shown with a prompt.
const BEFORE: usize = 12;
/// Maximum number of bytes stored for one line.
const LENGTH: usize = 2000;

/// The last lines of output from a build step's commands.
#[derive(Debug, Default)]
pub(super) struct Speech {
    /// Recent complete lines that have not been shown with a prompt.
    lines: Vec<String>,
    /// The current line, which has no newline yet.
    begun: Vec<u8>,
    /// The time of the most recent output.
    heard: Option<Instant>,
    /// Whether the current line has already been shown as a prompt.
    asked: bool,
}

impl Speech {
    /// Appends a chunk of command output.
    pub fn hear(&mut self, said: &[u8]) {
        self.heard = Some(Instant::now());
        self.asked = false;
        let mut parts = said.split(|b| *b == b'\n').peekable();
        while let Some(part) = parts.next() {
            let room = LENGTH.saturating_sub(self.begun.len());
            self.begun.extend(part.iter().take(room));
            if parts.peek().is_some() {
                let line = plain(&std::mem::take(&mut self.begun));
                if !line.trim().is_empty() {
                    self.lines.push(line);
                }
            }
        }
        let old = self.lines.len().saturating_sub(BEFORE);
        self.lines.drain(..old);
    }

    /// Returns the last line that is not blank.
    pub fn last(&self) -> String {
        let begun = plain(&self.begun);
        match begun.trim().is_empty() {
            true => self.lines.last().cloned().unwrap_or_default(),
            false => begun,
        }
    }

    /// Returns the time of the last output if that output looks like a prompt that has not been shown yet. A
    /// prompt is an unterminated line, or a shell trace of `read`.
    pub fn waits_since(&self) -> Option<Instant> {
        let reads = || self.lines.last().is_some_and(|line| line.contains(READS));
        self.heard
            .filter(|_| !self.asked && (!self.begun.is_empty() || reads()))
    }

    /// Returns the lines before the pending prompt and the prompt itself, and marks the prompt as shown.
    pub fn question(&mut self) -> Option<(Vec<String>, String)> {
        self.waits_since()?;
        self.asked = true;
        let mut lines = std::mem::take(&mut self.lines);
        let question = match self.begun.is_empty() {
            true => lines.pop().unwrap_or_default(),
            false => plain(&self.begun),
        };
        let end = question.find(READS).unwrap_or(question.len());
        Some((lines, question.get(..end).unwrap_or_default().to_string()))
    }
}

/// The trace that `sh -x`, which runs `!Sh` steps, prints after a prompt.
const READS: &str = "+ read ";

/// Returns the visible text of `line` without ANSI escape sequences and control characters.
fn plain(line: &[u8]) -> String {
    let line = seen(line);
    let mut parts = line.split("\x1b[");
    let mut text = parts.next().unwrap_or_default().to_string();
    for part in parts {
        text.push_str(
            part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';')
                .get(1..)
                .unwrap_or_default(),
        );
    }
    text.retain(|c| !c.is_control());
    text
}

/// Returns the text after the last carriage return in `line`. Programs use carriage returns to overwrite a
/// line with progress updates.
pub(super) fn seen(line: &[u8]) -> String {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let last = line.rsplit(|b| *b == b'\r').next().unwrap_or_default();
    String::from_utf8_lossy(last).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_is_shown() {
        let mut speech = Speech::default();
        assert_eq!(speech.last(), "");
        speech.hear(b"one\ntwo\n\n");
        assert_eq!((speech.last(), speech.waits_since()), ("two".into(), None));
        speech.hear(b" \x1b[1;31m10%\x1b[0m\r \x1b[32m2");
        speech.hear(b"0%");
        assert_eq!(speech.last(), " 20%");
    }

    #[test]
    fn a_question_comes_with_its_answers_and_once() {
        let mut speech = Speech::default();
        speech.hear(b"1) red\n2) blue\n#? ");
        let (before, question) = speech.question().unwrap();
        assert_eq!(
            (before.join(","), question.as_str()),
            ("1) red,2) blue".into(), "#? ")
        );
        assert!(speech.question().is_none() && speech.waits_since().is_none());
        speech.hear(b"\nred\n");
        assert_eq!(speech.last(), "red");
        speech.hear(b"+ printf Really?\nReally? + read answer\n");
        assert_eq!(speech.question().unwrap().1, "Really? ");
    }
}
