//! Scans YAML scalars, and decodes the ones that quire would parse incorrectly.

use super::{at, bad, is_flow, Scan, Scanner, UNQUOTED_TAB};
use crate::config::guard::block;
use crate::config::guard::cursor::Cursor;
use crate::config::guard::quoted;
use crate::config::guard::refusal;
use crate::config::guard::rewrite::Edit;
use crate::config::guard::scalars::Scalar;
use crate::config::guard::token::Sign;
use crate::config::problem::Stage;

/// Returns whether a multi-line scalar contains tabs. quire does not strip tabs when it folds lines.
fn has_folded_tabs(inner: &str) -> bool {
    inner.contains('\n') && inner.contains('\t')
}

impl<'a> Scanner<'a> {
    /// Records an edit that replaces the text from `start` to the current position with the decoded `value`.
    fn replace(&mut self, start: Cursor, value: String) {
        let (end, value) = (self.walk.at, Scalar::Quoted(value));
        self.edits.push(Edit::Scalar { start, end, value });
    }

    /// Scans a plain scalar that quire would parse incorrectly, and records an edit to replace it.
    pub(super) fn replace_plain(&mut self, start: Cursor) -> Scan<()> {
        let end = self.plain_end()?;
        let value = quoted::plain(self.walk.text.get(start.offset..end.offset).unwrap_or(""));
        let value = Scalar::Plain(value);
        self.edits.push(Edit::Scalar { start, end, value });
        self.push_until(Sign::Scalar, start, end)
    }

    /// Scans a token that starts with a dot on an unindented line. `...` ends the document.
    ///
    /// Otherwise, quire consumes the next two characters without checking them, so the scalar must be
    /// replaced if either of them could end it.
    pub(super) fn dot(&mut self, start: Cursor) -> Scan<()> {
        let rest = self.walk.rest();
        if rest.starts_with("...") && (rest.len() == 3 || super::is_blank(rest.chars().nth(3))) {
            for _ in 0..3 {
                self.walk.bump();
            }
            return self.push(Sign::Other, start);
        }
        let mut unseen = rest.chars().skip(1);
        let mut harmless = || unseen.next().is_some_and(|c| !super::means_something(c));
        let fine = harmless() && harmless();
        self.walk.bump();
        if !fine {
            return self.replace_plain(start);
        }
        self.walk.bump();
        self.walk.bump();
        self.plain(start)
    }

    pub(super) fn plain(&mut self, start: Cursor) -> Scan<()> {
        let end = self.plain_end()?;
        self.push_until(Sign::Scalar, start, end)
    }

    /// Advances past a plain scalar and the whitespace after it. Returns the position where the scalar itself
    /// ends.
    fn plain_end(&mut self) -> Scan<Cursor> {
        let least = self.levels.last().copied().unwrap_or(0) + usize::from(!self.fresh);
        let in_flow = !self.flow.is_empty();
        loop {
            self.walk.skip_plain(if in_flow { b":[]{}," } else { b":" });
            let Some(c) = self.walk.peek() else { break };
            let here = self.walk.at;
            match c {
                c if in_flow && is_flow(c) => return Ok(here),
                ':' => match self.walk.peek_second() {
                    None | Some(' ' | '\t' | '\n') => return Ok(here),
                    Some(next) if in_flow && is_flow(next) => return Ok(here),
                    _ => {}
                },
                ' ' | '\n' => {
                    self.walk.skip_blanks();
                    if self.walk.at.line != here.line && self.walk.at.indent < least {
                        return Ok(here);
                    }
                    match self.walk.peek() {
                        Some(c) if in_flow && is_flow(c) => return Ok(here),
                        Some('\t') => return Err(bad(self.walk.at, UNQUOTED_TAB)),
                        Some('#') => return Ok(here),
                        Some('.') if self.at_document_end() => return Ok(here),
                        _ => {}
                    }
                }
                '\t' => return Err(bad(here, UNQUOTED_TAB)),
                _ => {}
            }
            self.walk.bump();
        }
        Ok(self.walk.at)
    }

