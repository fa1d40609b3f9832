//! A YAML scanner that mirrors quire's tokenizer, rejects input that would crash quire, and records edits for
//! syntax that quire does not support.
//!
//! The token rules, including their quirks, are those of `tokenizer.rs` in quire 0.4, because both scanners
//! must see the same brackets and indentation levels. Where this scanner accepts more than quire, the text is
//! rewritten into a form that quire supports.

mod scalar;

use super::cursor::{Cursor, Walker};
use super::refusal;
use super::rewrite::Edit;
use super::token::{Sign, Token};
use super::Refusal;
use crate::config::problem::Stage;

/// The tokens of a YAML text and the edits that make it parsable by quire.
#[derive(Debug, Default)]
pub struct Scanned {
    pub tokens: Vec<Token>,
    /// The edits to apply before quire parses the text, in source order.
    pub edits: Vec<Edit>,
}

/// An opening `[` or `{` that has not been closed yet.
#[derive(Debug, Clone, Copy)]
struct Bracket {
    sign: char,
    at: Cursor,
}

/// A tokenizer that checks YAML text before quire parses it.
struct Scanner<'a> {
    walk: Walker<'a>,
    levels: Vec<usize>,
    flow: Vec<Bracket>,
    /// Whether only comments and the document start marker have been seen so far.
    fresh: bool,
    /// Column of the key or dash that the next value belongs to.
    parent: Option<usize>,
    tokens: Vec<Token>,
    edits: Vec<Edit>,
}

type Scan<T> = Result<T, Refusal>;

/// Tokenizes `text`, which must not contain carriage returns or unprintable characters. Stops at the first
/// error.
pub fn scan(text: &str) -> Scan<Scanned> {
    let mut scanner = Scanner::new(text);
    while let Some(c) = scanner.walk.peek() {
        scanner.token_at(c)?;
    }
    if let Some(bracket) = scanner.flow.last() {
        let text = format!("unclosed {:?}: the closing bracket is missing", bracket.sign);
        return Err(at(Stage::Parse, bracket.at, text));
    }
    Ok(Scanned {
        tokens: scanner.tokens,
        edits: scanner.edits,
    })
}

fn at(stage: Stage, cursor: Cursor, text: impl Into<String>) -> Refusal {
    refusal(stage, cursor.line, cursor.column + 1, text)
}

/// Creates a tokenizer error at `cursor`.
fn bad(cursor: Cursor, text: &str) -> Refusal {
    at(Stage::Tokenizer, cursor, text)
}

fn is_blank(c: Option<char>) -> bool {
    matches!(c, Some(' ' | '\t' | '\n'))
}

fn is_flow(c: char) -> bool {
    matches!(c, '[' | ']' | '{' | '}' | ',')
}

/// Returns whether `c` can end a plain scalar.
fn means_something(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n' | ':' | '#') || is_flow(c)
}

fn is_tag_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-%#;/?:@&=+$_.~*'()".contains(c)
}

/// Error message for a tab character outside a quoted string.
pub const UNQUOTED_TAB: &str = "tab characters are allowed only in quoted strings; use spaces";

