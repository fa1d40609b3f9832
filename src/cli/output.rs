//! Printing. A reader that went away is not an error, and nothing here panics.
//!
//! **All text goes through here**, so that no words of a project, a file or a packet control the terminal:
//! `tests/doors.rs` has the list of what writes past this file, with the reasons. On stderr, which others read in
//! logs, addresses have no passwords.

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};

use crate::config::logins::without_logins;

/// Moves the cursor to the first cell; clears the rest of the line, and of the screen (ECMA-48).
const HOME: &str = "\x1b[H";
const REST_OF_LINE: &str = "\x1b[K";
const REST_OF_SCREEN: &str = "\x1b[J";
/// Ends all colours.
const PLAIN: &str = "\x1b[0m";

/// Prints on stdout. Errors: stdout is full or broken; not when its reader has closed it.
pub fn print(text: &str) -> io::Result<()> {
    write(escaped(text).as_bytes())
}

/// Prints bytes for programs and files, as they are; on a terminal like other text.
pub fn print_exactly(bytes: &[u8]) -> io::Result<()> {
    match io::stdout().is_terminal() {
        true => print(&String::from_utf8_lossy(bytes)),
        false => write(bytes),
    }
}

/// The same as [`print()`] for text with colours.
pub fn print_in_colour(text: &str) -> io::Result<()> {
    write(coloured(text).as_bytes())
}

/// Shows a text alone on the screen, again and again without flickering.
pub fn redraw(text: &str) -> io::Result<()> {
    let text = escaped(text).replace('\n', &format!("{REST_OF_LINE}\n"));
    write(format!("{HOME}{text}{REST_OF_SCREEN}").as_bytes())
}

/// Prints on stderr in one write.
pub fn complain(text: &str) {
    write_aloud(&escaped(&without_logins(text)));
}

/// The same for text with colours.
pub fn complain_in_colour(text: &str) {
    write_aloud(&coloured(&without_logins(text)));
}

/// Puts a text in the place of the last line of the terminal on stderr, and stays there.
pub fn replace_line(text: &str) {
    write_aloud(&format!("\r{REST_OF_LINE}{}", escaped(&without_logins(text))));
}

/// `eprintln!` by way of [`complain`]; it does not panic when stderr is closed.
#[macro_export]
macro_rules! tell {
    ($($words:tt)*) => { $crate::cli::output::complain(&(format!($($words)*) + "\n")) };
}

fn write(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => Err(e),
        _ => Ok(()),
    }
}

fn write_aloud(text: &str) {
    // There is no place left to report that stderr is closed.
    let _ = io::stderr().lock().write_all(text.as_bytes());
}

fn is_harmful(c: char) -> bool {
    c.is_control() && !matches!(c, '\n' | '\t')
}

/// Control characters but for line ends and tabs as `\u001b`: to programs that read JSON it is the same.
fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(is_harmful) {
        return text.into();
    }
    let mut shown = String::with_capacity(text.len() + 20);
    for c in text.chars() {
        match is_harmful(c) {
            true => shown.push_str(&format!("\\u{:04x}", u32::from(c))),
            false => shown.push(c),
        }
    }
    shown.into()
}

/// Like [`escaped`], but colours (SGR: numbers and an `m`) stay. They end with the text.
fn coloured(text: &str) -> Cow<'_, str> {
    if !text.contains(is_harmful) {
        return text.into();
    }
    let (mut shown, mut last) = (String::new(), PLAIN);
    for (index, part) in text.split("\x1b[").enumerate() {
        let end = part.find(|c: char| !c.is_ascii_digit() && c != ';');
        let (numbers, rest) = part.split_at(end.unwrap_or(part.len()));
        match rest.strip_prefix('m') {
            _ if index == 0 => shown.push_str(&escaped(part)),
            Some(rest) => {
                last = if numbers.is_empty() || numbers == "0" {
                    PLAIN
                } else {
                    ""
                };
                shown.extend(["\x1b[", numbers, "m", &escaped(rest)]);
            }
            None => shown.extend(["\\u001b[", &escaped(part)]),
        }
    }
    if last.is_empty() {
        shown.push_str(PLAIN);
    }
    shown.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_controls_the_terminal() {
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
            // A colour that is left on, and sequences that only begin like one.
            ("\x1b[8ma", "\\u001b[8ma", "\x1b[8ma\x1b[0m"),
            (
                "\x1b[1\x1b[?1m\x1b]0;m",
                "\\u001b[1\\u001b[?1m\\u001b]0;m",
                "\\u001b[1\\u001b[?1m\\u001b]0;m",
            ),
        ] {
            assert_eq!((&*escaped(text), &*coloured(text)), (plain, colour));
        }
        let json = escaped("\"a\u{7f}\u{9b}\"").into_owned();
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), "a\u{7f}\u{9b}");
    }
}
