//! Formats the lines of a container's output log.

use common::lithos_config::log_markers::marker_line;
use common::output_log::{LineSplitter, MAX_PREFIXED_LINE_BYTES};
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

    /// Adds `bytes` from `stream`, which is `stdout` or `stderr`, to `splitter`. Returns the completed log lines.
    pub fn lines(&self, time: &str, stream: &str, splitter: &mut LineSplitter, bytes: &[u8]) -> Vec<u8> {
        let max_bytes = match self.format {
            OutputLogFormat::Prefix => MAX_PREFIXED_LINE_BYTES,
            OutputLogFormat::Plain | OutputLogFormat::Json => MAX_LINE_BYTES,
        };
        let mut lines = Vec::new();
        splitter.push(bytes, max_bytes, |line, partial| {
            lines.extend(self.line(time, stream, line, partial))
        });
        lines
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

#[cfg(test)]
mod tests {
    use super::*;

    fn format(format: OutputLogFormat, stream: &str, bytes: &[u8]) -> String {
        let formatter = OutputLineFormatter {
            format,
            name: "app/web.0".into(),
        };
        String::from_utf8(formatter.lines("T", stream, &mut LineSplitter::default(), bytes)).unwrap()
    }

    #[test]
    fn the_prefix_format_names_the_stream_and_keeps_long_lines_whole() {
        let long = "x".repeat(MAX_PREFIXED_LINE_BYTES);
        let lines = format(OutputLogFormat::Prefix, "stdout", format!("{long}y\n").as_bytes());
        assert!(lines == format!("T app/web.0: {long}\nT app/web.0: y\n"));
        assert_eq!(
            format(OutputLogFormat::Prefix, "stderr", b"x\n"),
            "T app/web.0 stderr: x\n"
        );
    }

    #[test]
    fn json_encodes_arbitrary_bytes_and_marks_partial_lines() {
        let text = [&[b'x'; MAX_LINE_BYTES][..], b"a\"\xff\x1b[0m\r\n"].concat();
        let lines = format(OutputLogFormat::Json, "stderr", &text);
        let (first, last) = lines.split_once('\n').unwrap();
        assert!(first.ends_with(r#"xx","partial":true}"#));
        let expected = r#"{"time":"T","name":"app/web.0","stream":"stderr","text":"a\"?\u001b[0m\r"}"#;
        assert_eq!(last, expected.replace('?', "\u{fffd}") + "\n");
    }
}
