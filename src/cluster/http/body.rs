//! Decodes a message body that is delimited by `Content-Length`, by chunked encoding (RFC 9112 §7.1), or by
//! the end of the connection.

use super::HttpRejection;
use super::headers::HttpBodyFraming;

/// Maximum total size of the chunk extensions and trailers of a body. Their contents are discarded.
const MAX_CHUNK_METADATA_BYTES: usize = 16 << 10;

/// An incremental decoder that collects an HTTP message body.
#[derive(Debug)]
pub(super) struct HttpBodyDecoder {
    state: HttpBodyDecodePhase,
    bytes: Vec<u8>,
    limit: usize,
    metadata_budget: usize,
}

/// The input that the body decoder expects next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HttpBodyDecodePhase {
    /// The given number of remaining bytes of a body with a `Content-Length`.
    FixedLength(u64),
    /// Body bytes until the connection is closed.
    UntilClose,
    /// The hexadecimal chunk size. Holds the value and the number of digits read so far.
    Size(u64, u8),
    /// Whitespace between the chunk size and a `;`.
    Whitespace(u64),
    /// A chunk extension, from the `;` to the end of the line.
    Extension(u64),
    /// The `\n` that ends the chunk size line.
    SizeEnd(u64),
    /// The given number of remaining bytes of chunk data.
    Chunk(u64),
    /// The `\r` after the chunk data.
    ChunkEnd,
    /// The `\n` after the chunk data.
    ChunkNewline,
    /// The first byte of a line after the last chunk.
    TrailerStart,
    /// The rest of a trailer line.
    Trailer,
    /// The `\n` that ends a line after the last chunk. The flag is `false` for a trailer line, and `true` for
    /// the empty line that ends the whole body.
    Newline(bool),
    Done,
}

impl HttpBodyDecoder {
    /// Creates a decoder for a body of at most `limit` bytes. A larger declared length is rejected with
    /// status 413 before any memory is allocated.
    pub fn new(framing: HttpBodyFraming, limit: usize) -> Result<HttpBodyDecoder, HttpRejection> {
        let state = match framing {
            HttpBodyFraming::Length(0) => HttpBodyDecodePhase::Done,
            HttpBodyFraming::Length(length) if length > limit as u64 => return Err(body_too_large()),
            HttpBodyFraming::Length(length) => HttpBodyDecodePhase::FixedLength(length),
            HttpBodyFraming::Chunked => HttpBodyDecodePhase::Size(0, 0),
            HttpBodyFraming::Unspecified => HttpBodyDecodePhase::UntilClose,
        };
        Ok(HttpBodyDecoder {
            state,
            bytes: Vec::new(),
            limit,
            metadata_budget: MAX_CHUNK_METADATA_BYTES,
        })
    }

    /// Returns whether the whole body has been received.
    pub fn is_complete(&self) -> bool {
        self.state == HttpBodyDecodePhase::Done
    }

