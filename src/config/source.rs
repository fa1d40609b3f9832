//! Stores the source texts of a configuration and maps parser positions back to locations in the user's
//! files.

use std::fmt;
use std::path::PathBuf;
use std::rc::Rc;

/// A file, line and column in the source text of a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Index of the file in [`Sources`].
    pub source: usize,
    /// One-based line number.
    pub line: usize,
    /// One-based column, in characters.
    pub column: usize,
}

/// The location of the first character of the main configuration file.
pub const START: Place = Place {
    source: 0,
    line: 1,
    column: 1,
};

/// Maps a column of a rewritten YAML line to the original column. The same offset applies to the columns that
/// follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shift {
    /// One-based line number.
    pub line: usize,
    /// Column in the rewritten line.
    pub rewritten: usize,
    /// The corresponding column in the original line.
    pub original: usize,
}

/// The text of one configuration source: a file, or a value from the environment.
#[derive(Debug, Clone)]
pub struct Source {
    /// The name shown in error messages.
    pub name: String,
    /// The directory that includes are relative to. `None` forbids includes.
    pub base: Option<PathBuf>,
    /// The user's original text, with line endings normalized to `\n`.
    pub text: String,
    /// Column corrections, sorted by line and column.
    pub shifts: Vec<Shift>,
}

impl Source {
    /// Returns the line with the one-based `number`, without its newline.
    pub fn line(&self, number: usize) -> Option<&str> {
        self.text.split('\n').nth(number.checked_sub(1)?)
    }

    /// Converts a column of the rewritten line to the column in the original text.
    fn original_column(&self, line: usize, column: usize) -> usize {
        let after = self
            .shifts
            .partition_point(|s| (s.line, s.rewritten) <= (line, column));
        match after.checked_sub(1).and_then(|i| self.shifts.get(i)) {
            Some(s) if s.line == line => s.original + (column - s.rewritten),
            _ => column,
        }
    }

    /// Converts a line and column to a byte offset in `text`. A position past the end yields the length of
    /// the text.
    pub fn offset(&self, line: usize, column: usize) -> usize {
        let mut start = 0;
        for (number, text) in self.text.split('\n').enumerate() {
            if number + 1 == line {
                let within = text.char_indices().nth(column.saturating_sub(1));
                return start + within.map_or(text.len(), |(i, _)| i);
            }
            start += text.len() + 1;
        }
        self.text.len()
    }

    /// Converts a byte offset in `text` to a one-based line and column.
    pub fn line_column(&self, offset: usize) -> (usize, usize) {
        let before = self.text.get(..offset).unwrap_or(&self.text);
        let line = before.matches('\n').count() + 1;
        let last = before.rsplit('\n').next().unwrap_or("");
        (line, last.chars().count() + 1)
    }
}

/// The source texts of a configuration file and its includes.
///
/// quire receives the index of a text instead of its file name, so that file names may contain any character.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    list: Vec<Source>,
}

impl Sources {
    /// Adds `source` and returns its index.
    pub fn add(&mut self, source: Source) -> usize {
        self.list.push(source);
        self.list.len() - 1
    }

    /// Returns the source text at `index`.
    pub fn get(&self, index: usize) -> Option<&Source> {
        self.list.get(index)
    }

    /// Returns the file name to pass to quire for the source at `index`.
    pub fn key(index: usize) -> Rc<String> {
        Rc::new(index.to_string())
    }

    /// Converts a position reported by quire to a location in the original text.
    pub fn place(&self, pos: &quire::Pos) -> Place {
        let source = pos.filename.parse().unwrap_or(0);
        self.place_at(source, pos.line, pos.line_offset)
    }

    /// Converts a line and column of the rewritten text to a location in the original text.
    pub fn place_at(&self, source: usize, line: usize, column: usize) -> Place {
        let column = self
            .get(source)
            .map_or(column, |s| s.original_column(line, column));
        Place { source, line, column }
    }

