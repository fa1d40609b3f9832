//! Scans YAML scalars, and decodes the scalars that the `quire` parser would parse incorrectly.

use super::{
    UNQUOTED_TAB_MESSAGE, YamlScanResult, YamlScanner, error_at, is_flow_indicator, tokenizer_error,
};
use crate::config::guard::block;
use crate::config::guard::cursor::YamlScanPosition;
use crate::config::guard::placeholders::YamlPlaceholderValue;
use crate::config::guard::precheck_error;
use crate::config::guard::quoted;
use crate::config::guard::rewrite::YamlTextEdit;
use crate::config::guard::token::YamlTokenKind;
use crate::config::problem::ConfigErrorStage;

/// Returns whether a multi-line scalar contains tabs. Such a scalar needs special handling, because the
/// `quire` parser does not strip tabs when it folds lines.
fn has_folded_tabs(inner: &str) -> bool {
    inner.contains('\n') && inner.contains('\t')
}

impl<'a> YamlScanner<'a> {
    /// Records an edit that replaces the text from `start` to the current position with the decoded `value`.
    fn replace(&mut self, start: YamlScanPosition, value: String) {
        let (end, value) = (self.reader.position, YamlPlaceholderValue::Quoted(value));
        self.edits.push(YamlTextEdit::Scalar { start, end, value });
    }

    /// Scans a plain (unquoted) scalar that the `quire` parser would parse incorrectly, and records an edit
    /// that replaces the scalar before parsing.
    pub(super) fn replace_plain(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        let end = self.plain_end()?;
        let value = quoted::plain(self.reader.text.get(start.offset..end.offset).unwrap_or(""));
        let value = YamlPlaceholderValue::Plain(value);
        self.edits.push(YamlTextEdit::Scalar { start, end, value });
        self.push_until(YamlTokenKind::Scalar, start, end)
    }

    /// Scans a token that starts with a dot on an unindented line. `...` ends the document.
    ///
    /// Any other token that starts with a dot is a plain scalar. The `quire` parser consumes the two
    /// characters after the dot without checking them. If either character could end the scalar, the scalar
    /// must be replaced before parsing.
    pub(super) fn dot(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        let rest = self.reader.rest();
        if rest.starts_with("...") && (rest.len() == 3 || super::is_blank(rest.chars().nth(3))) {
            for _ in 0..3 {
                self.reader.bump();
            }
            return self.push(YamlTokenKind::Other, start);
        }
        let mut following = rest.chars().skip(1);
        let mut harmless = || following.next().is_some_and(|c| !super::may_end_plain_scalar(c));
        let is_safe = harmless() && harmless();
        self.reader.bump();
        if !is_safe {
            return self.replace_plain(start);
        }
        self.reader.bump();
        self.reader.bump();
        self.plain(start)
    }

    pub(super) fn plain(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        let end = self.plain_end()?;
        self.push_until(YamlTokenKind::Scalar, start, end)
    }

    /// Advances past a plain scalar and the whitespace after it. Returns the position where the scalar itself
    /// ends.
    fn plain_end(&mut self) -> YamlScanResult<YamlScanPosition> {
        let min_indent =
            self.indent_levels.last().copied().unwrap_or(0) + usize::from(!self.at_document_start);
        let in_flow = !self.open_brackets.is_empty();
        loop {
            self.reader.skip_plain(if in_flow { b":[]{}," } else { b":" });
            let Some(c) = self.reader.peek() else { break };
            let here = self.reader.position;
            match c {
                c if in_flow && is_flow_indicator(c) => return Ok(here),
                ':' => match self.reader.peek_second() {
                    None | Some(' ' | '\t' | '\n') => return Ok(here),
                    Some(next) if in_flow && is_flow_indicator(next) => return Ok(here),
                    _ => {}
                },
                ' ' | '\n' => {
                    self.reader.skip_blanks();
                    if self.reader.position.line != here.line && self.reader.position.indent < min_indent {
                        return Ok(here);
                    }
                    match self.reader.peek() {
                        Some(c) if in_flow && is_flow_indicator(c) => return Ok(here),
                        Some('\t') => {
                            return Err(tokenizer_error(self.reader.position, UNQUOTED_TAB_MESSAGE));
                        }
                        Some('#') => return Ok(here),
                        Some('.') if self.at_document_end() => return Ok(here),
                        _ => {}
                    }
                }
                '\t' => return Err(tokenizer_error(here, UNQUOTED_TAB_MESSAGE)),
                _ => {}
            }
            self.reader.bump();
        }
        Ok(self.reader.position)
    }

