//! A buffer for received bytes that have not been parsed yet.

/// A byte queue that is appended to at the back and consumed from the front, without moving the remaining
/// bytes on every read.
#[derive(Debug, Default)]
pub(super) struct Input {
    bytes: Vec<u8>,
    used: usize,
}

impl Input {
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.used);
        self.used = 0;
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the bytes that have not been consumed yet.
    pub fn rest(&self) -> &[u8] {
        self.bytes.get(self.used..).unwrap_or_default()
    }

    /// Consumes `count` bytes. An empty buffer frees its memory, because most connections are idle.
    pub fn take(&mut self, count: usize) {
        self.used += count;
        if self.used >= self.bytes.len() {
            *self = Input::default();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.rest().is_empty()
    }

    /// Skips the blank lines that may precede a request (RFC 9112 §2.2). Returns whether there were any.
    pub fn skip_blank_lines(&mut self) -> bool {
        let blank = self.rest().chunks(2).take_while(|pair| pair == b"\r\n").count();
        self.take(2 * blank);
        blank > 0
    }
}
