//! HTTP responses, with support for conditional requests (304), range requests (206), gzip compression and
//! HEAD.

use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use serde::Serialize;

use super::headers::number;
use super::output::{Output, Piece, Source};
use super::request::Asked;

/// The Content Security Policy for HTML responses that do not set their own. It allows only same-origin
/// resources and no inline code.
const POLICY: &str =
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// A response body that is built, hashed and compressed once and then served many times. Cloning it is cheap.
#[derive(Debug, Clone)]
pub struct Ready(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    kind: &'static str,
    tag: String,
    plain: Arc<[u8]>,
    packed: Option<Arc<[u8]>>,
}

impl Ready {
    /// Creates a cached body whose ETag is a digest of `bytes`.
    pub fn new(kind: &'static str, bytes: impl Into<Arc<[u8]>>) -> Ready {
        use rustc_serialize::hex::ToHex;
        use sha1::{Digest, Sha1};
        let plain = bytes.into();
        let tag = Sha1::digest(&plain).as_slice().to_hex();
        Ready(Arc::new(Inner {
            kind,
            tag,
            plain,
            packed: None,
        }))
    }

    /// Returns the uncompressed body.
    pub fn bytes(&self) -> &[u8] {
        &self.0.plain
    }

    /// Adds a gzip-compressed variant for clients that accept it, if that variant is smaller. Compression
    /// takes about 10 ms per MiB.
    pub fn packed(self) -> Ready {
        let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let packed = packer.write_all(&self.0.plain).and_then(|()| packer.finish());
        let packed = packed.ok().filter(|packed| packed.len() < self.0.plain.len());
        Ready(Arc::new(Inner {
            kind: self.0.kind,
            tag: self.0.tag.clone(),
            plain: Arc::clone(&self.0.plain),
            packed: packed.map(Arc::from),
        }))
    }
}

/// A response to an HTTP request. The `Content-Length` and `Connection` headers are added when the response
/// is sent.
#[derive(Debug)]
pub struct Response {
    status: u16,
    headers: Vec<(&'static str, String)>,
    body: Body,
}

#[derive(Debug)]
enum Body {
    Bytes(Vec<u8>),
    Ready(Ready),
    File(File, u64),
}

impl Response {
    /// Creates a response without a body.
    pub fn new(status: u16) -> Response {
        Response {
            status,
            headers: Vec::new(),
            body: Body::Bytes(Vec::new()),
        }
    }

    /// Creates a response with the given content type and body.
    pub fn bytes(status: u16, kind: &str, body: impl Into<Vec<u8>>) -> Response {
        Response {
            body: Body::Bytes(body.into()),
            ..Response::new(status).header("Content-Type", kind)
        }
    }

    /// Creates a `text/plain` response.
    pub fn text(status: u16, text: impl Into<String>) -> Response {
        Response::bytes(status, "text/plain; charset=utf-8", text.into())
    }

    /// Creates a 200 response with `value` as compact JSON. Returns a 500 response if `value` cannot be
    /// serialized, such as a map with non-string keys.
    pub fn json(value: &impl Serialize) -> Response {
        match serde_json::to_vec(value) {
            Ok(body) => Response::bytes(200, "application/json", body),
            Err(e) => super::format::unwritable(&e),
        }
    }

    /// Creates an error response with the JSON body `{"error": message}`.
    pub fn error(status: u16, sentence: &str) -> Response {
        let body = serde_json::json!({ "error": sentence }).to_string();
        Response::bytes(status, "application/json", body)
    }

    /// Creates a 200 response with a cached body. Clients may store the response but must revalidate it with
    /// its ETag.
    pub fn ready(ready: &Ready) -> Response {
        Response {
            body: Body::Ready(ready.clone()),
            ..Response::new(200)
                .header("Content-Type", ready.0.kind)
                .header("Cache-Control", "no-cache")
        }
    }

