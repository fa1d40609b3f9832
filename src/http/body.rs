//! Decodes a message body that is delimited by `Content-Length`, by chunked encoding (RFC 9112 §7.1), or by
//! the end of the connection.

use super::headers::Framing;
use super::Refusal;

/// Maximum total size of the chunk extensions and trailers of a body. Their contents are discarded.
const EXTRA: usize = 16 << 10;

/// An incremental decoder that collects an HTTP message body.
#[derive(Debug)]
pub(super) struct Body {
    place: Place,
    bytes: Vec<u8>,
    limit: usize,
    extra: usize,
}

/// The input that the body decoder expects next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// The given number of remaining bytes of a body with a `Content-Length`.
    Plain(u64),
    /// Body bytes until the connection is closed.
    Open,
    /// The hexadecimal chunk size. Holds the value and the number of digits read so far.
    Size(u64, u8),
    /// Whitespace between the chunk size and a `;`.
    Blank(u64),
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
    Line,
    /// The rest of a trailer line.
    Trailer,
    /// The `\n` that ends a trailer line (`false`) or the whole body (`true`).
    Newline(bool),
    Done,
}

impl Body {
    /// Creates a decoder for a body of at most `limit` bytes. A larger declared length is rejected with
    /// status 413 before any memory is allocated.
    pub fn new(framing: Framing, limit: usize) -> Result<Body, Refusal> {
        let place = match framing {
            Framing::Length(0) => Place::Done,
            Framing::Length(length) if length > limit as u64 => return Err(too_long()),
            Framing::Length(length) => Place::Plain(length),
            Framing::Chunked => Place::Size(0, 0),
            Framing::Unsaid => Place::Open,
        };
        Ok(Body {
            place,
            bytes: Vec::new(),
            limit,
            extra: EXTRA,
        })
    }

    /// Returns whether the whole body has been received.
    pub fn is_complete(&self) -> bool {
        self.place == Place::Done
    }

    /// Returns whether the body is complete if the peer closes the connection at this point.
    pub fn ends_here(&self) -> bool {
        matches!(self.place, Place::Done | Place::Open)
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Decodes the part of `input` that belongs to the body and returns the number of bytes consumed.
    ///
    /// Fails with status 413 if the body exceeds the limit, and with status 400 if the chunked encoding is
    /// malformed.
    pub fn take(&mut self, input: &[u8]) -> Result<usize, Refusal> {
        let mut rest = input;
        while let (Some((&byte, after)), false) = (rest.split_first(), self.is_complete()) {
            rest = match self.place {
                Place::Plain(left) => self.copy(rest, left, Place::Plain, Place::Done)?,
                Place::Chunk(left) => self.copy(rest, left, Place::Chunk, Place::ChunkEnd)?,
                Place::Open => self.copy(rest, u64::MAX, |_| Place::Open, Place::Open)?,
                place => {
                    self.place = self.step(place, byte)?;
                    after
                }
            };
        }
        Ok(input.len() - rest.len())
    }

    /// Appends up to `remaining` bytes of `input` to the body and returns the unused input.
    fn copy<'a>(
        &mut self,
        input: &'a [u8],
        left: u64,
        more: fn(u64) -> Place,
        then: Place,
    ) -> Result<&'a [u8], Refusal> {
        let count = usize::try_from(left).map_or(input.len(), |left| left.min(input.len()));
        let (ours, rest) = input.split_at(count);
        if self.bytes.len() + ours.len() > self.limit {
            return Err(too_long());
        }
        self.bytes.extend_from_slice(ours);
        let left = left - ours.len() as u64;
        self.place = if left == 0 { then } else { more(left) };
        Ok(rest)
    }

    /// Processes one byte of chunk framing and returns the next state.
    fn step(&mut self, place: Place, byte: u8) -> Result<Place, Refusal> {
        Ok(match (place, byte) {
            (Place::Size(size, digits @ 0..=14), b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F') => {
                let digit = (byte as char).to_digit(16).unwrap_or_default();
                Place::Size(size << 4 | u64::from(digit), digits + 1)
            }
            (Place::Size(size, 1..), b'\r') | (Place::Extension(size), b'\r') => Place::SizeEnd(size),
            (Place::Size(size, 1..) | Place::Blank(size), b';') => Place::Extension(size),
            (Place::Size(size, 1..) | Place::Blank(size), b' ' | b'\t') => {
                self.extra = self.extra.checked_sub(1).ok_or_else(too_long)?;
                Place::Blank(size)
            }
            (Place::SizeEnd(0), b'\n') => Place::Line,
            (Place::SizeEnd(size), b'\n') if size > (self.limit - self.bytes.len()) as u64 => {
                return Err(too_long())
            }
            (Place::SizeEnd(size), b'\n') => Place::Chunk(size),
            (Place::ChunkEnd, b'\r') => Place::ChunkNewline,
            (Place::ChunkNewline, b'\n') => Place::Size(0, 0),
            (Place::Line, b'\r') => Place::Newline(true),
            (Place::Newline(true), b'\n') => Place::Done,
            (Place::Newline(false), b'\n') => Place::Line,
            (Place::Trailer, b'\r') => Place::Newline(false),
            (Place::Extension(_) | Place::Line | Place::Trailer, b'\t' | b' '..=b'~' | 0x80..) => {
                self.extra = self.extra.checked_sub(1).ok_or_else(too_long)?;
                match place {
                    Place::Extension(size) => Place::Extension(size),
                    _ => Place::Trailer,
                }
            }
            _ => {
                return Err(Refusal(
                    400,
                    "the request body has a malformed chunk; check the chunked encoding of the client, or \
                 send Content-Length instead",
                ))
            }
        })
    }
}