    fn at_document_end(&self) -> bool {
        let rest = self.walk.rest();
        rest == "..." || rest.starts_with("... ") || rest.starts_with("...\n")
    }

    pub(super) fn double_quoted(&mut self, start: Cursor) -> Scan<()> {
        self.walk.bump();
        let mut numeric = false;
        let mut last_escape = None;
        loop {
            self.walk.skip_plain(b"\"\\");
            match self.walk.bump() {
                None => return Err(bad(start, "unclosed double-quoted string")),
                Some('"') => break,
                Some('\\') => {
                    numeric |= matches!(self.walk.peek(), Some('x' | 'u' | 'U'));
                    self.walk.bump();
                    last_escape = Some(self.walk.at.offset);
                }
                Some(_) => {}
            }
        }
        let inner = self.inner(start);
        // quire mistakes a closing quote after an escaped backslash for an escaped quote.
        let swallowed = inner.ends_with('\\') && last_escape == Some(self.walk.at.offset - 1);
        if numeric || swallowed || has_folded_tabs(inner) {
            let value = quoted::double(inner).map_err(|text| at(Stage::Parse, start, text))?;
            self.replace(start, value);
        }
        self.push(Sign::Scalar, start)?;
        if self.walk.peek() == Some(':') {
            let colon = self.walk.at;
            self.walk.bump();
            return match self.flow.is_empty() {
                true => self.block_colon(colon),
                false => self.push(Sign::Colon, colon),
            };
        }
        Ok(())
    }

    pub(super) fn single_quoted(&mut self, start: Cursor) -> Scan<()> {
        self.walk.bump();
        let mut doubled = false;
        loop {
            self.walk.skip_plain(b"'");
            match self.walk.bump() {
                None => return Err(bad(start, "unclosed single-quoted string")),
                Some('\'') if self.walk.peek() == Some('\'') => {
                    doubled = true;
                    self.walk.bump();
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
        self.push(Sign::Scalar, start)
    }

    /// Returns the text between the quotes of the scalar that extends from `start` to the current position.
    fn inner(&self, start: Cursor) -> &'a str {
        let end = self.walk.at.offset.saturating_sub(1);
        self.walk.text.get(start.offset + 1..end).unwrap_or("")
    }

    pub(super) fn block(&mut self, start: Cursor, folded: bool) -> Scan<()> {
        if !self.flow.is_empty() {
            return Err(at(
                Stage::Parse,
                start,
                "block scalars (`|` and `>`) are not allowed inside brackets",
            ));
        }
        self.walk.bump();
        let rest = self.walk.rest();
        let (first, body) = rest.split_once('\n').unwrap_or((rest, ""));
        let Some(header) = block::header(first) else {
            let text =
                "invalid block scalar header; expected `|` or `>`, optionally followed by `-`, `+` or an \
                 indentation digit";
            return Err(at(Stage::Parse, start, text));
        };
        let found = block::body(body, header, self.parent).map_err(|line| {
            let line = start.line + 1 + line;
            refusal(
                Stage::Parse,
                line,
                1,
                "this line is indented less than the block scalar above it",
            )
        })?;
        let value = found.value(folded, header.chomp);
        let end = self.walk.at.offset + (first.len() + 1).min(rest.len()) + found.length;
        // If the input ends in spaces without a newline, quire counts one extra line. Keep this quirk,
        // because existing version hashes depend on it.
        let odd = found.next_indent.is_none() && found.lines.last().is_some_and(|line| line.ends_with(' '));
        let least = self.levels.last().copied().unwrap_or(0) + usize::from(!start.line_start);
        let leave = odd && !folded && header.bare && found.indent >= least.max(1) && found.starts_clean();
        while self.walk.at.offset < end {
            self.walk.skip_line();
        }
        if !leave {
            self.replace(start, value);
        }
        self.push(Sign::Scalar, start)
    }
}
