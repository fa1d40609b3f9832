//! Tracks the most recent output of a build step, to show it on the status line and to detect input prompts.

use std::time::Instant;

/// Maximum number of preceding lines that are shown with a prompt.
const MAX_CONTEXT_LINES: usize = 12;
/// Maximum number of bytes stored for one line.
const MAX_LINE_BYTES: usize = 2000;

/// The last lines of output from a build step's commands.
#[derive(Debug, Default)]
pub(super) struct BuildStepOutputTail {
    /// The most recent complete lines of output. If a command appears to wait for input, these lines are
    /// shown above its prompt and then removed.
    lines: Vec<String>,
    /// The current line, which has no newline yet.
    partial_line: Vec<u8>,
    /// The time of the most recent output.
    last_output_at: Option<Instant>,
    /// Whether the current output line has already been shown to the user because it looks like a prompt for
    /// input.
    prompt_shown: bool,
}

impl BuildStepOutputTail {
    /// Appends a chunk of command output.
    pub fn push(&mut self, output: &[u8]) {
        self.last_output_at = Some(Instant::now());
        self.prompt_shown = false;
        let mut parts = output.split(|b| *b == b'\n').peekable();
        while let Some(part) = parts.next() {
            let capacity = MAX_LINE_BYTES.saturating_sub(self.partial_line.len());
            self.partial_line.extend(part.iter().take(capacity));
            if parts.peek().is_some() {
                let line = plain_text(&std::mem::take(&mut self.partial_line));
                if !line.trim().is_empty() {
                    self.lines.push(line);
                }
            }
        }
        let old = self.lines.len().saturating_sub(MAX_CONTEXT_LINES);
        self.lines.drain(..old);
    }

    /// Returns the last line that is not blank.
    pub fn last_line(&self) -> String {
        let partial = plain_text(&self.partial_line);
        if partial.trim().is_empty() {
            self.lines.last().cloned().unwrap_or_default()
        } else {
            partial
        }
    }

    /// Returns the time of the last output if the command appears to be waiting for input and its prompt has
    /// not been shown yet. Output counts as a prompt if it is a line without a newline, or the line that `sh
    /// -x` prints for a `read` command.
    pub fn pending_prompt_since(&self) -> Option<Instant> {
        let is_shell_read = || {
            self.lines
                .last()
                .is_some_and(|line| line.contains(SHELL_READ_TRACE))
        };
        self.last_output_at
            .filter(|_| !self.prompt_shown && (!self.partial_line.is_empty() || is_shell_read()))
    }

    /// If the command appears to be waiting for input, returns the preceding output lines and the prompt.
    /// Marks the prompt as shown.
    pub fn take_prompt(&mut self) -> Option<(Vec<String>, String)> {
        self.pending_prompt_since()?;
        self.prompt_shown = true;
        let mut lines = std::mem::take(&mut self.lines);
        let prompt = if self.partial_line.is_empty() {
            lines.pop().unwrap_or_default()
        } else {
            plain_text(&self.partial_line)
        };
        let end = prompt.find(SHELL_READ_TRACE).unwrap_or(prompt.len());
        Some((lines, prompt.get(..end).unwrap_or_default().to_string()))
    }
}

/// The trace that `sh -x` prints when a script calls `read` to wait for input. `!Sh` steps run with `-x`.
const SHELL_READ_TRACE: &str = "+ read ";

/// Returns the visible text of `line` without ANSI escape sequences and control characters.
fn plain_text(line: &[u8]) -> String {
    let line = visible_text(line);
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
pub(super) fn visible_text(line: &[u8]) -> String {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let last = line.rsplit(|b| *b == b'\r').next().unwrap_or_default();
    String::from_utf8_lossy(last).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_skips_blank_lines_and_escapes() {
        let mut tail = BuildStepOutputTail::default();
        assert_eq!(tail.last_line(), "");
        tail.push(b"one\ntwo\n\n");
        assert_eq!(
            (tail.last_line(), tail.pending_prompt_since()),
            ("two".into(), None)
        );
        tail.push(b" \x1b[1;31m10%\x1b[0m\r \x1b[32m2");
        tail.push(b"0%");
        assert_eq!(tail.last_line(), " 20%");
    }

    #[test]
    fn prompt_is_returned_once_with_context() {
        let mut tail = BuildStepOutputTail::default();
        tail.push(b"1) red\n2) blue\n#? ");
        let (before, prompt) = tail.take_prompt().unwrap();
        assert_eq!(
            (before.join(","), prompt.as_str()),
            ("1) red,2) blue".into(), "#? ")
        );
        assert!(tail.take_prompt().is_none() && tail.pending_prompt_since().is_none());
        tail.push(b"\nred\n");
        assert_eq!(tail.last_line(), "red");
        tail.push(b"+ printf Really?\nReally? + read answer\n");
        assert_eq!(tail.take_prompt().unwrap().1, "Really? ");
    }
}
