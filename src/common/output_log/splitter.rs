//! Splits an output stream into lines. Overlong lines are split into parts, which bounds memory use for any output.

#[derive(Debug, Default)]
pub struct LineSplitter {
    pending: Vec<u8>,
}

impl LineSplitter {
    /// Buffers `bytes`, and passes each completed line to `emit`, without its newline. A line that exceeds `max_bytes` is
    /// split between characters. The second argument of `emit` is `true` if the line continues in the next call.
    pub fn push(&mut self, bytes: &[u8], max_bytes: usize, mut emit: impl FnMut(&[u8], bool)) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let mut text = piece.strip_suffix(b"\n").unwrap_or(piece);
            while self.pending.len() + text.len() > max_bytes {
                let (head, tail) = text.split_at(max_bytes - self.pending.len());
                self.pending.extend_from_slice(head);
                let end = max_bytes - incomplete_character_len(&self.pending);
                emit(&self.pending[..end], true);
                self.pending.drain(..end);
                text = tail;
            }
            self.pending.extend_from_slice(text);
            if piece.ends_with(b"\n") {
                emit(&self.pending, false);
                self.pending.clear();
            }
        }
    }

    /// Returns the last line if the output did not end with a newline.
    pub fn finish(&mut self) -> Option<Vec<u8>> {
        Some(std::mem::take(&mut self.pending)).filter(|line| !line.is_empty())
    }
}

/// Returns the length of the incomplete UTF-8 character at the end of `bytes`, or 0 if there is none.
fn incomplete_character_len(bytes: &[u8]) -> usize {
    let is_incomplete = |len: &usize| {
        let tail = &bytes[bytes.len().saturating_sub(*len)..];
        std::str::from_utf8(tail).is_err_and(|e| e.valid_up_to() == 0 && e.error_len().is_none())
    };
    (1..=3).find(is_incomplete).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_overlong_lines_between_characters() {
        for (padding, chunk_size) in (0..4).flat_map(|padding| [(padding, 1), (padding, 50)]) {
            let text = "x".repeat(padding) + &"\u{1f600}".repeat(40) + "\n\nend";
            let mut splitter = LineSplitter::default();
            let mut joined = String::new();
            for chunk in text.as_bytes().chunks(chunk_size) {
                splitter.push(chunk, 64, |line, is_partial| {
                    assert!(line.len() <= 64);
                    joined += std::str::from_utf8(line).unwrap();
                    joined += if is_partial { "" } else { "\n" };
                });
            }
            assert_eq!(
                joined + std::str::from_utf8(&splitter.finish().unwrap()).unwrap(),
                text
            );
            assert_eq!(splitter.finish(), None);
        }
    }
}
