//! A character reader for YAML text. It tracks the line, column and indentation in the same way as the
//! tokenizer of the `quire` YAML parser.

/// A position in YAML text, with the indentation state of its line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct YamlScanPosition {
    /// Byte offset from the start of the text.
    pub offset: usize,
    /// One-based line number.
    pub line: usize,
    /// Zero-based column, in characters.
    pub column: usize,
    /// Number of leading spaces on the line. After the `-` of a sequence item, the column at which the item's
    /// content starts.
    pub indent: usize,
    /// Whether the line has contained only spaces so far.
    pub line_start: bool,
}

/// Reads YAML text character by character and tracks the position.
pub struct YamlCharReader<'a> {
    pub text: &'a str,
    /// Position of the next character.
    pub position: YamlScanPosition,
}

impl<'a> YamlCharReader<'a> {
    /// Creates a reader at the start of `text`.
    pub fn new(text: &'a str) -> YamlCharReader<'a> {
        YamlCharReader {
            text,
            position: YamlScanPosition {
                offset: 0,
                line: 1,
                column: 0,
                indent: 0,
                line_start: true,
            },
        }
    }

    /// Returns the unread part of the text.
    pub fn rest(&self) -> &'a str {
        self.text.get(self.position.offset..).unwrap_or("")
    }

    /// Returns the next character without consuming it.
    pub fn peek(&self) -> Option<char> {
        match self.text.as_bytes().get(self.position.offset) {
            Some(byte) if byte.is_ascii() => Some(char::from(*byte)),
            _ => self.rest().chars().next(),
        }
    }

    /// Skips printable ASCII characters up to the next whitespace or byte in `stops`.
    pub fn skip_plain(&mut self, stops: &[u8]) {
        let bytes = self.text.as_bytes().get(self.position.offset..).unwrap_or(&[]);
        let plain = |b: &u8| matches!(b, b'!'..=b'~') && !stops.contains(b);
        let count = bytes.iter().take_while(|b| plain(b)).count();
        self.position.offset += count;
        self.position.column += count;
        self.position.line_start &= count == 0;
    }

    /// Returns the character after the next one without consuming anything.
    pub fn peek_second(&self) -> Option<char> {
        self.rest().chars().nth(1)
    }

    /// Consumes and returns the next character.
    pub fn bump(&mut self) -> Option<char> {
        let c = self.peek()?;
        let at = &mut self.position;
        at.offset += c.len_utf8();
        at.column += 1;
        match c {
            '\n' => {
                at.line += 1;
                at.column = 0;
                at.indent = 0;
                at.line_start = true;
            }
            ' ' if at.line_start => at.indent += 1,
            _ => at.line_start = false,
        }
        Some(c)
    }

    /// Skips spaces and newlines.
    pub fn skip_blanks(&mut self) {
        let bytes = self.text.as_bytes().get(self.position.offset..).unwrap_or(&[]);
        let at = &mut self.position;
        for byte in bytes {
            match byte {
                b' ' => {
                    at.column += 1;
                    at.indent += usize::from(at.line_start);
                }
                b'\n' => {
                    at.line += 1;
                    at.column = 0;
                    at.indent = 0;
                    at.line_start = true;
                }
                _ => return,
            }
            at.offset += 1;
        }
    }

    /// Advances to the start of the next line, or to the end of the text.
    pub fn skip_line(&mut self) {
        let rest = self.rest();
        let length = rest.find('\n').unwrap_or(rest.len());
        self.position.offset += length;
        self.position.column += rest.get(..length).map_or(0, |line| line.chars().count());
        self.bump();
    }
}
