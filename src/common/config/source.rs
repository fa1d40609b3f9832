//! Stores the source texts of a configuration and maps parser positions back to locations in the user's
//! files.

use std::fmt;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::OnceLock;

/// A file, line and column in the source text of a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigSourceLocation {
    /// Index of the file in [`ConfigSourceMap`].
    pub source: usize,
    /// One-based line number.
    pub line: usize,
    /// One-based column, in characters.
    pub column: usize,
}

/// The location of the first character of the main configuration file.
pub const FILE_START: ConfigSourceLocation = ConfigSourceLocation {
    source: 0,
    line: 1,
    column: 1,
};

/// Maps a column in a YAML line that was rewritten for the parser to the column in the user's original text.
/// Later columns on the same line are shifted by the same amount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct YamlColumnShift {
    /// One-based line number.
    pub line: usize,
    /// Column in the rewritten line.
    pub rewritten: usize,
    /// The corresponding column in the original line.
    pub original: usize,
}

/// A byte offset with its one-based line and column.
#[derive(Debug, Clone, Copy)]
pub struct TextPosition {
    offset: usize,
    line: usize,
    column: usize,
}

const TEXT_START: TextPosition = TextPosition {
    offset: 0,
    line: 1,
    column: 1,
};
const CHECKPOINT_INTERVAL_CHARS: usize = 32;

/// The text of one configuration source, which is a file or the value of an environment variable.
#[derive(Debug, Clone)]
pub struct ConfigSourceText {
    /// The name shown in error messages.
    pub name: String,
    /// The directory that includes are relative to. `None` forbids includes.
    pub base: Option<PathBuf>,
    /// The user's original text, with line endings normalized to `\n`.
    pub text: String,
    /// Corrections that map columns in the text rewritten for the YAML parser to columns in the original
    /// text, sorted by line and column.
    pub shifts: Vec<YamlColumnShift>,
    /// An index that is built on first use. Without it, locating every key of a file would take quadratic time.
    pub checkpoints: OnceLock<Vec<TextPosition>>,
}

impl ConfigSourceText {
    /// Returns the line with the one-based `number`, without its newline.
    pub fn line(&self, number: usize) -> Option<&str> {
        self.text.split('\n').nth(number.checked_sub(1)?)
    }

    /// Converts a column in the text that was rewritten for the YAML parser to the column in the user's
    /// original text.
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
        let is_before = |position: &TextPosition| (position.line, position.column) < (line, column);
        let is_line_end = |position: &TextPosition| {
            position.line == line && self.text.as_bytes().get(position.offset) == Some(&b'\n')
        };
        self.positions_near(is_before)
            .find(|position| !is_before(position) || is_line_end(position))
            .filter(|position| position.line == line)
            .map_or(self.text.len(), |position| position.offset)
    }

    /// Converts a byte offset in `text` to a one-based line and column.
    pub fn line_column(&self, offset: usize) -> (usize, usize) {
        let is_reached = |position: &TextPosition| position.offset <= offset;
        let position = self
            .positions_near(is_reached)
            .take_while(is_reached)
            .last()
            .unwrap_or(TEXT_START);
        (position.line, position.column)
    }

    /// Returns the positions from the last checkpoint that `is_before` accepts.
    fn positions_near(
        &self,
        is_before: impl Fn(&TextPosition) -> bool,
    ) -> impl Iterator<Item = TextPosition> + '_ {
        let checkpoints = self.checkpoints.get_or_init(|| {
            self.positions_from(TEXT_START)
                .step_by(CHECKPOINT_INTERVAL_CHARS)
                .collect()
        });
        let index = checkpoints.partition_point(is_before).saturating_sub(1);
        self.positions_from(checkpoints.get(index).copied().unwrap_or(TEXT_START))
    }

    /// Returns `start` and the position after each following character.
    fn positions_from(&self, start: TextPosition) -> impl Iterator<Item = TextPosition> + '_ {
        let mut characters = self.text.get(start.offset..).unwrap_or_default().chars();
        std::iter::successors(Some(start), move |previous| {
            let character = characters.next()?;
            let is_newline = character == '\n';
            Some(TextPosition {
                offset: previous.offset + character.len_utf8(),
                line: previous.line + usize::from(is_newline),
                column: if is_newline { 1 } else { previous.column + 1 },
            })
        })
    }
}

/// The source texts of a configuration file and its includes.
///
/// The `quire` YAML parser is given each text's index in this list in place of a file name, so that real file
/// names may contain any character.
#[derive(Debug, Clone, Default)]
pub struct ConfigSourceMap {
    list: Vec<ConfigSourceText>,
}

