//! Produces the text that is passed to the `quire` YAML parser: the original YAML, with replacements for the
//! scalars that the parser does not support.

use super::cursor::YamlScanPosition;
use super::placeholders::{YamlPlaceholderTable, YamlPlaceholderValue};
use super::token::YamlToken;
use crate::config::source::YamlColumnShift;

/// A change to apply to YAML text before the `quire` parser reads it.
#[derive(Debug)]
pub enum YamlTextEdit {
    /// Replaces a scalar with its already decoded value.
    Scalar {
        /// Position of the scalar's first character.
        start: YamlScanPosition,
        /// Position just after the scalar's last character.
        end: YamlScanPosition,
        /// The decoded value.
        value: YamlPlaceholderValue,
    },
    /// Inserts a placeholder for a null value after the token, where the YAML parser would reject an omitted
    /// value.
    Null(YamlToken),
}

/// Applies `edits` to the YAML `text`. Returns the rewritten text, and the corrections that map its columns
/// back to the original. If an edit inserts a placeholder, its real value is stored in `scalars`.
pub fn rewrite(
    text: &str,
    edits: Vec<YamlTextEdit>,
    scalars: &mut YamlPlaceholderTable,
) -> (String, Vec<YamlColumnShift>) {
    let mut out = YamlRewriter {
        text,
        copied: 0,
        result: String::with_capacity(text.len() + text.len() / 16),
        column: 0,
        shifts: Vec::new(),
        scalars,
    };
    for edit in edits {
        match edit {
            YamlTextEdit::Scalar { start, end, value } => out.replace(start, end, value),
            YamlTextEdit::Null(token) => out.insert_null(token),
        }
    }
    out.copy(text.len());
    (out.result, out.shifts)
}

/// Builds the rewritten YAML text that is passed to the `quire` parser.
struct YamlRewriter<'a, 's> {
    text: &'a str,
    /// Byte offset up to which the original text has been consumed.
    copied: usize,
    /// The rewritten text so far.
    result: String,
    /// Zero-based column at the end of `result`.
    column: usize,
    /// Corrections that map columns of `result` to the original text.
    shifts: Vec<YamlColumnShift>,
    scalars: &'s mut YamlPlaceholderTable,
}

impl YamlRewriter<'_, '_> {
    fn append(&mut self, piece: &str) {
        match piece.rsplit_once('\n') {
            Some((_, last)) => self.column = last.chars().count(),
            None => self.column += piece.chars().count(),
        }
        self.result.push_str(piece);
    }

    /// Copies the original text up to `offset` into the result.
    fn copy(&mut self, offset: usize) {
        let piece = self.text.get(self.copied..offset).unwrap_or("");
        self.append(piece);
        self.copied = self.copied.max(offset);
    }

    /// Replaces the scalar between `start` and `end` with `value`, preserving line numbers.
    fn replace(&mut self, start: YamlScanPosition, end: YamlScanPosition, value: YamlPlaceholderValue) {
        self.copy(start.offset);
        let scalar = self.scalars.write(value);
        self.append(&scalar);
        if end.line > start.line {
            let lines = "\n".repeat(end.line - start.line);
            self.append(&lines);
            let indent = " ".repeat(end.column);
            self.append(&indent);
        }
        self.copied = end.offset;
        self.shift(end.line, end.column);
    }

    /// Inserts a null placeholder after `token`.
    fn insert_null(&mut self, token: YamlToken) {
        self.copy(token.end);
        let null = self.scalars.write(YamlPlaceholderValue::Null);
        self.append(" ");
        self.append(&null);
        let name = self.text.get(token.start..token.end).unwrap_or("");
        self.shift(token.line, token.column + name.chars().count());
    }

    fn shift(&mut self, line: usize, column: usize) {
        if self.column != column {
            self.shifts.push(YamlColumnShift {
                line,
                rewritten: self.column + 1,
                original: column + 1,
            });
        }
    }
}