impl<'a> Scanner<'a> {
    fn new(text: &'a str) -> Scanner<'a> {
        Scanner {
            walk: Walker::new(text),
            levels: vec![0],
            flow: Vec::new(),
            fresh: true,
            parent: None,
            tokens: Vec::with_capacity(text.len() / 8),
            edits: Vec::new(),
        }
    }

    /// Records a token that ends at the current position, and opens or closes indentation levels as needed.
    fn push(&mut self, sign: Sign, start: Cursor) -> Scan<()> {
        if self.flow.is_empty() {
            self.fresh = false;
            let current = self.levels.last().copied().unwrap_or(0);
            if start.indent > current {
                self.levels.push(start.indent);
            }
            while self.levels.last().is_some_and(|level| *level > start.indent) {
                self.levels.pop();
            }
            if self.levels.last() != Some(&start.indent) {
                return Err(bad(start, "the indentation does not match any outer level"));
            }
        }
        self.note(sign, start);
        Ok(())
    }

    /// Records a token without changing the indentation levels, as needed for comments and document start
    /// markers.
    fn note(&mut self, sign: Sign, start: Cursor) {
        self.tokens.push(Token {
            sign,
            start: start.offset,
            end: self.walk.at.offset,
            line: start.line,
            column: start.column,
            level: self.levels.len(),
            flow: self.flow.len(),
        });
    }

    fn token_at(&mut self, c: char) -> Scan<()> {
        let start = self.walk.at;
        match c {
            ' ' | '\n' => {
                self.walk.skip_blanks();
                Ok(())
            }
            '-' => self.dash(start),
            '?' => self.question(start),
            ':' => self.colon(start),
            '.' if start.indent == 0 => self.dot(start),
            '%' if start.column != 0 => Err(bad(
                start,
                "`%` starts a YAML directive, which must be at the start of a line; put the value in quotes",
            )),
            '%' => {
                self.walk.skip_line();
                self.push(Sign::Other, start)
            }
            '#' => {
                self.walk.skip_line();
                self.note(Sign::Comment, start);
                Ok(())
            }
            '@' | '`' => Err(bad(
                start,
                "a value that starts with '@' or '`' must be in quotes",
            )),
            '\t' => Err(bad(start, UNQUOTED_TAB)),
            '"' => self.double_quoted(start),
            '\'' => self.single_quoted(start),
            '!' => self.tag(start),
            '&' => self.anchor(start),
            '*' => self.alias(start),
            '[' | '{' => self.open(start, c),
            ']' | '}' => self.close(start, c),
            ',' => self.comma(start),
            '|' | '>' => self.block(start, c == '>'),
            _ => {
                self.walk.bump();
                self.plain(start)
            }
        }
    }

    fn dash(&mut self, start: Cursor) -> Scan<()> {
        self.walk.bump();
        if self.walk.peek().is_none() || is_blank(self.walk.peek()) {
            self.push(Sign::Dash, start)?;
            self.parent = Some(start.column);
            self.walk.bump();
            if self.walk.at.line == start.line {
                self.walk.at.indent = self.walk.at.column;
            }
            return Ok(());
        }
        // Three dashes start a document. Fewer begin a plain scalar, as in `[a, -]` or `[sh, --]`.
        if self.dashes() == 2 {
            self.note(Sign::Other, start);
            return Ok(());
        }
        // quire would consume the next character without checking whether it ends the scalar.
        if self.walk.peek().is_some_and(means_something) {
            return self.replace_plain(start);
        }
        self.plain(start)
    }

    /// Consumes up to two dashes and returns their number.
    fn dashes(&mut self) -> usize {
        let mut count = 0;
        while count < 2 && self.walk.peek() == Some('-') {
            self.walk.bump();
            count += 1;
        }
        count
    }

    fn question(&mut self, start: Cursor) -> Scan<()> {
        self.walk.bump();
        match self.walk.bump() {
            Some(' ' | '\t' | '\n') | None => self.push(Sign::Other, start),
            Some(_) => self.plain(start),
        }
    }

    fn colon(&mut self, start: Cursor) -> Scan<()> {
        self.walk.bump();
        let next = self.walk.peek();
        if !self.flow.is_empty() {
            if is_blank(next) || next.is_some_and(is_flow) {
                return self.push(Sign::Colon, start);
            }
            return Err(bad(
                start,
                "add a space after the colon, or put the value in quotes",
            ));
        }
        if next.is_some() && !is_blank(next) {
            self.walk.bump();
            return self.plain(start);
        }
        self.block_colon(start)?;
        self.walk.bump();
        Ok(())
    }

    /// Records a colon that follows a key outside brackets.
    fn block_colon(&mut self, start: Cursor) -> Scan<()> {
        self.push(Sign::Colon, start)?;
        self.parent = self.levels.last().copied();
        Ok(())
    }

    /// Records a token that ends at `end`, when the whitespace after it has already been skipped.
    fn push_until(&mut self, sign: Sign, start: Cursor, end: Cursor) -> Scan<()> {
        self.push(sign, start)?;
        if let Some(token) = self.tokens.last_mut() {
            token.end = end.offset;
        }
        Ok(())
    }

    /// Scans a tag. A tag ends at whitespace. Inside brackets it also ends at a comma or bracket, unlike in
    /// quire.
    fn tag(&mut self, start: Cursor) -> Scan<()> {
        self.walk.bump();
        while let Some(c) = self.walk.peek() {
            if is_blank(Some(c)) || (is_flow(c) && !self.flow.is_empty()) {
                break;
            }
            if !is_tag_char(c) {
                return Err(bad(
                    self.walk.at,
                    "invalid character in tag name; a YAML tag such as `!Sh` ends at a space, so \
                     add one after it, or quote a value that starts with `!`",
                ));
            }
            self.walk.bump();
        }
        if self.walk.peek().is_some_and(|c| matches!(c, '[' | '{')) {
            return Err(bad(
                self.walk.at,
                "invalid character in tag name; add a space after the tag",
            ));
        }
        self.push(Sign::Tag, start)
    }

    fn name(&mut self) {
        self.walk.bump();
        while self
            .walk
            .peek()
            .is_some_and(|c| !is_blank(Some(c)) && !is_flow(c))
        {
            self.walk.bump();
        }
    }

    fn anchor(&mut self, start: Cursor) -> Scan<()> {
        self.name();
        if self.walk.peek().is_some_and(is_flow) {
            return Err(bad(
                self.walk.at,
                "invalid character in anchor name; a YAML `&anchor` must be followed by a space, \
                 not by a bracket or a comma",
            ));
        }
        if self.walk.at.offset - start.offset < 2 {
            return Err(bad(start, "expected an anchor name after `&`"));
        }
        self.push(Sign::Anchor, start)
    }

    fn alias(&mut self, start: Cursor) -> Scan<()> {
        self.name();
        if self.walk.at.offset - start.offset < 2 {
            return Err(bad(
                start,
                "expected an alias name after `*`; put a value that starts with `*` in quotes",
            ));
        }
        self.push(Sign::Alias, start)
    }

    fn open(&mut self, start: Cursor, sign: char) -> Scan<()> {
        self.walk.bump();
        self.push(Sign::Open, start)?;
        self.flow.push(Bracket { sign, at: start });
        Ok(())
    }

    fn close(&mut self, start: Cursor, sign: char) -> Scan<()> {
        let wanted = match self.flow.last().map(|bracket| bracket.sign) {
            Some('[') => ']',
            Some(_) => '}',
            None => {
                return Err(at(
                    Stage::Parse,
                    start,
                    format!("unexpected {sign:?} without an opening bracket"),
                ))
            }
        };
        if sign != wanted {
            let text = format!("expected {wanted:?} before {sign:?}");
            return Err(at(Stage::Parse, start, text));
        }
        self.fill_null();
        self.walk.bump();
        self.push(Sign::Close, start)?;
        self.flow.pop();
        Ok(())
    }

    fn comma(&mut self, start: Cursor) -> Scan<()> {
        self.fill_null();
        self.walk.bump();
        self.push(Sign::Other, start)
    }

    /// Inserts a null after a tag or colon that has no value inside brackets. YAML allows the omission, but
    /// quire does not.
    fn fill_null(&mut self) {
        let last = self
            .tokens
            .iter()
            .rev()
            .find(|t| t.sign != Sign::Comment)
            .copied();
        let waits = |t: &Token| matches!(t.sign, Sign::Tag | Sign::Colon) && t.flow == self.flow.len();
        if let Some(last) = last.filter(waits) {
            self.edits.push(Edit::Null(last));
        }
    }
}
