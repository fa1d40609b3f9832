//! An incremental parser for the responses that the HTTP client receives. It adds size limits to ureq-proto.

use ureq_proto::client::state::{RecvBody, RecvResponse};
use ureq_proto::client::{Call, RecvBodyResult, RecvResponseResult, SendRequestResult};
use ureq_proto::http::Request;
use ureq_proto::{BodyMode, Error};

use super::HttpHeaders;
use super::body::{BODY_TOO_LARGE, MAX_CHUNK_METADATA_BYTES};
use super::input::HttpInputBuffer;
use super::request::MAX_HEADERS;

const MAX_HEAD_BYTES: usize = 16 << 10;

const INVALID_RESPONSE: &str =
    "the server did not send a valid HTTP response (another program may be listening on this port)";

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
    input: HttpInputBuffer,
    /// `None` after the response or an error.
    phase: Option<ResponsePhase>,
    /// The size of the chunk size lines and trailers since the last data.
    metadata_bytes: usize,
    keep_alive: bool,
}

#[derive(Debug)]
enum ResponsePhase {
    Head(Call<RecvResponse>),
    Body(Call<RecvBody>, ReceivedHttpResponse),
}

impl HttpResponseParser {
    /// Returns the serialized head of `request`, and a parser that accepts a response body of at most `limit` bytes. The
    /// caller sends the head, followed by a body of `body_length` bytes.
    pub fn for_request(
        request: Request<()>,
        body_length: usize,
        limit: usize,
    ) -> Result<(Vec<u8>, HttpResponseParser), Error> {
        let mut call = Call::new(request)?;
        if body_length > 0 || !call.method().is_safe() {
            call.header("content-length", body_length)?;
        }
        let mut call = call.proceed();
        let mut head = [0; MAX_HEAD_BYTES];
        let head_length = call.write(&mut head)?;
        let call = match call.proceed()? {
            Some(SendRequestResult::RecvResponse(call)) => Some(call),
            Some(SendRequestResult::SendBody(mut call)) => {
                call.consume_direct_write(body_length)?;
                call.proceed()
            }
            _ => None,
        };
        let parser = HttpResponseParser {
            limit,
            input: HttpInputBuffer::default(),
            phase: Some(ResponsePhase::Head(call.ok_or(Error::OutputOverflow)?)),
            metadata_bytes: 0,
            keep_alive: false,
        };
        Ok((head[..head_length].to_vec(), parser))
    }