    /// Returns whether the body is complete if the peer closes the connection at this point.
    pub fn is_complete_at_eof(&self) -> bool {
        matches!(
            self.state,
            HttpBodyDecodePhase::Done | HttpBodyDecodePhase::UntilClose
        )
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Decodes the part of `input` that belongs to the body and returns the number of bytes consumed.
    ///
    /// Fails with status 413 if the body exceeds the limit, and with status 400 if the chunked encoding is
    /// malformed.
    pub fn decode(&mut self, input: &[u8]) -> Result<usize, HttpRejection> {
        let mut rest = input;
        while let (Some((&byte, after)), false) = (rest.split_first(), self.is_complete()) {
            rest = match self.state {
                HttpBodyDecodePhase::FixedLength(remaining) => self.copy(
                    rest,
                    remaining,
                    HttpBodyDecodePhase::FixedLength,
                    HttpBodyDecodePhase::Done,
                )?,
                HttpBodyDecodePhase::Chunk(remaining) => self.copy(
                    rest,
                    remaining,
                    HttpBodyDecodePhase::Chunk,
                    HttpBodyDecodePhase::ChunkEnd,
                )?,
                HttpBodyDecodePhase::UntilClose => self.copy(
                    rest,
                    u64::MAX,
                    |_| HttpBodyDecodePhase::UntilClose,
                    HttpBodyDecodePhase::UntilClose,
                )?,
                state => {
                    self.state = self.step(state, byte)?;
                    after
                }
            };
        }
        Ok(input.len() - rest.len())
    }

    /// Appends up to `remaining` bytes of `input` to the body and returns the rest of `input`.
    fn copy<'a>(
        &mut self,
        input: &'a [u8],
        remaining: u64,
        partial_state: fn(u64) -> HttpBodyDecodePhase,
        next_state: HttpBodyDecodePhase,
    ) -> Result<&'a [u8], HttpRejection> {
        let count = usize::try_from(remaining).map_or(input.len(), |remaining| remaining.min(input.len()));
        let (data, rest) = input.split_at(count);
        if self.bytes.len() + data.len() > self.limit {
            return Err(body_too_large());
        }
        self.bytes.extend_from_slice(data);
        let remaining = remaining - data.len() as u64;
        self.state = if remaining == 0 {
            next_state
        } else {
            partial_state(remaining)
        };
        Ok(rest)
    }

    /// Processes one byte of chunk framing and returns the next state.
    fn step(&mut self, state: HttpBodyDecodePhase, byte: u8) -> Result<HttpBodyDecodePhase, HttpRejection> {
        Ok(match (state, byte) {
            (HttpBodyDecodePhase::Size(size, digits @ 0..=14), b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F') => {
                let digit = (byte as char).to_digit(16).unwrap_or_default();
                HttpBodyDecodePhase::Size(size << 4 | u64::from(digit), digits + 1)
            }
            (HttpBodyDecodePhase::Size(size, 1..), b'\r') | (HttpBodyDecodePhase::Extension(size), b'\r') => {
                HttpBodyDecodePhase::SizeEnd(size)
            }
            (HttpBodyDecodePhase::Size(size, 1..) | HttpBodyDecodePhase::Whitespace(size), b';') => {
                HttpBodyDecodePhase::Extension(size)
            }
            (HttpBodyDecodePhase::Size(size, 1..) | HttpBodyDecodePhase::Whitespace(size), b' ' | b'\t') => {
                self.metadata_budget = self.metadata_budget.checked_sub(1).ok_or_else(body_too_large)?;
                HttpBodyDecodePhase::Whitespace(size)
            }
            (HttpBodyDecodePhase::SizeEnd(0), b'\n') => HttpBodyDecodePhase::TrailerStart,
            (HttpBodyDecodePhase::SizeEnd(size), b'\n') if size > (self.limit - self.bytes.len()) as u64 => {
                return Err(body_too_large());
            }
            (HttpBodyDecodePhase::SizeEnd(size), b'\n') => HttpBodyDecodePhase::Chunk(size),
            (HttpBodyDecodePhase::ChunkEnd, b'\r') => HttpBodyDecodePhase::ChunkNewline,
            (HttpBodyDecodePhase::ChunkNewline, b'\n') => HttpBodyDecodePhase::Size(0, 0),
            (HttpBodyDecodePhase::TrailerStart, b'\r') => HttpBodyDecodePhase::Newline(true),
            (HttpBodyDecodePhase::Newline(true), b'\n') => HttpBodyDecodePhase::Done,
            (HttpBodyDecodePhase::Newline(false), b'\n') => HttpBodyDecodePhase::TrailerStart,
            (HttpBodyDecodePhase::Trailer, b'\r') => HttpBodyDecodePhase::Newline(false),
            (
                HttpBodyDecodePhase::Extension(_)
                | HttpBodyDecodePhase::TrailerStart
                | HttpBodyDecodePhase::Trailer,
                b'\t' | b' '..=b'~' | 0x80..,
            ) => {
                self.metadata_budget = self.metadata_budget.checked_sub(1).ok_or_else(body_too_large)?;
                match state {
                    HttpBodyDecodePhase::Extension(size) => HttpBodyDecodePhase::Extension(size),
                    _ => HttpBodyDecodePhase::Trailer,
                }
            }
            _ => {
                return Err(HttpRejection(
                    400,
                    "the request body has a malformed chunk; check the chunked encoding of the client, or \
                 send Content-Length instead",
                ));
            }
        })
    }
}