impl ConfigSourceMap {
    /// Adds `source` and returns its index.
    pub fn add(&mut self, source: ConfigSourceText) -> usize {
        self.list.push(source);
        self.list.len() - 1
    }

    /// Returns the start of the line `FILE:LINE` of a file in another format. Its text is not available for excerpts.
    pub fn add_location(&mut self, location: &str) -> ConfigSourceLocation {
        let (name, line) = location.rsplit_once(':').unwrap_or((location, ""));
        let known = self.list.iter().position(|source| source.name == name);
        let source = known.unwrap_or_else(|| {
            self.add(ConfigSourceText {
                name: name.into(),
                base: None,
                text: String::new(),
                shifts: Vec::new(),
                checkpoints: OnceLock::new(),
            })
        });
        ConfigSourceLocation {
            source,
            line: line.parse().unwrap_or(1),
            column: 1,
        }
    }

    /// Returns the source text at `index`.
    pub fn get(&self, index: usize) -> Option<&ConfigSourceText> {
        self.list.get(index)
    }

    /// Returns the stand-in file name that identifies the source text at `index` to the `quire` YAML parser.
    pub fn parser_file_name(index: usize) -> Rc<String> {
        Rc::new(index.to_string())
    }

    /// Converts a position reported by the `quire` YAML parser to a location in the user's original text.
    pub fn location(&self, pos: &quire::Pos) -> ConfigSourceLocation {
        let source = pos.filename.parse().unwrap_or(0);
        self.location_at(source, pos.line, pos.line_offset)
    }

    /// Converts a line and column in the text that was rewritten for the YAML parser to a location in the
    /// user's original text.
    pub fn location_at(&self, source: usize, line: usize, column: usize) -> ConfigSourceLocation {
        let column = self
            .get(source)
            .map_or(column, |s| s.original_column(line, column));
        ConfigSourceLocation { source, line, column }
    }

    /// Advances `location` past whitespace and comments. This is needed because the `quire` YAML parser
    /// reports the position of a list or mapping as the whitespace before it.
    pub fn skip_whitespace(&self, location: ConfigSourceLocation) -> ConfigSourceLocation {
        let Some(source) = self.get(location.source) else {
            return location;
        };
        let start = source.offset(location.line, location.column);
        let rest = source.text.get(start..).unwrap_or("");
        let blank = blank_length(rest);
        if blank == 0 || blank == rest.len() {
            return location;
        }
        let (line, column) = source.line_column(start + blank);
        ConfigSourceLocation {
            line,
            column,
            ..location
        }
    }

    /// Returns the location of the start of the line on which a value is missing.
    ///
    /// `reported` is the error location from the `quire` YAML parser. The parser points either at the end of
    /// the incomplete line or at the next token.
    pub fn missing_value_location(&self, reported: ConfigSourceLocation) -> ConfigSourceLocation {
        let Some(source) = self.get(reported.source) else {
            return reported;
        };
        let is_text = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
        let (before, after) = source
            .text
            .split_at(source.offset(reported.line, reported.column));
        let line_continues = after.split('\n').next().is_some_and(is_text);
        let lines = before.split('\n').enumerate();
        match lines.filter(|(_, line)| is_text(line)).last() {
            Some((number, line)) if number + 1 < reported.line || !line_continues => ConfigSourceLocation {
                line: number + 1,
                column: line.chars().take_while(|c| c.is_whitespace()).count() + 1,
                ..reported
            },
            _ => reported,
        }
    }

    /// Returns whether the source text at `location` starts with `text`.
    pub fn has_text_at(&self, text: &str, location: ConfigSourceLocation) -> bool {
        let source = self.get(location.source);
        let line = source.and_then(|source| source.text.split('\n').nth(location.line.checked_sub(1)?));
        let found = line.and_then(|line| line.char_indices().nth(location.column.checked_sub(1)?));
        let rest = found.zip(line).and_then(|((at, _), line)| line.get(at..));
        rest.is_some_and(|rest| rest.starts_with(text))
    }

