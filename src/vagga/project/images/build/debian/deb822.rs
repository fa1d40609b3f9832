//! Parses Debian control files, which consist of stanzas of RFC 822 style `Field: value` lines. See
//! deb-control(5).
//!
//! A `Packages` file is about 45 MB, so the parser streams its input, holds only one line and one stanza in
//! memory, and can skip unneeded fields. It does not interpret field values.

use std::io::{self, BufRead, Read};
use std::ops::Range;

/// Maximum length of a line. Real lines, such as descriptions and long `Provides` fields, are shorter than
/// 100 kB.
const MAX_LINE_BYTES: usize = 1 << 20;
const MAX_STANZA_BYTES: usize = 8 << 20;

/// An error from reading a Debian control file.
#[derive(Debug)]
pub enum Deb822ParseError {
    Io(io::Error),
    /// A syntax error, with its 1-based line number and a description.
    Syntax(usize, &'static str),
}

impl std::fmt::Display for Deb822ParseError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Deb822ParseError::Io(e) => write!(f, "{e}"),
            Deb822ParseError::Syntax(line, message) => write!(f, "line {line}: {message}"),
        }
    }
}

impl From<io::Error> for Deb822ParseError {
    fn from(e: io::Error) -> Deb822ParseError {
        Deb822ParseError::Io(e)
    }
}

/// One stanza of a Debian control file. The same value can be reused for each stanza to avoid allocations.
#[derive(Debug, Default, Clone)]
pub struct Deb822Stanza {
    text: String,
    fields: Vec<(Range<usize>, Range<usize>)>,
}

impl Deb822Stanza {
    /// Returns the value of the field `name`, ignoring case. Continuation lines are joined with `\n`, without
    /// their first space.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter()
            .find(|(n, _)| n.eq_ignore_ascii_case(name))
            .map(|(_, v)| v)
    }

    /// Iterates over the `(name, value)` pairs in file order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields.iter().map(|(n, v)| {
            let slice = |r: &Range<usize>| self.text.get(r.clone()).unwrap_or_default();
            (slice(n), slice(v))
        })
    }

    fn clear(&mut self) {
        self.text.clear();
        self.fields.clear();
    }

    fn push_field(&mut self, name: &str, value: &str) {
        let begin = self.text.len();
        self.text.push_str(name);
        let middle = self.text.len();
        self.text.push_str(value);
        self.fields.push((begin..middle, middle..self.text.len()));
    }

    fn append_continuation(&mut self, line: &str) {
        self.text.push('\n');
        self.text.push_str(line);
        if let Some((_, value)) = self.fields.last_mut() {
            value.end = self.text.len();
        }
    }
}

/// A streaming reader of the stanzas in a Debian control file.
pub struct Deb822Reader<R> {
    input: R,
    line: Vec<u8>,
    line_number: usize,
}

/// Records whether the previous field of a stanza was stored or skipped, which decides how continuation lines
/// are handled.
#[derive(PartialEq, Clone, Copy)]
enum Deb822ContinuationMode {
    None,
    Stored,
    Skipped,
}

impl<R: BufRead> Deb822Reader<R> {
    pub fn new(input: R) -> Deb822Reader<R> {
        Deb822Reader {
            input,
            line: Vec::new(),
            line_number: 0,
        }
    }

    /// Reads the next stanza into `stanza`, or returns `false` at the end of the input. Stores only the
    /// fields in `field_filter`, or all fields if it is empty.
    ///
    /// Fails if a size limit is exceeded, or if a line is not a field, a continuation, a comment (`#`) or
    /// blank.
    pub fn next(
        &mut self,
        field_filter: &[&str],
        stanza: &mut Deb822Stanza,
    ) -> Result<bool, Deb822ParseError> {
        stanza.clear();
        let mut last = Deb822ContinuationMode::None;
        while self.read_line()? {
            match self.line.first() {
                None if last == Deb822ContinuationMode::None => continue,
                None => return Ok(true),
                Some(b'#') => continue,
                Some(b' ' | b'\t') => match last {
                    Deb822ContinuationMode::None => {
                        return Err(self.error("continuation line without a field"));
                    }
                    Deb822ContinuationMode::Skipped => {}
                    Deb822ContinuationMode::Stored => stanza
                        .append_continuation(&String::from_utf8_lossy(self.line.get(1..).unwrap_or(&[]))),
                },
                Some(_) => last = self.parse_field(field_filter, stanza)?,
            }
            if stanza.text.len() > MAX_STANZA_BYTES {
                return Err(self.error("stanza too large"));
            }
        }
        Ok(last != Deb822ContinuationMode::None)
    }