fn too_long() -> Refusal {
    Refusal(413, "the body is too large")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Decodes `text` in pieces of `piece` bytes. Returns the body and the number of unused bytes.
    fn read(framing: Framing, text: &[u8], piece: usize) -> Result<(Vec<u8>, usize), u16> {
        let mut body = Body::new(framing, 100).map_err(|r| r.0)?;
        let mut used = 0;
        for piece in text.chunks(piece) {
            used += body.take(piece).map_err(|r| r.0)?;
        }
        assert!(body.ends_here(), "{:?}", body.place);
        Ok((body.into_bytes(), text.len() - used))
    }

    #[test]
    fn bodies_end_where_they_should() {
        for piece in 1..20 {
            let read = |framing, text: &str| read(framing, text.as_bytes(), piece);
            assert_eq!(read(Framing::Length(3), "abcGET"), Ok((b"abc".to_vec(), 3)));
            assert_eq!(read(Framing::Length(0), "GET"), Ok((vec![], 3)));
            assert_eq!(read(Framing::Unsaid, "abc"), Ok((b"abc".to_vec(), 0)));
            let chunks = "3;a=\"b\"\r\nabc\r\n00A \t; c\r\n0123456789\r\n0\r\nX: y\r\nZ:\r\n\r\nGET";
            assert_eq!(read(Framing::Chunked, chunks), Ok((b"abc0123456789".to_vec(), 3)));
        }
    }

    #[test]
    fn what_is_no_chunk_is_refused() {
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
            assert_eq!(read(Framing::Chunked, text.as_bytes(), 1), Err(400), "{text:?}");
        }
    }

    #[test]
    fn limits_hold_before_anything_is_kept() {
        assert_eq!(read(Framing::Length(101), b"", 1), Err(413));
        assert_eq!(read(Framing::Unsaid, &[0; 101], 50), Err(413));
        assert_eq!(read(Framing::Chunked, b"65\r\n", 9), Err(413));
        assert_eq!(read(Framing::Chunked, b"fffffffffffffff\r\n", 9), Err(413));
        let endless = format!("1;{}", "x".repeat(EXTRA + 1));
        assert_eq!(read(Framing::Chunked, endless.as_bytes(), 99), Err(413));
    }

    proptest! {
        #[test]
        fn chunks_of_any_size_give_the_body_back(
            parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..9), 0..9), piece in 1..99usize,
        ) {
            let mut text = Vec::new();
            for part in &parts {
                text.extend(format!("{:x}\r\n", part.len()).bytes());
                text.extend(part);
                text.extend(b"\r\n");
            }
            text.extend(b"0\r\n\r\n");
            prop_assert_eq!(read(Framing::Chunked, &text, piece), Ok((parts.concat(), 0)));
        }
    }
}
