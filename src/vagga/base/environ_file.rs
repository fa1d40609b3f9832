//! Parser for `environ-file`, which contains `NAME=VALUE` lines in the format used by shells, `docker
//! compose` and `/etc/environment`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use common::text::{self, InvalidTextError};
use sys::path::ConfinedRootDir;

use crate::failure::{VaggaError, exit};

/// Environment variables, keyed by name.
pub type EnvironmentVariableMap = BTreeMap<OsString, OsString>;

/// Maximum number of bytes read from `environ-file`.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Reads the variables in the file `path` beneath the directory `root`.
pub fn read(root: &Path, path: &Path) -> Result<EnvironmentVariableMap, VaggaError> {
    let error = |reason: String| {
        VaggaError::new(format!("cannot read the environment file {path:?}: {reason}")).with_exit(exit::SETUP)
    };
    let mut text = Vec::new();
    ConfinedRootDir::open(root)
        .and_then(|root| root.open_read(path))
        .and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut text))
        .map_err(|e| error(e.to_string()))?;
    parse(&text).map_err(|(line, reason)| error(format!("line {line}: {reason}")))
}

/// Parses an environment file. Blank lines and comments are skipped. An `export ` prefix and whitespace
/// around `=` are allowed.
///
/// A quoted value can span several lines, and only a comment may follow the closing quote. Inside double
/// quotes, a backslash escapes `"`, `\`, `$` and the backtick. Any other value ends at the end of the line,
/// or before a `#` that follows whitespace. If the quoting is malformed, quotes at both ends of the value are
/// stripped.
///
/// On failure, returns the 1-based line number and an error message.
pub fn parse(bytes: &[u8]) -> Result<EnvironmentVariableMap, (usize, &'static str)> {
    let mut text = text::decode(bytes).map_err(|e| (e.position().0, InvalidTextError::MESSAGE))?;
    if !text.contains('\n') {
        text = text.replace('\r', "\n");
    }
    let mut out = EnvironmentVariableMap::new();
    let mut rest = text.as_bytes();
    let mut line = 1;
    while !rest.is_empty() {
        let (entry, next) = parse_entry(rest).map_err(|reason| (line, reason))?;
        out.extend(entry.map(|(name, value)| (OsString::from_vec(name), OsString::from_vec(value))));
        let used = rest.get(..rest.len() - next.len()).unwrap_or_default();
        line += used.iter().filter(|&&c| c == b'\n').count();
        rest = next;
    }
    Ok(out)
}

/// Parses the entry at the start of `text`. Returns the variable (`None` for a blank line or comment) and the
/// remaining input.
#[allow(clippy::type_complexity)]
fn parse_entry(text: &[u8]) -> Result<(Option<(Vec<u8>, Vec<u8>)>, &[u8]), &'static str> {
    let (line, next) = split_first_line(text);
    let mut start = line.trim_ascii_start();
    if start.is_empty() || start.starts_with(b"#") {
        return Ok((None, next));
    }
    if line.contains(&0) {
        return Err("the line contains a NUL byte; remove it, or convert the file to UTF-8 if it is UTF-16");
    }
    if let Some(rest) = start
        .strip_prefix(b"export")
        .filter(|rest| rest.starts_with(b" "))
    {
        start = rest.trim_ascii_start();
    }
    let at = start
        .iter()
        .position(|&c| c == b'=')
        .ok_or("expected NAME=VALUE, but the line has no `=`")?;
    let (name, value) = start.split_at(at);
    let (name, value) = (name.trim_ascii_end(), value.get(1..).unwrap_or_default());
    if name.is_empty() {
        return Err("the variable name before `=` is missing");
    }
    let from_value = text.get(line.len() - value.len()..).unwrap_or_default();
    let (value, next) = parse_quoted(from_value).unwrap_or_else(|| (parse_unquoted(value), next));
    Ok((Some((name.to_vec(), value)), next))
}

/// Returns the first line without its line ending, and the remaining input.
fn split_first_line(text: &[u8]) -> (&[u8], &[u8]) {
    let end = text.iter().position(|&c| c == b'\n');
    let (line, next) = text.split_at(end.unwrap_or(text.len()));
    (
        line.strip_suffix(b"\r").unwrap_or(line),
        next.get(1..).unwrap_or_default(),
    )
}

/// Parses a quoted value that is followed by at most a comment. Returns the value and the remaining lines.
fn parse_quoted(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let blanks = text.iter().take_while(|c| b" \t".contains(c)).count();
    let (&quote, inner) = text.get(blanks..)?.split_first()?;
    let mut escaped = false;
    let end = inner.iter().position(|&c| {
        let ends = c == quote && !escaped;
        escaped = quote == b'"' && c == b'\\' && !escaped;
        ends
    });
    if !b"\"'".contains(&quote) {
        return None;
    }
    let (value, after_value) = inner.split_at(end?);
    let (tail, next) = split_first_line(after_value.get(1..)?);
    let only_comment_follows = strip_comment(tail).trim_ascii().is_empty();
    let value = match quote {
        b'"' => unescape(value),
        _ => value.to_vec(),
    };
    (only_comment_follows && !value.contains(&0)).then_some((value, next))
}