    fn parse_field(
        &self,
        field_filter: &[&str],
        stanza: &mut Deb822Stanza,
    ) -> Result<Deb822ContinuationMode, Deb822ParseError> {
        let colon = self
            .line
            .iter()
            .position(|b| *b == b':')
            .ok_or_else(|| self.error("no colon after the field name"))?;
        let (name, rest) = self.line.split_at(colon);
        if name.is_empty() || !name.iter().all(|b| b.is_ascii_graphic()) {
            return Err(self.error("invalid field name"));
        }
        if !field_filter.is_empty()
            && !field_filter
                .iter()
                .any(|w| w.as_bytes().eq_ignore_ascii_case(name))
        {
            return Ok(Deb822ContinuationMode::Skipped);
        }
        let name = String::from_utf8_lossy(name);
        let value = String::from_utf8_lossy(rest.get(1..).unwrap_or(&[]));
        stanza.push_field(&name, value.trim());
        Ok(Deb822ContinuationMode::Stored)
    }

    /// Reads one line and strips trailing whitespace, so a whitespace-only line becomes empty. Returns
    /// `false` at the end of the input.
    fn read_line(&mut self) -> Result<bool, Deb822ParseError> {
        self.line.clear();
        let limit = MAX_LINE_BYTES as u64 + 1;
        let n = (&mut self.input).take(limit).read_until(b'\n', &mut self.line)?;
        self.line_number += 1;
        if n == 0 {
            return Ok(false);
        }
        if n > MAX_LINE_BYTES {
            return Err(self.error("line too long"));
        }
        while self.line.last().is_some_and(|b| b.is_ascii_whitespace()) {
            self.line.pop();
        }
        Ok(true)
    }

    fn error(&self, message: &'static str) -> Deb822ParseError {
        Deb822ParseError::Syntax(self.line_number, message)
    }
}

/// Parses all stanzas of a small in-memory file.
pub fn parse(bytes: &[u8]) -> Result<Vec<Deb822Stanza>, Deb822ParseError> {
    let mut reader = Deb822Reader::new(bytes);
    let mut all = Vec::new();
    let mut stanza = Deb822Stanza::default();
    while reader.next(&[], &mut stanza)? {
        all.push(stanza.clone());
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn reads_fields_continuations_and_comments() {
        let text = b"\n# c\nPackage: a\nDescription: x\n more\n .\n  deep\n\n\nPackage:b\nEmpty:\n";
        let all = parse(text).unwrap();
        assert_eq!(all.len(), 2);
        assert_eq!(all[0].get("description"), Some("x\nmore\n.\n deep"));
        assert_eq!(all[1].get("Package"), Some("b"));
        assert_eq!(all[1].get("Empty"), Some(""));
        assert_eq!(all[1].get("Nothing"), None);
    }

    #[test]
    fn stores_only_requested_fields() {
        let mut r = Deb822Reader::new(&b"Package: a\nLong: 1\n 2\nVersion: 3\n"[..]);
        let mut s = Deb822Stanza::default();
        assert!(r.next(&["package", "Version"], &mut s).unwrap());
        assert_eq!(s.iter().collect::<Vec<_>>(), [("Package", "a"), ("Version", "3")]);
        assert!(!r.next(&[], &mut s).unwrap());
    }

    #[test]
    fn yields_stanza_whose_fields_are_all_skipped() {
        let mut r = Deb822Reader::new(&b"A: 1\n\nB: 2\n"[..]);
        let mut s = Deb822Stanza::default();
        assert!(r.next(&["B"], &mut s).unwrap());
        assert_eq!(s.iter().count(), 0);
        assert!(r.next(&["B"], &mut s).unwrap());
        assert_eq!(s.get("B"), Some("2"));
    }

    #[test]
    fn rejects_invalid_lines_with_line_number() {
        assert_eq!(
            parse(b"A: 1\njunk\n").unwrap_err().to_string(),
            "line 2: no colon after the field name"
        );
        assert!(parse(b" x\n").is_err());
        assert!(parse(b"a b: x\n").is_err());
        assert!(parse(&vec![b'x'; MAX_LINE_BYTES + 2]).is_err());
    }

    proptest! {
        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = parse(&bytes);
        }

        #[test]
        fn written_fields_round_trip(fields in proptest::collection::vec(("[A-Z][a-z-]{0,8}", "[!-~]{0,12}"), 1..6)) {
            let text: String = fields.iter().map(|(n, v)| format!("{n}: {v}\n")).collect();
            let all = parse(text.as_bytes()).unwrap();
            prop_assert_eq!(all.len(), 1);
            let read: Vec<(String, String)> = all[0].iter().map(|(n, v)| (n.into(), v.into())).collect();
            prop_assert_eq!(read, fields);
        }
    }
}