    /// Creates a 200 response that sends `file` up to its current length and supports range requests. Fails
    /// if fstat(2) fails.
    pub fn file(kind: &str, file: File) -> io::Result<Response> {
        let length = file.metadata()?.len();
        Ok(Response {
            body: Body::File(file, length),
            ..Response::new(200).header("Content-Type", kind)
        })
    }

    /// Creates a 308 redirect, which preserves the method and body. Clients are instructed not to reuse it
    /// from their cache.
    pub fn redirect(to: &str) -> Response {
        Response::new(308)
            .header("Location", to)
            .header("Cache-Control", "no-cache")
    }

    /// Adds a header. Control characters in `value` are replaced with spaces.
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Response {
        let value = value.into().replace(|c: char| c.is_control(), " ");
        self.headers.push((name, value));
        self
    }

    /// Returns the complete, uncompressed body, or an empty slice for a file. This is intended for tests of
    /// request handlers.
    pub fn body(&self) -> &[u8] {
        match &self.body {
            Body::Bytes(bytes) => bytes,
            Body::Ready(ready) => ready.bytes(),
            Body::File(..) => &[],
        }
    }

    pub fn status(&self) -> u16 {
        self.status
    }

    /// Serializes the response and appends it to the output queue.
    pub(super) fn send(mut self, asked: &Asked, out: &mut Output) {
        let body = std::mem::replace(&mut self.body, Body::Bytes(Vec::new()));
        let mut piece = match body {
            Body::Bytes(bytes) => whole(bytes.len() as u64, Source::Bytes(bytes)),
            Body::File(file, length) => {
                let piece = whole(length, Source::File(file));
                self.part(asked, piece, None)
            }
            Body::Ready(ready) => self.ready_body(asked, &ready.0),
        };
        let length = piece.to - piece.from;
        let mut head = format!("HTTP/1.1 {} {}\r\n", self.status, reason(self.status));
        let mut line = |name: &str, value: &str| head.extend([name, ": ", value, "\r\n"]);
        self.headers.iter().for_each(|(name, value)| line(name, value));
        if !matches!(self.status, 100..=199 | 204 | 304) {
            line("Content-Length", &length.to_string());
        }
        line("X-Content-Type-Options", "nosniff");
        let headers = || self.headers.iter();
        let is_page = headers().any(|(_, value)| value.starts_with("text/html"));
        if is_page && headers().all(|(name, _)| *name != "Content-Security-Policy") {
            line("Content-Security-Policy", POLICY);
        }
        if self.status != 101 && !asked.keep {
            line("Connection", "close");
        }
        head.push_str("\r\n");
        out.push_bytes(head.into_bytes());
        if asked.head_only || matches!(self.status, 204 | 304) {
            piece.to = piece.from;
        }
        out.push(piece);
    }

    /// Selects the compressed or uncompressed body, and applies `If-None-Match` and `Range`. Ranges always
    /// refer to the uncompressed body, so that a resumed download gets the same bytes.
    fn ready_body(&mut self, asked: &Asked, ready: &Inner) -> Piece {
        let packed = ready
            .packed
            .as_ref()
            .filter(|_| asked.gzip && asked.range.is_none());
        let suffix = if packed.is_some() { "-gzip" } else { "" };
        let tag = format!("\"{}{suffix}\"", ready.tag);
        self.headers.push(("ETag", tag.clone()));
        if ready.packed.is_some() {
            self.headers.push(("Vary", "Accept-Encoding".into()));
        }
        let known = |tags: &String| {
            let mut tags = tags.split(',').map(|t| t.trim().trim_start_matches("W/"));
            tags.any(|known| known == tag || known == "*")
        };
        let bytes = packed.unwrap_or(&ready.plain);
        let piece = whole(bytes.len() as u64, Source::Shared(Arc::clone(bytes)));
        if asked.none_match.as_ref().is_some_and(known) {
            self.status = 304;
            return piece;
        }
        match packed {
            Some(_) => {
                self.headers.push(("Content-Encoding", "gzip".into()));
                piece
            }
            None => self.part(asked, piece, Some(&tag)),
        }
    }

