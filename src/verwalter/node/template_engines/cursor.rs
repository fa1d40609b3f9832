//! A cursor for scanning the source of a template in Trimmer, one of verwalter's template languages.

/// An error in a Trimmer template, with its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrimmerTemplateError {
    /// The byte offset of the error in the template source.
    pub offset: usize,
    /// A one-line description of the error.
    pub message: String,
}

/// Returns an `Err` with `message` at the byte `offset`.
pub fn error_at<T>(offset: usize, message: impl Into<String>) -> Result<T, TrimmerTemplateError> {
    Err(TrimmerTemplateError {
        offset,
        message: message.into(),
    })
}

/// A scanning position in the source of a Trimmer template.
#[derive(Debug, Clone)]
pub struct TemplateCursor<'a> {
    text: &'a str,
    /// The byte offset of the next character. It is always on a character boundary.
    pub offset: usize,
    /// True if newlines count as whitespace, which is the case inside `{{ }}` and inside brackets.
    pub spans_lines: bool,
}

impl<'a> TemplateCursor<'a> {
    /// Creates a cursor at the start of `text`.
    pub fn new(text: &'a str) -> TemplateCursor<'a> {
        TemplateCursor {
            text,
            offset: 0,
            spans_lines: false,
        }
    }

    /// Returns the remaining input.
    pub fn rest(&self) -> &'a str {
        self.text.get(self.offset..).unwrap_or_default()
    }

    /// Returns true if the cursor is at the end of the input.
    pub fn is_at_end(&self) -> bool {
        self.rest().is_empty()
    }

    /// Advances the cursor by `bytes` bytes.
    pub fn skip(&mut self, bytes: usize) {
        self.offset += bytes;
    }

    /// Consumes `expected` and returns true if the remaining input starts with it.
    pub fn consume(&mut self, expected: &str) -> bool {
        let is_next = self.rest().starts_with(expected);
        if is_next {
            self.skip(expected.len());
        }
        is_next
    }

    /// Skips whitespace. Newlines are skipped only if `spans_lines` is set.
    pub fn skip_whitespace(&mut self) {
        let spans_lines = self.spans_lines;
        let rest = self.rest();
        let after = rest.trim_start_matches(|c: char| c.is_whitespace() && (spans_lines || c != '\n'));
        self.skip(rest.len() - after.len());
    }

    /// Returns the identifier at the cursor without consuming it. An identifier consists of letters, digits
    /// and underscores, and does not start with a digit.
    pub fn peek_word(&self) -> Option<&'a str> {
        let rest = self.rest();
        let end = rest.find(|c: char| !is_word_char(c)).unwrap_or(rest.len());
        let word = rest.get(..end)?;
        let is_word = word.starts_with(|c: char| !c.is_ascii_digit());
        (is_word && !word.is_empty()).then_some(word)
    }

    /// Skips whitespace, then consumes `expected` if it follows as a whole word.
    pub fn consume_word(&mut self, expected: &str) -> bool {
        self.skip_whitespace();
        self.peek_word() == Some(expected) && self.consume(expected)
    }

    /// Skips whitespace, then consumes the punctuation `expected` if it follows.
    pub fn consume_symbol(&mut self, expected: &str) -> bool {
        self.skip_whitespace();
        self.consume(expected)
    }

    /// Describes the next token for use in an error message.
    pub fn describe_next(&self) -> String {
        match (self.peek_word(), self.rest().chars().next()) {
            (Some(word), _) => format!("{word:?}"),
            (None, None) => "the end of the template".into(),
            (None, Some('\n')) => "the end of the line".into(),
            (None, Some(c)) => format!("{:?}", c.to_string()),
        }
    }
}

/// Returns true if `c` can be part of an identifier.
pub fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}