/// Strips a trailing comment, which starts at a `#` that follows whitespace.
fn strip_comment(value: &[u8]) -> &[u8] {
    let starts = |two: &[u8]| matches!(two, [b' ' | b'\t', b'#']);
    let end = value.windows(2).position(starts);
    value.get(..end.unwrap_or(value.len())).unwrap_or_default()
}

fn parse_unquoted(value: &[u8]) -> Vec<u8> {
    let whole = value.trim_ascii();
    match whole.first() {
        Some(b'"') => unescape(trim_quotes(whole, b'"')),
        Some(b'\'') => {
            let inner = whole.strip_prefix(b"'").unwrap_or(whole);
            inner.strip_suffix(b"'").unwrap_or(inner).to_vec()
        }
        _ => strip_comment(value).trim_ascii().to_vec(),
    }
}

/// Strips all leading and trailing `quote` characters. An escaped quote at the end is kept.
fn trim_quotes(mut value: &[u8], quote: u8) -> &[u8] {
    while let Some((&first, rest)) = value.split_first() {
        if first != quote {
            break;
        }
        value = rest;
    }
    while let Some((&last, rest)) = value.split_last() {
        let escaped = rest.iter().rev().take_while(|&&c| c == b'\\').count() % 2 == 1;
        if last != quote || escaped {
            break;
        }
        value = rest;
    }
    value
}

fn unescape(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len());
    let mut rest = value.iter().copied().peekable();
    while let Some(c) = rest.next() {
        match (c, rest.peek()) {
            (b'\\', Some(b'"' | b'\\' | b'$' | b'`')) => out.extend(rest.next()),
            _ => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use proptest::prelude::*;

    use super::*;

    fn value(line: &str) -> String {
        let all = parse(line.as_bytes()).unwrap();
        assert_eq!(all.len(), 1, "{line}");
        all.into_values().next().unwrap().into_string().unwrap()
    }

    #[test]
    fn strips_quotes_from_values() {
        assert_eq!(value("A=b"), "b");
        assert_eq!(value("A=x=y"), "x=y");
        assert_eq!(value("A="), "");
        assert_eq!(value("B=\"two words\""), "two words");
        assert_eq!(value("B=\"\"\"two\"\""), "two");
        assert_eq!(value("B='it \"is\"'"), "it \"is\"");
        assert_eq!(value(r#"B="say \"hi\" \\ \$x \n""#), r#"say "hi" \ $x \n"#);
        assert_eq!(value("B=b\"c\""), "b\"c\"");
        assert_eq!(value("  export P=/bin\r"), "/bin");
    }

    #[test]
    fn strips_comments_after_values() {
        assert_eq!(value("A=\"Our shop\" # on top"), "Our shop");
        assert_eq!(value("A='it # is'\t#x"), "it # is");
        assert_eq!(value("A=debug # or info"), "debug");
        assert_eq!(value("A = b "), "b");
        assert_eq!(value("A=#fff"), "#fff");
        assert_eq!(value("A=a#b"), "a#b");
        assert_eq!(value("A= # nothing"), "");
        assert_eq!(value(r#"A="{"a": 1}""#), r#"{"a": 1}"#);
        assert_eq!(value("A=\"one\ntwo\\\"\" # x"), "one\ntwo\"");
    }

    #[test]
    fn unclosed_quote_does_not_consume_following_lines() {
        let all = parse(b"A=\"x\nB=\"y\"\nC='z\nD=1\n").unwrap();
        let values: Vec<_> = all.values().map(|v| v.to_str().unwrap()).collect();
        assert_eq!(values, ["x", "y", "z", "1"]);
        assert_eq!(parse(b"A='1\n2'\ntext").unwrap_err().0, 3);
    }

    #[test]
    fn parses_windows_encodings_and_line_endings() {
        assert_eq!(value("\u{feff}A=1\r\n"), "1");
        assert_eq!(parse(b"# x\rA=1\rB=2\r").unwrap().len(), 2);
        let wide = "\u{feff}A=\"ä\"\r\n".encode_utf16().flat_map(u16::to_le_bytes);
        let all = parse(&wide.collect::<Vec<_>>()).unwrap();
        assert_eq!(all[OsStr::new("A")], "ä");
    }

    #[test]
    fn comments_and_blank_lines_are_skipped() {
        let all = parse(b"\n# A=1\n  \nSHELL=/bin/sh\n").unwrap();
        assert_eq!(all.len(), 1);
        assert_eq!(all[OsStr::new("SHELL")], "/bin/sh");
    }

    #[test]
    fn reports_line_number_of_invalid_line() {
        assert_eq!(parse(b"A=1\ntext\n").unwrap_err().0, 2);
        assert_eq!(parse(b"=1").unwrap_err().0, 1);
        assert_eq!(parse(b"A=\0").unwrap_err().0, 1);
    }

    proptest! {
        #[test]
        fn never_panics_on_arbitrary_bytes(text in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = parse(&text);
        }
    }
}