    /// Parses bytes received from the server and returns the response once it is complete. After an error,
    /// the connection cannot be reused.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<Option<ReceivedHttpResponse>, &'static str> {
        self.input.push(bytes);
        match self.phase.take().ok_or(INVALID_RESPONSE)? {
            ResponsePhase::Head(call) => self.read_head(call),
            ResponsePhase::Body(call, response) => self.read_body(call, response),
        }
    }

    /// Handles the server closing the connection. Returns the response if EOF marks the end of its body.
    pub fn handle_eof(&mut self) -> Result<ReceivedHttpResponse, &'static str> {
        match self.phase.take() {
            Some(ResponsePhase::Body(call, response)) if call.can_proceed() => Ok(response),
            Some(ResponsePhase::Body(..)) => {
                Err("the response is truncated (the server may have stopped or restarted while sending it)")
            }
            _ => {
                Err("the connection was closed without a response (the server may have stopped or restarted)")
            }
        }
    }

    /// Returns whether the connection can be reused. The result is only meaningful once the response is
    /// complete.
    pub fn is_reusable(&self) -> bool {
        self.keep_alive && self.input.is_empty()
    }

    fn read_head(
        &mut self,
        mut call: Call<RecvResponse>,
    ) -> Result<Option<ReceivedHttpResponse>, &'static str> {
        let head = loop {
            let input = self.input.remaining();
            let parsed = call.try_response(&input[..input.len().min(MAX_HEAD_BYTES)], false);
            let (used, head) = parsed.map_err(|_| INVALID_RESPONSE)?;
            if used == 0 && input.len() > MAX_HEAD_BYTES {
                return Err(
                    "the response headers are too large (over 16 KiB; another program may be listening on this port)",
                );
            }
            if used == 0 {
                self.phase = Some(ResponsePhase::Head(call));
                return Ok(None);
            }
            self.input.consume(used);
            // An interim (1xx) response is consumed without a result.
            if let Some(head) = head {
                break head;
            }
        };
        let response = ReceivedHttpResponse {
            status: head.status().as_u16(),
            headers: HttpHeaders::new(head.headers()),
            body: Vec::new(),
        };
        if !(200..600).contains(&response.status) || head.headers().len() > MAX_HEADERS {
            return Err(INVALID_RESPONSE);
        }
        self.keep_alive = match call.proceed().ok_or(INVALID_RESPONSE)? {
            RecvResponseResult::RecvBody(call) => return self.read_body(call, response),
            RecvResponseResult::Redirect(call) => !call.must_close_connection(),
            RecvResponseResult::Cleanup(call) => !call.must_close_connection(),
        };
        Ok(Some(response))
    }

    fn read_body(
        &mut self,
        mut call: Call<RecvBody>,
        mut response: ReceivedHttpResponse,
    ) -> Result<Option<ReceivedHttpResponse>, &'static str> {
        let mut data = vec![0; self.input.remaining().len()];
        let (used, written) = call
            .read(self.input.remaining(), &mut data)
            .map_err(|_| INVALID_RESPONSE)?;
        self.input.consume(used);
        response.body.extend_from_slice(&data[..written]);
        self.metadata_bytes = if written > 0 {
            0
        } else {
            self.metadata_bytes + used
        };
        let declared_bytes = match call.body_mode() {
            BodyMode::LengthDelimited(remaining) => remaining,
            _ => 0,
        };
        if declared_bytes.saturating_add(response.body.len() as u64) > self.limit as u64 {
            return Err(BODY_TOO_LARGE.1);
        }
        if !call.can_proceed() || call.body_mode() == BodyMode::CloseDelimited {
            if self.metadata_bytes + self.input.remaining().len() > MAX_CHUNK_METADATA_BYTES {
                return Err(BODY_TOO_LARGE.1);
            }
            self.phase = Some(ResponsePhase::Body(call, response));
            return Ok(None);
        }
        self.keep_alive =
            matches!(call.proceed(), Some(RecvBodyResult::Cleanup(call)) if !call.must_close_connection());
        Ok(Some(response))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `text` in pieces of `piece` bytes. Returns the response and whether the connection is reusable.
    fn read(text: &str, piece: usize, head_only: bool) -> Result<(ReceivedHttpResponse, bool), &'static str> {
        let request = Request::builder()
            .method(if head_only { "HEAD" } else { "GET" })
            .uri("http://a/");
        let (_, mut exchange) = HttpResponseParser::for_request(request.body(()).unwrap(), 0, 100).unwrap();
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

    #[test]
    fn limits_every_part_of_a_response() {
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        for (start, repeated, count, expected) in [
            (
                "HTTP/1.0 200 OK\r\n\r\n".into(),
                "x",
                101,
                "the body is too large",
            ),
            (chunked.into(), "1\r\nx\r\n", 101, "the body is too large"),
            (format!("{chunked}1;"), "x", 20_000, "the body is too large"),
            (
                format!("{chunked}0\r\n"),
                "X: y\r\n",
                20_000,
                "the body is too large",
            ),
            (
                "HTTP/1.1 200 OK\r\nX: ".into(),
                "x",
                20_000,
                "the response headers are too large",
            ),
            (
                format!("HTTP/1.1 200 OK\r\n{}", "X: y\r\n".repeat(101)),
                "\r\n",
                1,
                INVALID_RESPONSE,
            ),
            (
                "HTTP/1.1 101 Switching Protocols".into(),
                "\r\n",
                2,
                INVALID_RESPONSE,
            ),
            ("HTTP/1.1 600 Other".into(), "\r\n", 2, INVALID_RESPONSE),
        ] {
            for piece in [99, 1 << 20] {
                let error = read(&format!("{start}{}", repeated.repeat(count)), piece, false).unwrap_err();
                assert!(error.starts_with(expected), "{start:?}: {error}");
            }
        }
    }

    #[test]
    fn request_declares_the_length_of_its_body() {
        for (method, length, expected) in [
            ("GET", 0, "GET /a?b HTTP/1.1\r\nhost: h\r\n\r\n"),
            (
                "POST",
                0,
                "POST /a?b HTTP/1.1\r\ncontent-length: 0\r\nhost: h\r\n\r\n",
            ),
            (
                "PUT",
                7,
                "PUT /a?b HTTP/1.1\r\ncontent-length: 7\r\nhost: h\r\n\r\n",
            ),
        ] {
            let request = Request::builder().method(method).uri("/a?b").header("Host", "h");
            let (head, _) = HttpResponseParser::for_request(request.body(()).unwrap(), length, 0).unwrap();
            assert_eq!(String::from_utf8(head).unwrap(), expected);
        }
    }
}