fn body_too_large() -> HttpRejection {
    HttpRejection(413, "the body is too large")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Decodes `text` in pieces of `piece` bytes. Returns the body and the number of unused bytes.
    fn read(framing: HttpBodyFraming, text: &[u8], piece: usize) -> Result<(Vec<u8>, usize), u16> {
        let mut body = HttpBodyDecoder::new(framing, 100).map_err(|r| r.0)?;
        let mut used = 0;
        for piece in text.chunks(piece) {
            used += body.decode(piece).map_err(|r| r.0)?;
        }
        assert!(body.is_complete_at_eof(), "{:?}", body.state);
        Ok((body.into_bytes(), text.len() - used))
    }

    #[test]
    fn finds_end_of_body_for_each_framing() {
        for piece in 1..20 {
            let read = |framing, text: &str| read(framing, text.as_bytes(), piece);
            assert_eq!(
                read(HttpBodyFraming::Length(3), "abcGET"),
                Ok((b"abc".to_vec(), 3))
            );
            assert_eq!(read(HttpBodyFraming::Length(0), "GET"), Ok((vec![], 3)));
            assert_eq!(
                read(HttpBodyFraming::Unspecified, "abc"),
                Ok((b"abc".to_vec(), 0))
            );
            let chunks = "3;a=\"b\"\r\nabc\r\n00A \t; c\r\n0123456789\r\n0\r\nX: y\r\nZ:\r\n\r\nGET";
            assert_eq!(
                read(HttpBodyFraming::Chunked, chunks),
                Ok((b"abc0123456789".to_vec(), 3))
            );
        }
    }

    #[test]
    fn rejects_malformed_chunks() {
        for text in [
            "\r\n",
            "g\r\n",
            "+3\r\nabc\r\n",
            " 3\r\nabc\r\n",
            "3 \r\nabc\r\n",
            "3 3;\r\nabc\r\n",
            "0x3\r\nabc\r\n",
            "3\nabc\r\n",
            "3\r\nabcd\r\n",
            "3\r\nabc\n0\r\n\r\n",
            "3;\n\r\nabc\r\n",
            "0000000000000003\r\nabc\r\n",
            "0\r\n\n",
            "0\r\nX: y\n\r\n",
        ] {
            assert_eq!(
                read(HttpBodyFraming::Chunked, text.as_bytes(), 1),
                Err(400),
                "{text:?}"
            );
        }
    }

    #[test]
    fn rejects_oversized_body_before_buffering() {
        assert_eq!(read(HttpBodyFraming::Length(101), b"", 1), Err(413));
        assert_eq!(read(HttpBodyFraming::Unspecified, &[0; 101], 50), Err(413));
        assert_eq!(read(HttpBodyFraming::Chunked, b"65\r\n", 9), Err(413));
        assert_eq!(
            read(HttpBodyFraming::Chunked, b"fffffffffffffff\r\n", 9),
            Err(413)
        );
        let endless = format!("1;{}", "x".repeat(MAX_CHUNK_METADATA_BYTES + 1));
        assert_eq!(read(HttpBodyFraming::Chunked, endless.as_bytes(), 99), Err(413));
    }

    proptest! {
        #[test]
        fn decodes_chunks_of_any_size(
            parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..9), 0..9), piece in 1..99usize,
        ) {
            let mut text = Vec::new();
            for part in &parts {
                text.extend(format!("{:x}\r\n", part.len()).bytes());
                text.extend(part);
                text.extend(b"\r\n");
            }
            text.extend(b"0\r\n\r\n");
            prop_assert_eq!(read(HttpBodyFraming::Chunked, &text, piece), Ok((parts.concat(), 0)));
        }
    }
}
