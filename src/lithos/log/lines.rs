//! Splits a process's output into lines and formats them for the output log.
//!
//! Overlong lines are split into parts, which bounds memory use for any output.

use common::lithos_config::log_markers::marker_line;
use common::lithos_config::output_log::MAX_PREFIXED_LINE_BYTES;
use serde_derive::Serialize;
use sys::calendar::UtcDateTime;

use crate::config::sandbox::OutputLogFormat;

/// Maximum length of a line, except in the `prefix` format. Longer lines are split.
pub const MAX_LINE_BYTES: usize = 8192;

/// Formats the lines of one container's output log.
#[derive(Debug, Clone)]
pub struct OutputLineFormatter {
    /// The log line format, from the `output-format` setting of the sandbox file.
    pub format: OutputLogFormat,
    /// The container name, such as `SANDBOX/PROCESS.NUMBER`.
    pub name: String,
}

#[derive(Serialize)]
struct JsonOutputLine<'a> {
    time: &'a str,
    name: &'a str,
    stream: &'a str,
    text: &'a str,
    /// Whether this is only part of an overlong line, which continues in the next JSON object.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    partial: bool,
}

#[derive(Serialize)]
struct JsonProcessEventLine<'a> {
    time: &'a str,
    name: &'a str,
    event: &'a str,
}

impl OutputLineFormatter {
    /// Returns the current time, formatted for a log line. In the JSON format it includes fractions of a
    /// second, because log collectors sort lines by their timestamp.
    pub fn timestamp(&self) -> String {
        match self.format {
            OutputLogFormat::Json => UtcDateTime::now_rfc3339_micros(),
            OutputLogFormat::Plain | OutputLogFormat::Prefix => UtcDateTime::now().to_string(),
        }
    }

    /// Formats one log line, including the trailing newline. `bytes` must not end with a newline.
    pub fn line(&self, time: &str, stream: &str, bytes: &[u8], partial: bool) -> Vec<u8> {
        match self.format {
            OutputLogFormat::Plain => [bytes, b"\n"].concat(),
            OutputLogFormat::Prefix => {
                let stream = if stream == "stderr" { " stderr" } else { "" };
                let head = format!("{time} {}{stream}: ", self.name);
                [head.as_bytes(), bytes, b"\n"].concat()
            }
            OutputLogFormat::Json => to_json_line(&JsonOutputLine {
                time,
                name: &self.name,
                stream,
                text: &String::from_utf8_lossy(bytes),
                partial,
            }),
        }
    }

    /// Formats a message from lithos itself, such as a start or exit marker, for the output log.
    pub fn marker(&self, time: &str, text: &str) -> Vec<u8> {
        match self.format {
            OutputLogFormat::Plain | OutputLogFormat::Prefix => marker_line(time, text).into_bytes(),
            OutputLogFormat::Json => to_json_line(&JsonProcessEventLine {
                time,
                name: &self.name,
                event: text,
            }),
        }
    }
}

fn to_json_line(value: &impl serde::Serialize) -> Vec<u8> {
    // Serializing strings cannot fail.
    let mut bytes = serde_json::to_vec(value).unwrap_or_default();
    bytes.push(b'\n');
    bytes
}

/// Returns the length of the incomplete UTF-8 character at the end of `bytes`, or 0 if there is none.
fn incomplete_character_len(bytes: &[u8]) -> usize {
    let is_incomplete = |len: &usize| {
        let tail = &bytes[bytes.len().saturating_sub(*len)..];
        std::str::from_utf8(tail).is_err_and(|e| e.valid_up_to() == 0 && e.error_len().is_none())
    };
    (1..=3).find(is_incomplete).unwrap_or(0)
}

/// Splits one output stream of a process into lines.
#[derive(Debug)]
pub struct OutputLineSplitter {
    stream: &'static str,
    pending: Vec<u8>,
}

impl OutputLineSplitter {
    /// Creates a splitter for `stream`, which is `stdout` or `stderr`.
    pub fn new(stream: &'static str) -> OutputLineSplitter {
        OutputLineSplitter {
            stream,
            pending: Vec::new(),
        }
    }

    /// Buffers `bytes` and returns the completed lines, formatted with `formatter`.
    pub fn push(&mut self, bytes: &[u8], formatter: &OutputLineFormatter, time: &str) -> Vec<u8> {
        let mut out = Vec::new();
        for piece in bytes.split_inclusive(|b| *b == b'\n') {
            let (text, complete) = match piece.split_last() {
                Some((b'\n', text)) => (text, true),
                _ => (piece, false),
            };
            self.append_to_pending(text, formatter, time, &mut out);
            if complete {
                out.extend(formatter.line(time, self.stream, &self.pending, false));
                self.pending.clear();
            }
        }
        out
    }

