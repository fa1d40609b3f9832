//! An incremental parser for the responses that the HTTP client receives.

use super::HttpHeaders;
use super::body::HttpBodyDecoder;
use super::headers::HttpBodyFraming;
use super::input::HttpInputBuffer;

/// Maximum number of headers in a response.
const MAX_HEADERS: usize = 100;
const MAX_HEAD_BYTES: usize = 16 << 10;

/// A complete response received by the HTTP client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedHttpResponse {
    /// The status code, from 200 to 599.
    pub status: u16,
    pub headers: HttpHeaders,
    /// The complete body. Chunked encoding is removed, but compressed content stays compressed.
    pub body: Vec<u8>,
}

/// Parses the response to a single request.
#[derive(Debug)]
pub struct HttpResponseParser {
    limit: usize,
    /// True for a response to a HEAD request, which has no body regardless of its headers.
    head_only: bool,
    input: HttpInputBuffer,
    response: Option<(ReceivedHttpResponse, HttpBodyDecoder)>,
    keep_alive: bool,
}

impl HttpResponseParser {
    /// Creates a parser that accepts a body of at most `limit` bytes.
    pub fn new(head_only: bool, limit: usize) -> HttpResponseParser {
        HttpResponseParser {
            limit,
            head_only,
            input: HttpInputBuffer::default(),
            response: None,
            keep_alive: false,
        }
    }

    /// Parses bytes received from the server and returns the response once it is complete. After an error,
    /// the connection cannot be reused.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<Option<ReceivedHttpResponse>, &'static str> {
        self.input.push(bytes);
        while self.response.is_none() {
            if !self.parse_head()? {
                return Ok(None);
            }
        }
        if let Some((_, body)) = &mut self.response {
            let used = body.decode(self.input.remaining()).map_err(|r| r.1)?;
            self.input.consume(used);
            if body.is_complete() {
                return Ok(self.finish());
            }
        }
        Ok(None)
    }

    /// Handles the server closing the connection. Returns the response if EOF marks the end of its body.
    pub fn handle_eof(&mut self) -> Result<ReceivedHttpResponse, &'static str> {
        match &self.response {
            Some((_, body)) if body.is_complete_at_eof() => self.finish().ok_or("no response was received"),
            Some(_) => Err(
                "the response is truncated (the server may have stopped or restarted while \
             sending it)",
            ),
            None => {
                Err("the connection was closed without a response (the server may have stopped or restarted)")
            }
        }
    }

    /// Returns whether the connection can be reused. The result is only meaningful once the response is
    /// complete.
    pub fn is_reusable(&self) -> bool {
        self.keep_alive && self.input.is_empty()
    }

    fn finish(&mut self) -> Option<ReceivedHttpResponse> {
        let (response, body) = self.response.take()?;
        let body = body.into_bytes();
        Some(ReceivedHttpResponse { body, ..response })
    }

    /// Parses the response head, or returns `false` if more input is needed. Interim (1xx) responses are
    /// skipped.
    fn parse_head(&mut self) -> Result<bool, &'static str> {
        let mut lines = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut parsed = httparse::Response::new(&mut lines);
        let end = match parsed.parse(self.input.remaining()) {
            Ok(httparse::Status::Complete(end)) if end <= MAX_HEAD_BYTES => end,
            Ok(httparse::Status::Partial) if self.input.remaining().len() <= MAX_HEAD_BYTES => {
                return Ok(false);
            }
            Ok(_) => {
                return Err(
                    "the response headers are too large (over 16 KiB; another program may be listening on \
                     this port)",
                );
            }
            Err(_) => {
                return Err(
                    "the server did not send a valid HTTP response (another program may be listening on this \
                 port)",
                );
            }
        };
        let (status, version) = (
            parsed.code.unwrap_or_default(),
            parsed.version.unwrap_or_default(),
        );
        let headers = HttpHeaders::new(parsed.headers);
        self.input.consume(end);
        match status {
            100 | 102..=199 => return Ok(true),
            200..=599 => {}
            _ => {
                return Err(
                    "the response has an invalid status code (another program may be listening on this \
                     port)",
                );
            }
        }
        let framing = match headers.framing(version).map_err(|r| r.1)? {
            _ if self.head_only || matches!(status, 204 | 304) => HttpBodyFraming::Length(0),
            framing => framing,
        };
        self.keep_alive = version == 1
            && framing != HttpBodyFraming::Unspecified
            && !headers.has_token("connection", "close");
        let body = HttpBodyDecoder::new(framing, self.limit).map_err(|r| r.1)?;
        let response = ReceivedHttpResponse {
            status,
            headers,
            body: Vec::new(),
        };
        self.response = Some((response, body));
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `text` in pieces of `piece` bytes. Returns the response and whether the connection is reusable.
    fn read(text: &str, piece: usize, head_only: bool) -> Result<(ReceivedHttpResponse, bool), &'static str> {
        let mut exchange = HttpResponseParser::new(head_only, 100);
        for piece in text.as_bytes().chunks(piece) {
            if let Some(response) = exchange.receive(piece)? {
                return Ok((response, exchange.is_reusable()));
            }
        }
        exchange.handle_eof().map(|response| (response, false))
    }

    #[test]
    fn parses_length_delimited_chunked_and_eof_delimited_responses() {
        for piece in [1, 2, 7, 1000] {
            let read = |text: &str| {
                read(text, piece, false).map(|(response, keep_alive)| {
                    (
                        response.status,
                        String::from_utf8(response.body).unwrap(),
                        keep_alive,
                    )
                })
            };
            let ok = |text: &str, keep_alive| Ok((200, text.to_string(), keep_alive));
            assert_eq!(
                read("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab"),
                ok("ab", true)
            );
            assert_eq!(
                read("HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"),
                ok("", false)
            );
            assert_eq!(read("HTTP/1.0 200 OK\r\n\r\nabc"), ok("abc", false));
            assert_eq!(
                read(
                    "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n"
                ),
                ok("a", true)
            );
            assert_eq!(
                read("HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n"),
                Ok((304, String::new(), true))
            );
            let error = |text: &str| read(text).unwrap_err();
            assert!(error("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab").contains("truncated"));
            assert!(error("HTTP/1.1 200 OK\r\nContent-Length: 101\r\n\r\n").contains("too large"));
            assert!(error("SSH-2.0-OpenSSH\r\n").contains("did not send a valid HTTP response"));
            assert!(error("").contains("closed"));
        }
        let (response, keep_alive) = read("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n", 5, true).unwrap();
        assert!(response.body.is_empty() && keep_alive);
    }
}
