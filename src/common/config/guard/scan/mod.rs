//! A YAML scanner that runs before the parser of the `quire` crate and mirrors its tokenizer. The scanner
//! rejects input that would crash quire, and records edits for syntax that quire does not support.
//!
//! The token rules, including their quirks, are those of `tokenizer.rs` in quire 0.4, because both scanners
//! must see the same brackets and indentation levels. Where this scanner accepts more than quire, the text is
//! rewritten into a form that quire supports.

mod scalar;

use super::YamlPrecheckError;
use super::cursor::{YamlCharReader, YamlScanPosition};
use super::precheck_error;
use super::rewrite::YamlTextEdit;
use super::token::{YamlToken, YamlTokenKind};
use crate::config::problem::ConfigErrorStage;

/// The tokens of a YAML text, and the edits that the text needs before the `quire` parser can read it.
#[derive(Debug, Default)]
pub struct YamlTokensAndEdits {
    pub tokens: Vec<YamlToken>,
    /// The edits to apply to the text before the YAML parser reads it, in source order.
    pub edits: Vec<YamlTextEdit>,
}

/// An opening `[` or `{` that has not been closed yet.
#[derive(Debug, Clone, Copy)]
struct OpenFlowBracket {
    character: char,
    position: YamlScanPosition,
}

/// A tokenizer that checks YAML text before it is passed to the `quire` parser.
struct YamlScanner<'a> {
    reader: YamlCharReader<'a>,
    indent_levels: Vec<usize>,
    open_brackets: Vec<OpenFlowBracket>,
    /// Whether only comments and the document start marker have been seen so far.
    at_document_start: bool,
    /// Column of the key or dash that the next value belongs to.
    parent: Option<usize>,
    tokens: Vec<YamlToken>,
    edits: Vec<YamlTextEdit>,
}

type YamlScanResult<T> = Result<T, YamlPrecheckError>;

/// Tokenizes `text`, which must not contain carriage returns or unprintable characters. Stops at the first
/// error.
pub fn scan(text: &str) -> YamlScanResult<YamlTokensAndEdits> {
    let mut scanner = YamlScanner::new(text);
    while let Some(c) = scanner.reader.peek() {
        scanner.token_at(c)?;
    }
    if let Some(bracket) = scanner.open_brackets.last() {
        let text = format!("unclosed {:?}: the closing bracket is missing", bracket.character);
        return Err(error_at(ConfigErrorStage::Parse, bracket.position, text));
    }
    Ok(YamlTokensAndEdits {
        tokens: scanner.tokens,
        edits: scanner.edits,
    })
}

fn error_at(stage: ConfigErrorStage, cursor: YamlScanPosition, text: impl Into<String>) -> YamlPrecheckError {
    precheck_error(stage, cursor.line, cursor.column + 1, text)
}

/// Creates a tokenizer error at `cursor`.
fn tokenizer_error(cursor: YamlScanPosition, text: &str) -> YamlPrecheckError {
    error_at(ConfigErrorStage::Tokenizer, cursor, text)
}

fn is_blank(c: Option<char>) -> bool {
    matches!(c, Some(' ' | '\t' | '\n'))
}

fn is_flow_indicator(c: char) -> bool {
    matches!(c, '[' | ']' | '{' | '}' | ',')
}

/// Returns whether `c` can end a plain scalar.
fn may_end_plain_scalar(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n' | ':' | '#') || is_flow_indicator(c)
}

fn is_tag_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-%#;/?:@&=+$_.~*'()".contains(c)
}

/// Error message for a tab character outside a quoted string.
pub const UNQUOTED_TAB_MESSAGE: &str = "tab characters are allowed only in quoted strings; use spaces";

