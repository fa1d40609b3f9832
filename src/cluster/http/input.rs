//! A buffer for received bytes that have not been parsed yet.

/// A byte queue that is appended to at the back and consumed from the front, without moving the remaining
/// bytes on every read.
#[derive(Debug, Default)]
pub(super) struct HttpInputBuffer {
    bytes: Vec<u8>,
    consumed: usize,
}

impl HttpInputBuffer {
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.consumed);
        self.consumed = 0;
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the bytes that have not been consumed yet.
    pub fn remaining(&self) -> &[u8] {
        self.bytes.get(self.consumed..).unwrap_or_default()
    }

    /// Consumes `count` bytes. If the buffer becomes empty, its memory is freed, because most connections are
    /// idle most of the time and need no buffer.
    pub fn consume(&mut self, count: usize) {
        self.consumed += count;
        if self.consumed >= self.bytes.len() {
            *self = HttpInputBuffer::default();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.remaining().is_empty()
    }

    /// Skips the blank lines that may precede a request (RFC 9112 §2.2). Returns whether there were any.
    pub fn skip_blank_lines(&mut self) -> bool {
        let blank = self
            .remaining()
            .chunks(2)
            .take_while(|pair| pair == b"\r\n")
            .count();
        self.consume(2 * blank);
        blank > 0
    }
}
