//! Parses the lines of an output log, in each `output-format` of lithos.

use std::borrow::Cow;

use serde_derive::Deserialize;
use sys::calendar::UtcDateTime;
use sys::time::UnixTime;

#[derive(Debug, Default)]
pub struct OutputLogLine<'a> {
    /// Zero unless the line has the `prefix` format.
    pub time: UnixTime,
    /// The container's name without the sandbox: `web.0` or `cmd.manage.4711`. Empty if it is unknown.
    pub instance: &'a str,
    /// Whether lithos wrote the line, for example to record a start or an exit.
    pub is_marker: bool,
    pub text: Cow<'a, str>,
}

#[derive(Deserialize)]
struct JsonLine<'a> {
    name: &'a str,
    event: Option<String>,
    text: Option<String>,
}

/// Returns the first container of `sandbox` that `text` names.
fn find_instance<'a>(text: &'a str, sandbox: &str) -> Option<&'a str> {
    text.split([' ', '"'])
        .find_map(|word| word.strip_prefix(sandbox)?.strip_prefix('/'))
}

impl<'a> OutputLogLine<'a> {
    /// Parses a line of any format, without its newline. Output in the `plain` format names no instance.
    pub fn parse(line: &'a str, sandbox: &str) -> OutputLogLine<'a> {
        let named = OutputLogLine::parse_prefixed(line, sandbox).filter(|line| !line.instance.is_empty());
        named
            .or_else(|| OutputLogLine::parse_json(line, sandbox))
            .unwrap_or_else(|| {
                // In the `plain` format, a marker can follow an unfinished line.
                let marker = line
                    .strip_suffix(" -----")
                    .and_then(|line| line.split_once(": ----- "));
                OutputLogLine {
                    time: UnixTime::ZERO,
                    instance: marker
                        .and_then(|(_, text)| find_instance(text, sandbox))
                        .unwrap_or_default(),
                    is_marker: marker.is_some(),
                    text: marker.map_or(line, |(_, text)| text).into(),
                }
            })
    }

    /// Returns `None` unless the line has the `prefix` format.
    pub fn parse_prefixed(line: &'a str, sandbox: &str) -> Option<OutputLogLine<'a>> {
        let (prefix, text) = line.split_once(": ")?;
        let (time, writer) = prefix.split_once(' ').unwrap_or((prefix, ""));
        let time = UnixTime::from_secs(UtcDateTime::parse(time)?.to_seconds().try_into().ok()?);
        let is_marker = writer.is_empty();
        let text = match is_marker {
            true => text.strip_prefix("----- ")?.strip_suffix(" -----")?,
            false => text,
        };
        Some(OutputLogLine {
            time,
            // A marker names its container in its text.
            instance: find_instance(if is_marker { text } else { writer }, sandbox).unwrap_or_default(),
            is_marker,
            text: text.into(),
        })
    }

    fn parse_json(line: &'a str, sandbox: &str) -> Option<OutputLogLine<'a>> {
        let JsonLine { name, event, text } = serde_json::from_str(line).ok()?;
        Some(OutputLogLine {
            time: UnixTime::ZERO,
            instance: find_instance(name, sandbox)?,
            is_marker: event.is_some(),
            text: event.or(text)?.into(),
        })
    }

    /// Returns the instance without its number: `web` or `cmd.manage`.
    pub fn process(&self) -> &'a str {
        self.instance.rsplit_once('.').unwrap_or_default().0
    }
}