    /// Advances `location` past whitespace and comments. quire locates a collection at the whitespace before
    /// it.
    pub fn settle(&self, place: Place) -> Place {
        let Some(source) = self.get(place.source) else {
            return place;
        };
        let start = source.offset(place.line, place.column);
        let rest = source.text.get(start..).unwrap_or("");
        let blank = blank_length(rest);
        if blank == 0 || blank == rest.len() {
            return place;
        }
        let (line, column) = source.line_column(start + blank);
        Place {
            line,
            column,
            ..place
        }
    }

    /// Returns the start of the line on which a value is missing.
    ///
    /// quire reports a missing value at the end of its line or at the next token, which is the location
    /// `reported`.
    pub fn empty_place(&self, mark: Place) -> Place {
        let Some(source) = self.get(mark.source) else {
            return mark;
        };
        let is_text = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
        let (before, behind) = source.text.split_at(source.offset(mark.line, mark.column));
        let goes_on = behind.split('\n').next().is_some_and(is_text);
        let lines = before.split('\n').enumerate();
        match lines.filter(|(_, line)| is_text(line)).last() {
            Some((number, line)) if number + 1 < mark.line || !goes_on => Place {
                line: number + 1,
                column: line.chars().take_while(|c| c.is_whitespace()).count() + 1,
                ..mark
            },
            _ => mark,
        }
    }

    /// Returns whether the source text at `location` starts with `text`.
    pub fn has(&self, text: &str, place: Place) -> bool {
        let source = self.get(place.source);
        let line = source.and_then(|source| source.text.split('\n').nth(place.line.checked_sub(1)?));
        let found = line.and_then(|line| line.char_indices().nth(place.column.checked_sub(1)?));
        let rest = found.zip(line).and_then(|((at, _), line)| line.get(at..));
        rest.is_some_and(|rest| rest.starts_with(text))
    }

    /// Finds a non-ASCII space, such as U+00A0 pasted from a web page, that may have caused the syntax error
    /// at `reported`.
    ///
    /// YAML does not treat such a character as whitespace. Searches the indentation and the characters after
    /// `:` and `-`, on the reported line and the previous non-empty line.
    pub fn odd_blank(&self, mark: Place) -> Option<Place> {
        let source = self.get(mark.source)?;
        let is_odd = |c: char| c.is_whitespace() && !c.is_ascii();
        let in_line = |line: &str| {
            let indented = line.chars().take_while(|c| c.is_whitespace()).position(is_odd);
            let pairs = line.chars().zip(line.chars().skip(1));
            let behind = |(a, b): (char, char)| matches!(a, ':' | '-') && is_odd(b);
            indented.or_else(|| pairs.clone().position(behind).map(|at| at + 1))
        };
        let lines: Vec<&str> = source.text.split('\n').take(mark.line).collect();
        let written = lines
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, line)| !line.trim().is_empty());
        let (line, column) = written
            .take(2)
            .find_map(|(n, line)| Some((n + 1, in_line(line)? + 1)))?;
        Some(Place { line, column, ..mark })
    }

    /// Returns the location of `key` by searching the text before its `value`.
    ///
    /// Falls back to `map`, the location of the mapping, if the value comes from an alias, an include or a
    /// merge.
    pub fn key_place(&self, key: &str, map: Place, value: Place) -> Place {
        let Some(source) = self.get(value.source) else {
            return map;
        };
        let end = source.offset(value.line, value.column);
        let before = source.text.get(..end).unwrap_or("");
        let found = before.rfind(key).filter(|start| {
            let rest = before.get(start + key.len()..).unwrap_or("");
            let rest = rest.trim_start_matches(['"', '\'']).trim_start();
            let properties = rest.strip_prefix(':').map(strip_properties);
            properties.is_some_and(|rest| rest.is_empty())
        });
        match found {
            Some(start) => {
                let (line, column) = source.line_column(start);
                Place {
                    line,
                    column,
                    ..value
                }
            }
            None => map,
        }
    }

    /// Returns the location of the tag of the node at `value`.
    pub fn tag_place(&self, tag: &str, value: Place) -> Place {
        let Some(source) = self.get(value.source) else {
            return value;
        };
        let start = source.offset(value.line, value.column);
        let rest = source.text.get(start..).unwrap_or("");
        let after = start + blank_length(rest);
        let before = source.text.get(..after).unwrap_or("");
        let mark = format!("!{tag}");
        let found = before
            .rfind(&mark)
            .filter(|at| strip_properties(before.get(at + mark.len()..).unwrap_or("")).is_empty());
        match found.or_else(|| source.text.get(after..)?.starts_with(&mark).then_some(after)) {
            Some(at) => {
                let (line, column) = source.line_column(at);
                Place {
                    line,
                    column,
                    ..value
                }
            }
            None => value,
        }
    }

    /// Returns a value that displays `location` as `FILE:LINE:COLUMN`.
    pub fn label(&self, place: Place) -> Label<'_> {
        Label { sources: self, place }
    }
}

