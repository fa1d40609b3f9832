//! Collects the body of a request. ureq-proto decodes it, but limits no sizes and accepts a bare LF in a trailer.

use ureq_proto::server::state::{RecvBody, RecvRequest};
use ureq_proto::server::{RecvRequestResult, Reply};

use super::HttpRejection;

/// Maximum size of the chunk size line or the trailers after a piece of data. Their contents are discarded.
pub(super) const MAX_CHUNK_METADATA_BYTES: usize = 16 << 10;
const MAX_CHUNK_SIZE_DIGITS: usize = 15;

pub(super) const BODY_TOO_LARGE: HttpRejection = HttpRejection(413, "the body is too large");
const MALFORMED_CHUNK: HttpRejection = HttpRejection(
    400,
    "the request body has a malformed chunk; check the chunked encoding of the client, or send Content-Length instead",
);

/// An incremental decoder for a request body of at most `limit` bytes. A larger body or chunk is rejected with status 413
/// when its size is declared, before any memory is allocated.
#[derive(Debug)]
pub(super) struct HttpBodyDecoder {
    /// `None` if the request has no body.
    reader: Option<Box<Reply<RecvBody>>>,
    bytes: Vec<u8>,
    limit: usize,
    metadata_bytes: usize,
}

impl HttpBodyDecoder {
    pub fn new(reply: Reply<RecvRequest>, limit: usize) -> Result<HttpBodyDecoder, HttpRejection> {
        let reader = match reply.proceed() {
            Some(RecvRequestResult::RecvBody(reader)) => Some(reader),
            // The connection decides whether to send "100 Continue", so this copy is discarded.
            Some(RecvRequestResult::Send100(reply)) => {
                Some(reply.accept(&mut [0; 64]).map_err(|_| MALFORMED_CHUNK)?.1)
            }
            Some(RecvRequestResult::ProvideResponse(_)) | None => None,
        };
        if reader.as_ref().and_then(Reply::remaining) > Some(limit as u64) {
            return Err(BODY_TOO_LARGE);
        }
        Ok(HttpBodyDecoder {
            reader: reader.map(Box::new),
            bytes: Vec::new(),
            limit,
            metadata_bytes: 0,
        })
    }

    /// Returns whether the whole body has been received.
    pub fn is_complete(&self) -> bool {
        self.reader.as_deref().is_none_or(Reply::is_ended)
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Decodes the part of `input` that belongs to the body and returns the number of bytes consumed. An incomplete line
    /// is not consumed, so the next call must pass it again.
    pub fn decode(&mut self, input: &[u8]) -> Result<usize, HttpRejection> {
        let mut rest = input;
        let mut buffer = [0; 16 << 10];
        while let Some(reader) = self.reader.as_mut().filter(|reader| !reader.is_ended()) {
            let starts_chunk = reader.is_on_chunk_boundary();
            // Without room for output, the reader consumes only metadata.
            let (metadata, _) = reader.read(rest, &mut []).map_err(|_| MALFORMED_CHUNK)?;
            if metadata > 0 {
                check_metadata(&rest[..metadata], self.metadata_bytes)?;
                if starts_chunk && chunk_size(rest)? > (self.limit - self.bytes.len()) as u64 {
                    return Err(BODY_TOO_LARGE);
                }
                self.metadata_bytes += metadata;
                rest = &rest[metadata..];
                continue;
            }
            reader.stop_on_chunk_boundary(true);
            let (used, written) = reader.read(rest, &mut buffer).map_err(|_| MALFORMED_CHUNK)?;
            if used == 0 {
                check_metadata(rest, self.metadata_bytes)?;
                break;
            }
            self.bytes.extend_from_slice(&buffer[..written]);
            self.metadata_bytes = used - written;
            rest = &rest[used..];
        }
        Ok(input.len() - rest.len())
    }
}

/// Checks the lines around the data of chunks. The last line may be incomplete. With a bare CR or LF, this server and a
/// proxy could disagree about where the request ends.
fn check_metadata(lines: &[u8], earlier_bytes: usize) -> Result<(), HttpRejection> {
    if earlier_bytes + lines.len() > MAX_CHUNK_METADATA_BYTES {
        return Err(BODY_TOO_LARGE);
    }
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        let text = line
            .strip_suffix(b"\r\n")
            .or(line.strip_suffix(b"\r"))
            .unwrap_or(line);
        if text.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t') {
            return Err(MALFORMED_CHUNK);
        }
    }
    Ok(())
}

