//! Collects the output of a template and applies whitespace control.
//!
//! In `{{- x +}}`, the `-` marker removes the adjacent whitespace, and the `+` marker collapses it to one
//! space. Whitespace from the template is therefore buffered until more output follows. The values of
//! expressions are never modified.

use super::header::TemplateWhitespaceMode;
use super::parser::TemplateWhitespaceMarker;

/// The output buffer of a template that is being rendered.
#[derive(Debug, Default)]
pub struct TemplateOutputBuffer {
    text: String,
    /// Whitespace from the template that follows the output written so far. It is not written yet, because
    /// the next expression may remove it (`{{-`) or collapse it to one space (`{{+`).
    pending_whitespace: String,
    /// The whitespace control marker of the expression that precedes `pending_whitespace`, as in `-}}` or
    /// `+}}`.
    trim: TemplateWhitespaceMarker,
    is_oneline: bool,
}

impl TemplateOutputBuffer {
    /// Creates an empty writer for the given whitespace mode.
    pub fn new(syntax: TemplateWhitespaceMode) -> TemplateOutputBuffer {
        TemplateOutputBuffer {
            is_oneline: syntax == TemplateWhitespaceMode::Oneline,
            ..TemplateOutputBuffer::default()
        }
    }

    /// Returns the size of the output in bytes, including pending whitespace.
    pub fn len(&self) -> usize {
        self.text.len() + self.pending_whitespace.len()
    }

    /// Appends literal text from the template.
    pub fn write_literal(&mut self, text: &str) {
        let content = text.trim();
        if content.is_empty() {
            self.pending_whitespace.push_str(text);
            return;
        }
        let start = text.len() - text.trim_start().len();
        let end = start + content.len();
        self.pending_whitespace
            .push_str(text.get(..start).unwrap_or_default());
        self.flush();
        if self.is_oneline {
            self.text
                .push_str(&content.split_whitespace().collect::<Vec<_>>().join(" "))
        } else {
            self.text.push_str(content)
        }
        self.pending_whitespace
            .push_str(text.get(end..).unwrap_or_default());
    }

    /// Appends the value of a `{{ … }}` expression to the output. `before` and `after` are the expression's
    /// whitespace control markers (`-` or `+`), which are applied to the adjacent whitespace.
    pub fn write_value(
        &mut self,
        before: TemplateWhitespaceMarker,
        write_value: &str,
        after: TemplateWhitespaceMarker,
    ) {
        match self.trim.max(before) {
            TemplateWhitespaceMarker::Keep => {}
            TemplateWhitespaceMarker::SingleSpace => {
                self.pending_whitespace.clear();
                self.pending_whitespace
                    .push_str(if self.text.is_empty() { "" } else { " " });
            }
            TemplateWhitespaceMarker::Strip => self.pending_whitespace.clear(),
        }
        self.trim = TemplateWhitespaceMarker::Keep;
        if !write_value.is_empty() {
            self.flush();
            self.text.push_str(write_value);
        }
        self.trim = after;
    }

    /// Returns the complete output. If the last expression ends with `-}}` or `+}}` and only whitespace
    /// follows it, that whitespace is removed.
    pub fn finish(mut self) -> String {
        if self.trim == TemplateWhitespaceMarker::Keep && !self.is_oneline {
            self.text.push_str(&self.pending_whitespace);
        }
        self.text
    }

    fn flush(&mut self) {
        let is_start = self.text.is_empty();
        match self.trim {
            TemplateWhitespaceMarker::Strip => {}
            TemplateWhitespaceMarker::SingleSpace if is_start => {}
            TemplateWhitespaceMarker::SingleSpace => self.text.push(' '),
            TemplateWhitespaceMarker::Keep if self.is_oneline => {
                let separator = if is_start || self.pending_whitespace.is_empty() {
                    ""
                } else {
                    " "
                };
                self.text.push_str(separator);
            }
            TemplateWhitespaceMarker::Keep => self.text.push_str(&self.pending_whitespace),
        }
        self.pending_whitespace.clear();
        self.trim = TemplateWhitespaceMarker::Keep;
    }
}