/// Returns the length in bytes of the whitespace and comments at the start of `text`.
fn blank_length(text: &str) -> usize {
    let mut rest = text;
    loop {
        let trimmed = rest.trim_start();
        match trimmed.strip_prefix('#') {
            Some(comment) => rest = comment.find('\n').map_or("", |end| &comment[end..]),
            None => return text.len() - trimmed.len(),
        }
    }
}

/// Returns `text` without its leading whitespace, comments, tags and anchors.
fn strip_properties(text: &str) -> &str {
    let mut rest = text;
    loop {
        rest = &rest[blank_length(rest)..];
        if !rest.starts_with(['!', '&']) {
            return rest;
        }
        rest = rest.find(char::is_whitespace).map_or("", |end| &rest[end..]);
    }
}

/// Displays a source location as `FILE:LINE:COLUMN`.
#[derive(Debug)]
pub struct Label<'a> {
    sources: &'a Sources,
    place: Place,
}

impl fmt::Display for Label<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self
            .sources
            .get(self.place.source)
            .map_or("?", |s| s.name.as_str());
        write!(f, "{name}:{}:{}", self.place.line, self.place.column)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(text: &str) -> Source {
        Source {
            name: "x.yaml".into(),
            base: None,
            text: text.into(),
            shifts: vec![Shift {
                line: 2,
                rewritten: 5,
                original: 9,
            }],
        }
    }

    #[test]
    fn columns_behind_a_shift_are_moved_on_its_line_only() {
        let mut sources = Sources::default();
        let i = sources.add(source("a\nb\nc"));
        assert_eq!(sources.place_at(i, 2, 4).column, 4);
        assert_eq!(sources.place_at(i, 2, 7).column, 11);
        assert_eq!(sources.place_at(i, 3, 7).column, 7);
    }

    #[test]
    fn a_blank_of_a_web_page_is_found_behind_a_colon() {
        let mut sources = Sources::default();
        let i = sources.add(source("a:\n  b:\u{a0}c\n\n  d: e\n\u{a0} f: g\n  h: i\u{a0}j\n"));
        let at = |line| {
            sources.odd_blank(Place {
                source: i,
                line,
                column: 1,
            })
        };
        let found = |line| at(line).map(|place| (place.line, place.column));
        assert_eq!(
            (found(4), found(2), found(6)),
            (Some((2, 5)), Some((2, 5)), Some((5, 1)))
        );
        assert_eq!(found(1), None);
    }

    #[test]
    fn offsets_and_places_agree() {
        let s = source("aя\nbcd\n");
        assert_eq!(s.offset(2, 2), 5);
        assert_eq!(s.line_column(5), (2, 2));
        assert_eq!(s.offset(9, 9), s.text.len());
    }
}
