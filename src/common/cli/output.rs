//! Safe output to stdout and stderr. These functions never panic and ignore a closed pipe.
//!
//! **All text output must go through this module.** It escapes control characters, so that data from a
//! project, a file or a network packet cannot control the terminal. `tests/invariants.rs` lists the code that
//! is exempt from this rule, with reasons. Credentials in URLs are redacted on stderr, because stderr often
//! ends up in logs.

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};

use crate::config::redact::redact_url_credentials;

/// ECMA-48 escape sequence that moves the cursor to the top left corner.
const CURSOR_HOME: &str = "\x1b[H";
const ERASE_TO_END_OF_LINE: &str = "\x1b[K";
const ERASE_TO_END_OF_SCREEN: &str = "\x1b[J";
/// Escape sequence that resets all colors and text attributes.
const RESET_COLORS: &str = "\x1b[0m";

/// Prints `text` to stdout with control characters escaped. Returns any write error except a broken pipe.
pub fn print(text: &str) -> io::Result<()> {
    write_stdout(escape_controls(text).as_bytes())
}

/// Writes `bytes` to stdout unchanged if it is a pipe or a file. On a terminal, control characters are
/// escaped.
pub fn print_raw(bytes: &[u8]) -> io::Result<()> {
    if io::stdout().is_terminal() {
        print(&String::from_utf8_lossy(bytes))
    } else {
        write_stdout(bytes)
    }
}

/// Prints `text` to stdout with control characters escaped, except for color sequences.
pub fn print_colored(text: &str) -> io::Result<()> {
    write_stdout(escape_controls_except_colors(text).as_bytes())
}

/// Replaces the contents of the screen with `text`. Repeated calls do not flicker.
pub fn redraw(text: &str) -> io::Result<()> {
    let text = escape_controls(text).replace('\n', &format!("{ERASE_TO_END_OF_LINE}\n"));
    write_stdout(format!("{CURSOR_HOME}{text}{ERASE_TO_END_OF_SCREEN}").as_bytes())
}

/// Prints `text` to stderr in a single write, with control characters escaped and URL credentials redacted.
pub fn print_stderr(text: &str) {
    write_stderr(&escape_controls(&redact_url_credentials(text)));
}

/// Prints `text` to stderr like `print_stderr`, but keeps color sequences.
pub fn print_stderr_colored(text: &str) {
    write_stderr(&escape_controls_except_colors(&redact_url_credentials(text)));
}

/// Overwrites the current terminal line on stderr with `text`, without moving to the next line.
pub fn replace_line(text: &str) {
    write_stderr(&format!(
        "\r{ERASE_TO_END_OF_LINE}{}",
        escape_controls(&redact_url_credentials(text))
    ));
}

/// Like `eprintln!`, but sanitizes the text with `print_stderr` and does not panic if stderr is closed.
#[macro_export]
macro_rules! report {
    ($($arguments:tt)*) => { $crate::cli::output::print_stderr(&(format!($($arguments)*) + "\n")) };
}

/// Returns the error message for a failed write to stdout.
pub fn stdout_error(error: io::Error) -> String {
    format!("cannot write to stdout: {error}")
}

fn write_stdout(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => Err(e),
        _ => Ok(()),
    }
}

fn write_stderr(text: &str) {
    // A failure to write to stderr cannot be reported anywhere.
    let _ = io::stderr().lock().write_all(text.as_bytes());
}

fn needs_escaping(c: char) -> bool {
    c.is_control() && !matches!(c, '\n' | '\t')
}

/// Escapes all control characters except newlines and tabs. The escapes have the JSON form `\u001b`, so JSON
/// output keeps its meaning.
fn escape_controls(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escaping) {
        return text.into();
    }
    let mut output = String::with_capacity(text.len() + 20);
    for c in text.chars() {
        if needs_escaping(c) {
            output.push_str(&format!("\\u{:04x}", u32::from(c)))
        } else {
            output.push(c)
        }
    }
    output.into()
}

/// Escapes control characters but keeps SGR color sequences. Appends a reset if a color is still active at
/// the end.
fn escape_controls_except_colors(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escaping) {
        return text.into();
    }
    let (mut output, mut last) = (String::new(), RESET_COLORS);
    for (index, part) in text.split("\x1b[").enumerate() {
        let end = part.find(|c: char| !c.is_ascii_digit() && c != ';');
        let (numbers, rest) = part.split_at(end.unwrap_or(part.len()));
        match rest.strip_prefix('m') {
            _ if index == 0 => output.push_str(&escape_controls(part)),
            Some(rest) => {
                last = if numbers.is_empty() || numbers == "0" {
                    RESET_COLORS
                } else {
                    ""
                };
                output.extend(["\x1b[", numbers, "m", &escape_controls(rest)]);
            }
            None => output.extend(["\\u001b[", &escape_controls(part)]),
        }
    }
    if last.is_empty() {
        output.push_str(RESET_COLORS);
    }
    output.into()
}

/// Prints a progress message. Errors are ignored, because a closed stdout must not interrupt a change halfway.
pub fn print_line(line: &str) {
    let _ = print(&format!("{line}\n"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_terminal_control_sequences() {
        for (text, plain, colour) in [
            ("a\tb\n", "a\tb\n", "a\tb\n"),
            (
                "\x1b[2J\r\u{9b}J",
                "\\u001b[2J\\u000d\\u009bJ",
                "\\u001b[2J\\u000d\\u009bJ",
            ),
            (
                "\x1b[1;31ma\x1b[0m\n",
                "\\u001b[1;31ma\\u001b[0m\n",
                "\x1b[1;31ma\x1b[0m\n",
            ),
            // The inputs are a color sequence that is never followed by a reset, and escape sequences that
            // start like a color sequence but are not one.
            ("\x1b[8ma", "\\u001b[8ma", "\x1b[8ma\x1b[0m"),
            (
                "\x1b[1\x1b[?1m\x1b]0;m",
                "\\u001b[1\\u001b[?1m\\u001b]0;m",
                "\\u001b[1\\u001b[?1m\\u001b]0;m",
            ),
        ] {
            assert_eq!(
                (&*escape_controls(text), &*escape_controls_except_colors(text)),
                (plain, colour)
            );
        }
        let json = escape_controls("\"a\u{7f}\u{9b}\"").into_owned();
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), "a\u{7f}\u{9b}");
    }
}