impl<'a> YamlScanner<'a> {
    fn new(text: &'a str) -> YamlScanner<'a> {
        YamlScanner {
            reader: YamlCharReader::new(text),
            indent_levels: vec![0],
            open_brackets: Vec::new(),
            at_document_start: true,
            parent: None,
            tokens: Vec::with_capacity(text.len() / 8),
            edits: Vec::new(),
        }
    }

    /// Records a token that ends at the current position, and opens or closes indentation levels as needed.
    fn push(&mut self, kind: YamlTokenKind, start: YamlScanPosition) -> YamlScanResult<()> {
        if self.open_brackets.is_empty() {
            self.at_document_start = false;
            let current = self.indent_levels.last().copied().unwrap_or(0);
            if start.indent > current {
                self.indent_levels.push(start.indent);
            }
            while self
                .indent_levels
                .last()
                .is_some_and(|level| *level > start.indent)
            {
                self.indent_levels.pop();
            }
            if self.indent_levels.last() != Some(&start.indent) {
                return Err(tokenizer_error(
                    start,
                    "the indentation does not match any outer level; align this line with the other keys or \
                     items of its block",
                ));
            }
        }
        self.record_token(kind, start);
        Ok(())
    }

    /// Records a token without changing the indentation levels, as needed for comments and document start
    /// markers.
    fn record_token(&mut self, kind: YamlTokenKind, start: YamlScanPosition) {
        self.tokens.push(YamlToken {
            kind,
            start: start.offset,
            end: self.reader.position.offset,
            line: start.line,
            column: start.column,
            level: self.indent_levels.len(),
            flow_depth: self.open_brackets.len(),
        });
    }

    fn token_at(&mut self, c: char) -> YamlScanResult<()> {
        let start = self.reader.position;
        match c {
            ' ' | '\n' => {
                self.reader.skip_blanks();
                Ok(())
            }
            '-' => self.dash(start),
            '?' => self.question_mark(start),
            ':' => self.colon(start),
            '.' if start.indent == 0 => self.dot(start),
            '%' if start.column != 0 => Err(tokenizer_error(
                start,
                "`%` starts a YAML directive, which must be at the start of a line; put the value in quotes",
            )),
            '%' => {
                self.reader.skip_line();
                self.push(YamlTokenKind::Other, start)
            }
            '#' => {
                self.reader.skip_line();
                self.record_token(YamlTokenKind::Comment, start);
                Ok(())
            }
            '@' | '`' => Err(tokenizer_error(
                start,
                "a value that starts with '@' or '`' must be in quotes",
            )),
            '\t' => Err(tokenizer_error(start, UNQUOTED_TAB_MESSAGE)),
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
                self.reader.bump();
                self.plain(start)
            }
        }
    }

    fn dash(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        self.reader.bump();
        if self.reader.peek().is_none() || is_blank(self.reader.peek()) {
            self.push(YamlTokenKind::Dash, start)?;
            self.parent = Some(start.column);
            self.reader.bump();
            if self.reader.position.line == start.line {
                self.reader.position.indent = self.reader.position.column;
            }
            return Ok(());
        }
        // Three dashes start a document. Fewer begin a plain scalar, as in `[a, -]` or `[sh, --]`.
        if self.skip_dashes() == 2 {
            self.record_token(YamlTokenKind::Other, start);
            return Ok(());
        }
        // The `quire` parser would consume the next character without checking whether it ends the scalar, so
        // replace the scalar before parsing.
        if self.reader.peek().is_some_and(may_end_plain_scalar) {
            return self.replace_plain(start);
        }
        self.plain(start)
    }

    /// Consumes up to two dashes and returns their number.
    fn skip_dashes(&mut self) -> usize {
        let mut count = 0;
        while count < 2 && self.reader.peek() == Some('-') {
            self.reader.bump();
            count += 1;
        }
        count
    }

    fn question_mark(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        self.reader.bump();
        match self.reader.bump() {
            Some(' ' | '\t' | '\n') | None => self.push(YamlTokenKind::Other, start),
            Some(_) => self.plain(start),
        }
    }

    fn colon(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        self.reader.bump();
        let next = self.reader.peek();
        if !self.open_brackets.is_empty() {
            if is_blank(next) || next.is_some_and(is_flow_indicator) {
                return self.push(YamlTokenKind::Colon, start);
            }
            return Err(tokenizer_error(
                start,
                "add a space after the colon, or put the value in quotes",
            ));
        }
        if next.is_some() && !is_blank(next) {
            self.reader.bump();
            return self.plain(start);
        }
        self.block_colon(start)?;
        self.reader.bump();
        Ok(())
    }

    /// Records a colon that follows a key outside brackets.
    fn block_colon(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        self.push(YamlTokenKind::Colon, start)?;
        self.parent = self.indent_levels.last().copied();
        Ok(())
    }