    fn at_document_end(&self) -> bool {
        let rest = self.reader.rest();
        rest == "..." || rest.starts_with("... ") || rest.starts_with("...\n")
    }

    pub(super) fn double_quoted(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        self.reader.bump();
        let mut numeric = false;
        let mut last_escape = None;
        loop {
            self.reader.skip_plain(b"\"\\");
            match self.reader.bump() {
                None => {
                    return Err(tokenizer_error(
                        start,
                        "unclosed double-quoted string; add the closing quote",
                    ));
                }
                Some('"') => break,
                Some('\\') => {
                    numeric |= matches!(self.reader.peek(), Some('x' | 'u' | 'U'));
                    self.reader.bump();
                    last_escape = Some(self.reader.position.offset);
                }
                Some(_) => {}
            }
        }
        let inner = self.inner(start);
        // If a string ends with an escaped backslash, the `quire` parser mistakes the closing quote for an
        // escaped quote.
        let ends_with_backslash =
            inner.ends_with('\\') && last_escape == Some(self.reader.position.offset - 1);
        if numeric || ends_with_backslash || has_folded_tabs(inner) {
            let value =
                quoted::double(inner).map_err(|text| error_at(ConfigErrorStage::Parse, start, text))?;
            self.replace(start, value);
        }
        self.push(YamlTokenKind::Scalar, start)?;
        if self.reader.peek() == Some(':') {
            let colon = self.reader.position;
            self.reader.bump();
            return if self.open_brackets.is_empty() {
                self.block_colon(colon)
            } else {
                self.push(YamlTokenKind::Colon, colon)
            };
        }
        Ok(())
    }

    pub(super) fn single_quoted(&mut self, start: YamlScanPosition) -> YamlScanResult<()> {
        self.reader.bump();
        let mut doubled = false;
        loop {
            self.reader.skip_plain(b"'");
            match self.reader.bump() {
                None => {
                    return Err(tokenizer_error(
                        start,
                        "unclosed single-quoted string; add the closing quote",
                    ));
                }
                Some('\'') if self.reader.peek() == Some('\'') => {
                    doubled = true;
                    self.reader.bump();
                }
                Some('\'') => break,
                Some(_) => {}
            }
        }
        let inner = self.inner(start);
        if doubled || has_folded_tabs(inner) {
            let value = quoted::single(inner);
            self.replace(start, value);
        }
        self.push(YamlTokenKind::Scalar, start)
    }

    /// Returns the text between the quotes of the scalar that extends from `start` to the current position.
    fn inner(&self, start: YamlScanPosition) -> &'a str {
        let end = self.reader.position.offset.saturating_sub(1);
        self.reader.text.get(start.offset + 1..end).unwrap_or("")
    }

    pub(super) fn block(&mut self, start: YamlScanPosition, folded: bool) -> YamlScanResult<()> {
        if !self.open_brackets.is_empty() {
            return Err(error_at(
                ConfigErrorStage::Parse,
                start,
                "multi-line strings (`|` and `>`) are not allowed inside brackets; put the value in quotes",
            ));
        }
        self.reader.bump();
        let rest = self.reader.rest();
        let (first, body) = rest.split_once('\n').unwrap_or((rest, ""));
        let Some(header) = block::header(first) else {
            let text = "invalid block scalar header; expected `|` or `>`, optionally followed by `-`, `+` or an \
                 indentation digit";
            return Err(error_at(ConfigErrorStage::Parse, start, text));
        };
        let scalar = block::body(body, header, self.parent).map_err(|line| {
            let line = start.line + 1 + line;
            precheck_error(
                ConfigErrorStage::Parse,
                line,
                1,
                "this line is indented less than the multi-line string (`|` or `>`) above it; align it \
                 with that string",
            )
        })?;
        let value = scalar.value(folded, header.chomp);
        let end = self.reader.position.offset + (first.len() + 1).min(rest.len()) + scalar.length;
        // If the input ends in spaces without a newline, the `quire` parser counts one extra line in the
        // block scalar. Reproduce this quirk, because vagga identifies already built containers by a hash of
        // their configuration.
        let ends_in_spaces =
            scalar.next_indent.is_none() && scalar.lines.last().is_some_and(|line| line.ends_with(' '));
        let min_indent = self.indent_levels.last().copied().unwrap_or(0) + usize::from(!start.line_start);
        let leave_to_quire = ends_in_spaces
            && !folded
            && header.bare
            && scalar.indent >= min_indent.max(1)
            && scalar.leading_blank_lines_are_empty();
        while self.reader.position.offset < end {
            self.reader.skip_line();
        }
        if !leave_to_quire {
            self.replace(start, value);
        }
        self.push(YamlTokenKind::Scalar, start)
    }
}