    /// Applies the request's `Range` header to the body. The header is ignored if it is malformed, has
    /// multiple ranges, or refers to another version of the body (RFC 9110 §14.2).
    fn part(&mut self, asked: &Asked, mut piece: Piece, tag: Option<&str>) -> Piece {
        self.headers.push(("Accept-Ranges", "bytes".into()));
        let same = asked.if_range.is_none() || asked.if_range.as_deref() == tag;
        // Ignore ranges for an empty body. A client that requests the tail of an empty log should not get an
        // error.
        let possible = same && self.status == 200 && piece.to > 0;
        let range = asked.range.as_deref().filter(|_| possible);
        let length = piece.to;
        match range.and_then(|range| parse_range(range, length)) {
            None => {}
            Some(Some((from, to))) => {
                self.status = 206;
                let value = format!("bytes {from}-{}/{length}", to - 1);
                self.headers.push(("Content-Range", value));
                (piece.from, piece.to) = (from, to);
            }
            Some(None) => {
                self.status = 416;
                self.headers.push(("Content-Range", format!("bytes */{length}")));
                piece.to = 0;
            }
        }
        piece
    }
}

fn whole(length: u64, source: Source) -> Piece {
    Piece {
        source,
        from: 0,
        to: length,
    }
}

/// Parses `bytes=A-B`, `bytes=A-` or `bytes=-N` into a half-open range of offsets. Returns `None` if the
/// header is malformed and `Some(None)` if the range is unsatisfiable.
#[allow(clippy::option_option)]
fn parse_range(range: &str, length: u64) -> Option<Option<(u64, u64)>> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let part = match (number(first.trim()), number(last.trim())) {
        (Some(from), Some(last)) if from > last => return None,
        (Some(from), Some(last)) => (from, last.saturating_add(1).min(length)),
        (Some(from), None) if last.is_empty() => (from, length),
        (None, Some(count)) if first.is_empty() => (length.saturating_sub(count), length),
        _ => return None,
    };
    Some(Some(part).filter(|(from, to)| from < to))
}

