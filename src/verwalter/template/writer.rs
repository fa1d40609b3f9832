//! Collects the output of a template and applies whitespace control.
//!
//! Template whitespace is buffered until more output follows, because a `-` or `+` marker on either side may
//! still change it. The values of expressions are never modified.

use super::header::Syntax;
use super::parser::Trim;

/// The output buffer of a template that is being rendered.
#[derive(Debug, Default)]
pub struct Writer {
    text: String,
    /// Template whitespace that follows `text` and has not been written yet.
    waiting: String,
    /// The whitespace control marker that precedes `pending_whitespace`.
    trim: Trim,
    is_oneline: bool,
}

impl Writer {
    /// Creates an empty writer for the given whitespace mode.
    pub fn new(syntax: Syntax) -> Writer {
        Writer {
            is_oneline: syntax == Syntax::Oneline,
            ..Writer::default()
        }
    }

    /// Returns the size of the output in bytes, including pending whitespace.
    pub fn len(&self) -> usize {
        self.text.len() + self.waiting.len()
    }

    /// Appends literal text from the template.
    pub fn template(&mut self, text: &str) {
        let content = text.trim();
        if content.is_empty() {
            self.waiting.push_str(text);
            return;
        }
        let start = text.len() - text.trim_start().len();
        let end = start + content.len();
        self.waiting.push_str(text.get(..start).unwrap_or_default());
        self.flush();
        match self.is_oneline {
            true => self
                .text
                .push_str(&content.split_whitespace().collect::<Vec<_>>().join(" ")),
            false => self.text.push_str(content),
        }
        self.waiting.push_str(text.get(end..).unwrap_or_default());
    }

    /// Appends the value of an expression and applies the whitespace control markers on both sides.
    pub fn value(&mut self, before: Trim, value: &str, after: Trim) {
        match self.trim.max(before) {
            Trim::Keep => {}
            Trim::One => {
                self.waiting.clear();
                self.waiting.push_str(if self.text.is_empty() { "" } else { " " });
            }
            Trim::All => self.waiting.clear(),
        }
        self.trim = Trim::Keep;
        if !value.is_empty() {
            self.flush();
            self.text.push_str(value);
        }
        self.trim = after;
    }

    /// Returns the complete output. A `-` or `+` marker at the end of the output removes the trailing
    /// whitespace.
    pub fn finish(mut self) -> String {
        if self.trim == Trim::Keep && !self.is_oneline {
            self.text.push_str(&self.waiting);
        }
        self.text
    }

    fn flush(&mut self) {
        let is_start = self.text.is_empty();
        match self.trim {
            Trim::All => {}
            Trim::One if is_start => {}
            Trim::One => self.text.push(' '),
            Trim::Keep if self.is_oneline => {
                let blank = if is_start || self.waiting.is_empty() {
                    ""
                } else {
                    " "
                };
                self.text.push_str(blank);
            }
            Trim::Keep => self.text.push_str(&self.waiting),
        }
        self.waiting.clear();
        self.trim = Trim::Keep;
    }
}