    /// Records a token that ends at `end` rather than at the current position. Use this when the reader has
    /// already skipped the whitespace after the token.
    fn push_until(
        &mut self,
        kind: YamlTokenKind,
        start: YamlScanPosition,
        end: YamlScanPosition,
    ) -> YamlScanResult<()> {
        self.push(kind, start)?;
        if let Some(token) = self.tokens.last_mut() {
            token.end = end.offset;
        }
        Ok(())
    }

    /// Scans a YAML tag. A tag ends at whitespace. Inside `[…]` or `{…}`, a tag also ends at a comma or
    /// bracket, although the `quire` parser does not implement that rule.
    fn tag(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        self.reader.bump();
        while let Some(c) = self.reader.peek() {
            if is_blank(Some(c)) || (is_flow_indicator(c) && !self.open_brackets.is_empty()) {
                break;
            }
            if !is_tag_char(c) {
                return Err(tokenizer_error(
                    self.reader.position,
                    "invalid character in tag name; a YAML tag such as `!Sh` ends at a space, so \
                     add one after it, or quote a value that starts with `!`",
                ));
            }
            self.reader.bump();
        }
        if self.reader.peek().is_some_and(|c| matches!(c, '[' | '{')) {
            return Err(tokenizer_error(
                self.reader.position,
                "invalid character in tag name; add a space after the tag",
            ));
        }
        self.push(YamlTokenKind::Tag, start)
    }

    fn skip_anchor_name(&mut self) {
        self.reader.bump();
        while self
            .reader
            .peek()
            .is_some_and(|c| !is_blank(Some(c)) && !is_flow_indicator(c))
        {
            self.reader.bump();
        }
    }

    fn anchor(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        self.skip_anchor_name();
        if self.reader.peek().is_some_and(is_flow_indicator) {
            return Err(tokenizer_error(
                self.reader.position,
                "invalid character in anchor name; a YAML `&anchor` must be followed by a space, \
                 not by a bracket or a comma",
            ));
        }
        if self.reader.position.offset - start.offset < 2 {
            return Err(tokenizer_error(start, "expected an anchor name after `&`"));
        }
        self.push(YamlTokenKind::Anchor, start)
    }

    fn alias(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        self.skip_anchor_name();
        if self.reader.position.offset - start.offset < 2 {
            return Err(tokenizer_error(
                start,
                "expected an alias name after `*`; put a value that starts with `*` in quotes",
            ));
        }
        self.push(YamlTokenKind::Alias, start)
    }

    fn open(&mut self, start: YamlScanPosition, character: char) -> YamlScanResult<()> {
        self.reader.bump();
        self.push(YamlTokenKind::Open, start)?;
        self.open_brackets.push(OpenFlowBracket {
            character,
            position: start,
        });
        Ok(())
    }

    fn close(&mut self, start: YamlScanPosition, character: char) -> YamlScanResult<()> {
        let expected = match self.open_brackets.last().map(|bracket| bracket.character) {
            Some('[') => ']',
            Some(_) => '}',
            None => {
                return Err(error_at(
                    ConfigErrorStage::Parse,
                    start,
                    format!("unexpected {character:?} without an opening bracket"),
                ));
            }
        };
        if character != expected {
            let text = format!("expected {expected:?} before {character:?}");
            return Err(error_at(ConfigErrorStage::Parse, start, text));
        }
        self.fill_null();
        self.reader.bump();
        self.push(YamlTokenKind::Close, start)?;
        self.open_brackets.pop();
        Ok(())
    }

    fn comma(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        self.fill_null();
        self.reader.bump();
        self.push(YamlTokenKind::Other, start)
    }

    /// Inserts an explicit null after a tag or colon that has no value inside `[…]` or `{…}`. YAML allows
    /// omitting the value there, but the `quire` parser does not.
    fn fill_null(&mut self) {
        let last = self
            .tokens
            .iter()
            .rev()
            .find(|t| t.kind != YamlTokenKind::Comment)
            .copied();
        let lacks_value = |t: &YamlToken| {
            matches!(t.kind, YamlTokenKind::Tag | YamlTokenKind::Colon)
                && t.flow_depth == self.open_brackets.len()
        };
        if let Some(last) = last.filter(lacks_value) {
            self.edits.push(YamlTextEdit::Null(last));
        }
    }
}