/// Returns the reason phrase for a status code.
fn reason(status: u16) -> &'static str {
    match status {
        100 => "Continue",
        101 => "Switching Protocols",
        200 => "OK",
        201 => "Created",
        202 => "Accepted",
        204 => "No Content",
        206 => "Partial Content",
        302 => "Found",
        304 => "Not Modified",
        307 => "Temporary Redirect",
        308 => "Permanent Redirect",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        406 => "Not Acceptable",
        408 => "Request Timeout",
        409 => "Conflict",
        413 => "Content Too Large",
        415 => "Unsupported Media Type",
        416 => "Range Not Satisfiable",
        417 => "Expectation Failed",
        426 => "Upgrade Required",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the serialized head and body of `response`.
    fn sent(response: Response, asked: &Asked) -> (String, Vec<u8>) {
        let mut out = Output::default();
        response.send(asked, &mut out);
        let mut all = Vec::new();
        while let Some(bytes) = out.front().and_then(Piece::bytes) {
            all.extend_from_slice(bytes);
            out.sent(bytes.len() as u64);
        }
        assert!(out.is_empty());
        let end = all.windows(4).position(|w| w == b"\r\n\r\n").unwrap() + 4;
        let body = all.split_off(end);
        (String::from_utf8(all).unwrap(), body)
    }

    fn line<'a>(head: &'a str, name: &str) -> Option<&'a str> {
        let mut lines = head.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    #[test]
    fn values_cannot_add_lines() {
        let response = Response::text(200, "a").header("X", "b\r\nSet-Cookie: c");
        let (head, _) = sent(response, &Asked::default());
        assert_eq!(line(&head, "X"), Some("b  Set-Cookie: c"));
        assert_eq!(line(&head, "Connection"), Some("close"));
    }

    #[test]
    fn errors_are_one_object() {
        let (head, body) = sent(Response::error(404, "no \"x\""), &Asked::default());
        assert!(head.starts_with("HTTP/1.1 404 Not Found\r\n"));
        assert_eq!(body, br#"{"error":"no \"x\""}"#);
    }

    #[test]
    fn ready_answers_are_packed_for_who_takes_that_and_not_sent_twice() {
        let text = "abc".repeat(1000);
        let ready = Ready::new("text/html", text.clone().into_bytes()).packed();
        let mut asked = Asked {
            gzip: true,
            ..Asked::default()
        };
        let (head, body) = sent(Response::ready(&ready), &asked);
        assert_eq!(line(&head, "Content-Encoding"), Some("gzip"));
        assert_eq!(
            line(&head, "Content-Length"),
            Some(body.len().to_string().as_str())
        );
        assert!(line(&head, "Content-Security-Policy").is_some());
        let mut unpacked = String::new();
        io::Read::read_to_string(&mut flate2::read::GzDecoder::new(&body[..]), &mut unpacked).unwrap();
        assert_eq!(unpacked, text);

        asked.none_match = Some(format!("\"x\", W/{}", line(&head, "ETag").unwrap()));
        let (head, body) = sent(Response::ready(&ready), &asked);
        assert!(head.starts_with("HTTP/1.1 304 ") && body.is_empty(), "{head}");
        assert_eq!(line(&head, "Content-Length"), None);

        asked.gzip = false;
        let (head, body) = sent(Response::ready(&ready), &asked);
        assert!(
            head.starts_with("HTTP/1.1 200 ") && body == text.as_bytes(),
            "another form"
        );

        asked.head_only = true;
        let (head, body) = sent(Response::ready(&ready), &asked);
        assert!(line(&head, "Content-Length") == Some("3000") && body.is_empty());

        let short = Ready::new("text/plain", &b"a"[..]).packed();
        let gzip = Asked {
            gzip: true,
            ..Asked::default()
        };
        assert_eq!(
            sent(Response::ready(&short), &gzip).1,
            b"a",
            "packing makes it longer"
        );
    }

    #[test]
    fn parts_are_cut_out() {
        let ready = Ready::new("text/plain", &b"0123456789"[..]);
        let part = |range: &str, if_range: Option<&str>| {
            let asked = Asked {
                range: Some(range.into()),
                if_range: if_range.map(str::to_owned),
                ..Asked::default()
            };
            let (head, body) = sent(Response::ready(&ready), &asked);
            let range = line(&head, "Content-Range").unwrap_or_default().to_owned();
            (head[9..12].to_owned(), range, String::from_utf8(body).unwrap())
        };
        let answer = |a: &str, b: &str, c: &str| (a.to_owned(), b.to_owned(), c.to_owned());
        assert_eq!(part("bytes=2-4", None), answer("206", "bytes 2-4/10", "234"));
        assert_eq!(part("bytes=8-99", None), answer("206", "bytes 8-9/10", "89"));
        assert_eq!(part("bytes=7-", None), answer("206", "bytes 7-9/10", "789"));
        assert_eq!(part("bytes=-1", None), answer("206", "bytes 9-9/10", "9"));
        assert_eq!(
            part("bytes=-99", None),
            answer("206", "bytes 0-9/10", "0123456789")
        );
        assert_eq!(part("bytes=10-", None), answer("416", "bytes */10", ""));
        assert_eq!(part("bytes=-0", None), answer("416", "bytes */10", ""));
        for whole in ["bytes=4-2", "bytes=0-1,3-4", "lines=1-2", "bytes=-", "bytes=a-"] {
            assert_eq!(part(whole, None), answer("200", "", "0123456789"), "{whole}");
        }
        assert_eq!(part("bytes=0-0", Some("\"old\"")).0, "200");
        let (head, _) = sent(Response::ready(&ready), &Asked::default());
        assert_eq!(part("bytes=0-0", line(&head, "ETag")).0, "206");
    }
}
