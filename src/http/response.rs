//! Answers, and what the client's wishes make of them: nothing new (304), a part (206), packed, only the
//! head.

use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use serde::Serialize;

use super::headers::number;
use super::output::{Output, Piece, Source};
use super::request::Asked;

/// Sent with every page that has none of its own: all that it needs comes from the same daemon, and no inline code runs.
const POLICY: &str =
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// An answer that is given many times: made, hashed and packed once. Cloning copies a pointer.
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
    /// `kind`: the content type. The entity tag is a digest of the bytes.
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

    /// What it answers, unpacked.
    pub fn bytes(&self) -> &[u8] {
        &self.0.plain
    }

    /// With a packed form for clients that take gzip, if that is smaller. It costs about 10 ms a MiB.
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

/// An answer to one request. `Content-Length` and `Connection` are added when it is sent.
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
    /// Without a body.
    pub fn new(status: u16) -> Response {
        Response {
            status,
            headers: Vec::new(),
            body: Body::Bytes(Vec::new()),
        }
    }

    /// With a body of some content type.
    pub fn bytes(status: u16, kind: &str, body: impl Into<Vec<u8>>) -> Response {
        Response {
            body: Body::Bytes(body.into()),
            ..Response::new(status).header("Content-Type", kind)
        }
    }

    /// `text/plain`.
    pub fn text(status: u16, text: impl Into<String>) -> Response {
        Response::bytes(status, "text/plain; charset=utf-8", text.into())
    }

    /// 200 with a value as compact JSON; 500 when it has none (a map whose keys are no texts).
    pub fn json(value: &impl Serialize) -> Response {
        match serde_json::to_vec(value) {
            Ok(body) => Response::bytes(200, "application/json", body),
            Err(e) => super::format::unwritable(&e),
        }
    }

    /// `{"error": sentence}`.
    pub fn error(status: u16, sentence: &str) -> Response {
        let body = serde_json::json!({ "error": sentence }).to_string();
        Response::bytes(status, "application/json", body)
    }

    /// 200 with an answer that was made before. Clients keep it and ask whether it is still the same.
    pub fn ready(ready: &Ready) -> Response {
        Response {
            body: Body::Ready(ready.clone()),
            ..Response::new(200)
                .header("Content-Type", ready.0.kind)
                .header("Cache-Control", "no-cache")
        }
    }

    /// 200 with a file as long as it is now, of which clients may ask for a part. Errors: those of fstat(2).
    pub fn file(kind: &str, file: File) -> io::Result<Response> {
        let length = file.metadata()?.len();
        Ok(Response {
            body: Body::File(file, length),
            ..Response::new(200).header("Content-Type", kind)
        })
    }

    /// Sends the client elsewhere, with the same method and body (308); not to be remembered.
    pub fn redirect(to: &str) -> Response {
        Response::new(308)
            .header("Location", to)
            .header("Cache-Control", "no-cache")
    }

    /// One more header line. Control characters of the value become blanks.
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Response {
        let value = value.into().replace(|c: char| c.is_control(), " ");
        self.headers.push((name, value));
        self
    }

    /// What is sent to a client without wishes; empty for a file. For tests of what a tool answers.
    pub fn body(&self) -> &[u8] {
        match &self.body {
            Body::Bytes(bytes) => bytes,
            Body::Ready(ready) => ready.bytes(),
            Body::File(..) => &[],
        }
    }

    /// The status code.
    pub fn status(&self) -> u16 {
        self.status
    }

    /// Puts it behind what is being sent.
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

    /// The form that the client takes, all of it or a part, or nothing if it has that already. Parts are
    /// those of the plain form, since a client that goes on with a download has to find the same bytes.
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

    /// What the client's `Range` leaves of a body. One that is malformed, has several parts, or is about
    /// another version is ignored (RFC 9110 §14.2).
    fn part(&mut self, asked: &Asked, mut piece: Piece, tag: Option<&str>) -> Piece {
        self.headers.push(("Accept-Ranges", "bytes".into()));
        let same = asked.if_range.is_none() || asked.if_range.as_deref() == tag;
        // An empty log has no last part, but who asks for it wants no error.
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

/// `bytes=A-B`, `bytes=A-`, `bytes=-N` as offsets from and before; `Some(None)`: there is no such part.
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

/// The phrase behind a status code.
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

    /// Head and body as they are sent.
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