/// Returns the size at the start of a chunk, which ureq-proto does not report.
fn chunk_size(chunk: &[u8]) -> Result<u64, HttpRejection> {
    let digits = chunk.iter().map_while(|byte| char::from(*byte).to_digit(16));
    if digits.clone().count() > MAX_CHUNK_SIZE_DIGITS {
        return Err(MALFORMED_CHUNK);
    }
    Ok(digits.fold(0, |size, digit| size << 4 | u64::from(digit)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CHUNKED: &str = "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";

    /// Decodes the `text` after `head` in pieces of `piece` bytes. Returns the body and the number of unused bytes.
    fn read(head: &str, text: &[u8], piece: usize) -> Result<(Vec<u8>, usize), u16> {
        let (_, reply, _) = crate::http::request::parse(head.as_bytes()).unwrap();
        let mut body = HttpBodyDecoder::new(reply, 100).map_err(|r| r.0)?;
        let mut used = 0;
        let mut received = 0;
        for piece in text.chunks(piece) {
            received += piece.len();
            used += body.decode(&text[used..received]).map_err(|r| r.0)?;
        }
        assert!(body.is_complete(), "{}", text.escape_ascii());
        Ok((body.into_bytes(), text.len() - used))
    }

    fn with_length(method: &str, length: usize) -> String {
        format!("{method} / HTTP/1.1\r\nContent-Length: {length}\r\n\r\n")
    }

    #[test]
    fn finds_end_of_body_for_each_framing() {
        for piece in 1..20 {
            let read = |head: &str, text: &str| read(head, text.as_bytes(), piece);
            for method in ["POST", "GET", "HEAD"] {
                assert_eq!(read(&with_length(method, 3), "abcGET"), Ok((b"abc".to_vec(), 3)));
            }
            assert_eq!(read(&with_length("POST", 0), "GET"), Ok((vec![], 3)));
            assert_eq!(read("POST / HTTP/1.1\r\n\r\n", "GET"), Ok((vec![], 3)));
            let chunks = "3;a=\"b\"\r\nabc\r\n00A \t; c\r\n0123456789\r\n0\r\nX: y\r\nZ:\r\n\r\nGET";
            assert_eq!(read(CHUNKED, chunks), Ok((b"abc0123456789".to_vec(), 3)));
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
            "0\r\nX: y\rZ: z\r\n\r\n",
            "1\r\na\r\n0\r\n\nGET / HTTP/1.1\r\n\r\n",
        ] {
            for piece in [1, 2, 5, 99] {
                assert_eq!(read(CHUNKED, text.as_bytes(), piece), Err(400), "{text:?}");
            }
        }
    }

    #[test]
    fn rejects_oversized_body_before_buffering() {
        assert_eq!(read(&with_length("POST", 101), b"", 1), Err(413));
        assert_eq!(read(CHUNKED, b"65\r\n", 9), Err(413));
        assert_eq!(read(CHUNKED, b"1\r\na\r\n64\r\n", 99), Err(413));
        assert_eq!(read(CHUNKED, b"fffffffffffffff\r\n", 9), Err(413));
        for (start, repeated) in [
            ("1;", "x"),
            ("1\r\na", "x"),
            ("0\r\n", "x"),
            ("0\r\n", "X: y\r\n"),
        ] {
            let endless = format!("{start}{}", repeated.repeat(MAX_CHUNK_METADATA_BYTES + 1));
            assert_eq!(read(CHUNKED, endless.as_bytes(), 99), Err(413), "{start:?}");
        }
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
            prop_assert_eq!(read(CHUNKED, &text, piece), Ok((parts.concat(), 0)));
        }
    }
}