    /// Finds a non-ASCII space, such as U+00A0 pasted from a web page, that may have caused the syntax error
    /// at `reported`.
    ///
    /// YAML does not treat such a character as whitespace. The search covers the reported line and the
    /// previous non-empty line. On each, it checks the indentation and the characters after `:` and `-`.
    pub fn find_unicode_space(&self, reported: ConfigSourceLocation) -> Option<ConfigSourceLocation> {
        let source = self.get(reported.source)?;
        let is_unicode_space = |c: char| c.is_whitespace() && !c.is_ascii();
        let in_line = |line: &str| {
            let indented = line
                .chars()
                .take_while(|c| c.is_whitespace())
                .position(is_unicode_space);
            let pairs = line.chars().zip(line.chars().skip(1));
            let follows_indicator = |(a, b): (char, char)| matches!(a, ':' | '-') && is_unicode_space(b);
            indented.or_else(|| pairs.clone().position(follows_indicator).map(|at| at + 1))
        };
        let lines: Vec<&str> = source.text.split('\n').take(reported.line).collect();
        let non_empty = lines
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, line)| !line.trim().is_empty());
        let (line, column) = non_empty
            .take(2)
            .find_map(|(n, line)| Some((n + 1, in_line(line)? + 1)))?;
        Some(ConfigSourceLocation {
            line,
            column,
            ..reported
        })
    }

    /// Returns the location of the mapping key `key`, by searching the source text before `value`, the
    /// location of the key's value.
    ///
    /// If the value comes from an alias, an include or a merge, returns `map`, the location of the mapping,
    /// instead.
    pub fn key_location(
        &self,
        key: &str,
        map: ConfigSourceLocation,
        value: ConfigSourceLocation,
    ) -> ConfigSourceLocation {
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
                ConfigSourceLocation {
                    line,
                    column,
                    ..value
                }
            }
            None => map,
        }
    }

    /// Returns the location of the tag of the node at `value`.
    pub fn tag_location(&self, tag: &str, value: ConfigSourceLocation) -> ConfigSourceLocation {
        let Some(source) = self.get(value.source) else {
            return value;
        };
        let start = source.offset(value.line, value.column);
        let rest = source.text.get(start..).unwrap_or("");
        let after = start + blank_length(rest);
        let before = source.text.get(..after).unwrap_or("");
        let tag_text = format!("!{tag}");
        let found = before
            .rfind(&tag_text)
            .filter(|at| strip_properties(before.get(at + tag_text.len()..).unwrap_or("")).is_empty());
        match found.or_else(|| source.text.get(after..)?.starts_with(&tag_text).then_some(after)) {
            Some(at) => {
                let (line, column) = source.line_column(at);
                ConfigSourceLocation {
                    line,
                    column,
                    ..value
                }
            }
            None => value,
        }
    }

    /// Returns a value that displays `location` as `FILE:LINE:COLUMN`.
    pub fn label(&self, location: ConfigSourceLocation) -> impl fmt::Display {
        let name = self.get(location.source).map_or("?", |s| s.name.as_str());
        fmt::from_fn(move |f| write!(f, "{name}:{}:{}", location.line, location.column))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn source(text: &str) -> ConfigSourceText {
        ConfigSourceText {
            name: "x.yaml".into(),
            base: None,
            text: text.into(),
            checkpoints: OnceLock::new(),
            shifts: vec![YamlColumnShift {
                line: 2,
                rewritten: 5,
                original: 9,
            }],
        }
    }

    #[test]
    fn column_shift_applies_only_to_its_line() {
        let mut sources = ConfigSourceMap::default();
        let i = sources.add(source("a\nb\nc"));
        assert_eq!(sources.location_at(i, 2, 4).column, 4);
        assert_eq!(sources.location_at(i, 2, 7).column, 11);
        assert_eq!(sources.location_at(i, 3, 7).column, 7);
    }

    #[test]
    fn finds_non_breaking_space_after_colon_or_in_indentation() {
        let mut sources = ConfigSourceMap::default();
        let i = sources.add(source("a:\n  b:\u{a0}c\n\n  d: e\n\u{a0} f: g\n  h: i\u{a0}j\n"));
        let at = |line| {
            sources.find_unicode_space(ConfigSourceLocation {
                source: i,
                line,
                column: 1,
            })
        };
        let found = |line| at(line).map(|location| (location.line, location.column));
        assert_eq!(
            (found(4), found(2), found(6)),
            (Some((2, 5)), Some((2, 5)), Some((5, 1)))
        );
        assert_eq!(found(1), None);
    }

    #[test]
    fn converts_between_offsets_and_locations() {
        let s = source("aя\nbcd\n");
        assert_eq!(s.offset(2, 2), 5);
        assert_eq!(s.line_column(5), (2, 2));
        assert_eq!(s.offset(9, 9), s.text.len());
        let long = source(&format!("{}\n", "я".repeat(50)).repeat(40));
        for line in 1..=40 {
            for column in 1..=60 {
                let offset = (line - 1) * 101 + (column.min(51) - 1) * 2;
                assert_eq!(long.offset(line, column), offset);
                assert_eq!(long.line_column(offset), (line, column.min(51)));
            }
        }
    }
}