    fn append_to_pending(
        &mut self,
        mut text: &[u8],
        formatter: &OutputLineFormatter,
        time: &str,
        out: &mut Vec<u8>,
    ) {
        let max_bytes = match formatter.format {
            OutputLogFormat::Prefix => MAX_PREFIXED_LINE_BYTES,
            OutputLogFormat::Plain | OutputLogFormat::Json => MAX_LINE_BYTES,
        };
        while self.pending.len() + text.len() > max_bytes {
            let (head, tail) = text.split_at(max_bytes - self.pending.len());
            self.pending.extend_from_slice(head);
            let end = max_bytes - incomplete_character_len(&self.pending);
            out.extend(formatter.line(time, self.stream, &self.pending[..end], true));
            self.pending.drain(..end);
            text = tail;
        }
        self.pending.extend_from_slice(text);
    }

    /// Returns the buffered last line if the output did not end with a newline.
    pub fn flush(&mut self, formatter: &OutputLineFormatter, time: &str) -> Vec<u8> {
        match std::mem::take(&mut self.pending) {
            rest if rest.is_empty() => Vec::new(),
            rest => formatter.line(time, self.stream, &rest, false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_formatter(format: OutputLogFormat) -> OutputLineFormatter {
        OutputLineFormatter {
            format,
            name: "app/web.0".into(),
        }
    }

    #[test]
    fn emits_lines_when_complete() {
        let formatter = new_formatter(OutputLogFormat::Prefix);
        let mut lines = OutputLineSplitter::new("stdout");
        assert_eq!(lines.push(b"one", &formatter, "T"), b"");
        assert_eq!(
            lines.push(b" and\ntwo\n\nthr", &formatter, "T"),
            b"T app/web.0: one and\nT app/web.0: two\nT app/web.0: \n"
        );
        assert_eq!(lines.flush(&formatter, "T"), b"T app/web.0: thr\n");
        assert_eq!(lines.flush(&formatter, "T"), b"");
        assert_eq!(
            OutputLineSplitter::new("stderr").push(b"x\n", &formatter, "T"),
            b"T app/web.0 stderr: x\n"
        );
    }

    #[test]
    fn the_prefix_format_keeps_long_lines_whole() {
        let formatter = new_formatter(OutputLogFormat::Prefix);
        let mut lines = OutputLineSplitter::new("stdout");
        let long = "x".repeat(MAX_PREFIXED_LINE_BYTES);
        assert!(lines.push(long.as_bytes(), &formatter, "T").is_empty());
        let expected = format!("T app/web.0: {long}\nT app/web.0: y\n");
        assert!(lines.push(b"y\n", &formatter, "T") == expected.as_bytes());
    }

    #[test]
    fn json_encodes_arbitrary_bytes() {
        let formatter = new_formatter(OutputLogFormat::Json);
        let line = OutputLineSplitter::new("stderr").push(b"a\"\xff\x1b[0m\r\n", &formatter, "T");
        let value: serde_json::Value = serde_json::from_slice(&line).unwrap();
        assert_eq!(value["text"], "a\"\u{fffd}\u{1b}[0m\r");
        assert_eq!(
            (&value["stream"], &value["name"], &value["time"]),
            (&"stderr".into(), &"app/web.0".into(), &"T".into())
        );
        assert_eq!(line.iter().filter(|b| **b == b'\n').count(), 1);
        assert_eq!(
            formatter.marker("T", "x"),
            b"{\"time\":\"T\",\"name\":\"app/web.0\",\"event\":\"x\"}\n"
        );
    }

    #[test]
    fn splits_overlong_lines_between_characters() {
        let formatter = new_formatter(OutputLogFormat::Plain);
        for (padding, chunk_size) in (0..4).flat_map(|padding| [(padding, 1), (padding, 5000)]) {
            let line = "x".repeat(padding) + &"\u{1f600}".repeat(MAX_LINE_BYTES / 2);
            let mut lines = OutputLineSplitter::new("stdout");
            let chunks = line.as_bytes().chunks(chunk_size);
            let mut out: Vec<u8> = chunks
                .flat_map(|chunk| lines.push(chunk, &formatter, "T"))
                .collect();
            out.extend(lines.flush(&formatter, "T"));
            let out = String::from_utf8(out).unwrap();
            assert!(out.lines().all(|part| part.len() <= MAX_LINE_BYTES));
            assert_eq!(out.replace('\n', ""), line);
        }
    }

    #[test]
    fn splits_overlong_lines() {
        let formatter = new_formatter(OutputLogFormat::Json);
        let mut lines = OutputLineSplitter::new("stdout");
        let long = vec![b'x'; 2 * MAX_LINE_BYTES + 5];
        let out = lines.push(&long, &formatter, "T");
        let parts: Vec<serde_json::Value> = out
            .split(|b| *b == b'\n')
            .filter(|l| !l.is_empty())
            .map(|l| serde_json::from_slice(l).unwrap())
            .collect();
        assert_eq!(parts.len(), 2);
        assert!(parts
            .iter()
            .all(|part| part["partial"] == true && part["text"].as_str().unwrap().len() == MAX_LINE_BYTES));
        assert!(lines.pending.len() <= MAX_LINE_BYTES);
        let last: serde_json::Value = serde_json::from_slice(&lines.push(b"\n", &formatter, "T")).unwrap();
        assert_eq!(
            (last["text"].as_str(), last.get("partial")),
            (Some("xxxxx"), None)
        );
    }
}
