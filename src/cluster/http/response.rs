//! HTTP responses, with support for conditional requests (304), range requests (206), gzip compression and
//! HEAD.

use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use serde::Serialize;
use ureq_proto::http::StatusCode;

use super::output::{HttpOutputBackingStore, HttpOutputQueue, HttpOutputSegment};
use super::request::NegotiatedResponseOptions;

/// The Content Security Policy for HTML responses that do not set their own. It allows only same-origin
/// resources and no inline code.
const DEFAULT_CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// A response body that is built, hashed and compressed once and then served many times. Cloning it is cheap.
#[derive(Debug, Clone)]
pub struct CachedHttpBody(Arc<CachedHttpBodyInner>);

#[derive(Debug)]
struct CachedHttpBodyInner {
    content_type: &'static str,
    etag: String,
    uncompressed: Arc<[u8]>,
    compressed: Option<Arc<[u8]>>,
}

impl CachedHttpBody {
    /// Creates a cached body whose ETag is a digest of `bytes`.
    pub fn new(content_type: &'static str, bytes: impl Into<Arc<[u8]>>) -> CachedHttpBody {
        use rustc_serialize::hex::ToHex;
        use sha1::{Digest, Sha1};
        let uncompressed = bytes.into();
        let etag = Sha1::digest(&uncompressed).as_slice().to_hex();
        CachedHttpBody(Arc::new(CachedHttpBodyInner {
            content_type,
            etag,
            uncompressed,
            compressed: None,
        }))
    }

    /// Returns the uncompressed body.
    pub fn bytes(&self) -> &[u8] {
        &self.0.uncompressed
    }

    /// Adds a gzip-compressed variant for clients that accept it, if that variant is smaller. Compression
    /// takes about 10 ms per MiB.
    pub fn with_gzip(self) -> CachedHttpBody {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let compressed = encoder
            .write_all(&self.0.uncompressed)
            .and_then(|()| encoder.finish());
        let compressed = compressed
            .ok()
            .filter(|compressed| compressed.len() < self.0.uncompressed.len());
        CachedHttpBody(Arc::new(CachedHttpBodyInner {
            content_type: self.0.content_type,
            etag: self.0.etag.clone(),
            uncompressed: Arc::clone(&self.0.uncompressed),
            compressed: compressed.map(Arc::from),
        }))
    }
}

/// A response to an HTTP request. The `Content-Length` and `Connection` headers are added when the response
/// is sent.
#[derive(Debug)]
pub struct HttpResponse {
    status: u16,
    headers: Vec<(&'static str, String)>,
    body: HttpResponseBody,
}

#[derive(Debug)]
enum HttpResponseBody {
    Bytes(Vec<u8>),
    Cached(CachedHttpBody),
    File(File, u64),
}

impl HttpResponse {
    /// Creates a response without a body.
    pub fn new(status: u16) -> HttpResponse {
        HttpResponse {
            status,
            headers: Vec::new(),
            body: HttpResponseBody::Bytes(Vec::new()),
        }
    }

    /// Creates a response with the given content type and body.
    pub fn bytes(status: u16, content_type: &str, body: impl Into<Vec<u8>>) -> HttpResponse {
        HttpResponse::new(status)
            .header("Content-Type", content_type)
            .with_body(body.into())
    }

    /// Replaces the body.
    pub fn with_body(self, body: Vec<u8>) -> HttpResponse {
        HttpResponse {
            body: HttpResponseBody::Bytes(body),
            ..self
        }
    }

    /// Creates a `text/plain` response.
    pub fn text(status: u16, text: impl Into<String>) -> HttpResponse {
        HttpResponse::bytes(status, "text/plain; charset=utf-8", text.into())
    }

    /// Creates a 200 response with `value` as compact JSON. Returns a 500 response if `value` cannot be
    /// serialized, such as a map with non-string keys.
    pub fn json(value: &impl Serialize) -> HttpResponse {
        match serde_json::to_vec(value) {
            Ok(body) => HttpResponse::bytes(200, "application/json", body),
            Err(e) => super::format::serialization_error(&e),
        }
    }

    /// Creates an error response with the JSON body `{"error": message}`.
    pub fn error(status: u16, message: &str) -> HttpResponse {
        let body = serde_json::json!({ "error": message }).to_string();
        HttpResponse::bytes(status, "application/json", body)
    }

    /// Creates a 200 response with a cached body. Clients may store the response but must revalidate it with
    /// its ETag.
    pub fn from_cached(from_cached: &CachedHttpBody) -> HttpResponse {
        HttpResponse {
            body: HttpResponseBody::Cached(from_cached.clone()),
            ..HttpResponse::new(200)
                .header("Content-Type", from_cached.0.content_type)
                .header("Cache-Control", "no-cache")
        }
    }

    /// Creates a 200 response that sends `file` up to its current length and supports range requests. Fails
    /// if fstat(2) fails.
    pub fn file(content_type: &str, file: File) -> io::Result<HttpResponse> {
        let length = file.metadata()?.len();
        Ok(HttpResponse {
            body: HttpResponseBody::File(file, length),
            ..HttpResponse::new(200).header("Content-Type", content_type)
        })
    }

    /// Creates a 308 redirect, which preserves the request's method and body. Its headers tell clients not to
    /// reuse the redirect from their cache.
    pub fn redirect(to: &str) -> HttpResponse {
        HttpResponse::new(308)
            .header("Location", to)
            .header("Cache-Control", "no-cache")
    }

    /// Adds a header. Control characters in `value` are replaced with spaces.
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> HttpResponse {
        let value = value.into().replace(|c: char| c.is_control(), " ");
        self.headers.push((name, value));
        self
    }

    /// Returns the complete, uncompressed body, or an empty slice for a file. This is intended for tests of
    /// request handlers.
    pub fn body(&self) -> &[u8] {
        match &self.body {
            HttpResponseBody::Bytes(bytes) => bytes,
            HttpResponseBody::Cached(cached) => cached.bytes(),
            HttpResponseBody::File(..) => &[],
        }
    }

    pub fn status(&self) -> u16 {
        self.status
    }

    /// Serializes the response and appends it to the output queue.
    pub(super) fn write_to(mut self, negotiation: &NegotiatedResponseOptions, out: &mut HttpOutputQueue) {
        let body = std::mem::replace(&mut self.body, HttpResponseBody::Bytes(Vec::new()));
        let mut segment = match body {
            HttpResponseBody::Bytes(bytes) => {
                whole_segment(bytes.len() as u64, HttpOutputBackingStore::Bytes(bytes))
            }
            HttpResponseBody::File(file, length) => {
                let segment = whole_segment(length, HttpOutputBackingStore::File(file));
                self.apply_range(negotiation, segment, None)
            }
            HttpResponseBody::Cached(cached) => self.negotiate_cached_body(negotiation, &cached.0),
        };
        let length = segment.to - segment.from;
        let status = StatusCode::from_u16(self.status).ok();
        let reason = status.and_then(|status| status.canonical_reason());
        let mut head = format!("HTTP/1.1 {} {}\r\n", self.status, reason.unwrap_or_default());
        let mut line = |name: &str, value: &str| head.extend([name, ": ", value, "\r\n"]);
        self.headers.iter().for_each(|(name, value)| line(name, value));
        if !matches!(self.status, 100..=199 | 204 | 304) {
            line("Content-Length", &length.to_string());
        }
        line("X-Content-Type-Options", "nosniff");
        let headers = || self.headers.iter();
        let is_page = headers().any(|(_, value)| value.starts_with("text/html"));
        if is_page && headers().all(|(name, _)| *name != "Content-Security-Policy") {
            line("Content-Security-Policy", DEFAULT_CONTENT_SECURITY_POLICY);
        }
        if self.status != 101 && !negotiation.keep_alive {
            line("Connection", "close");
        }
        head.push_str("\r\n");
        out.push_bytes(head.into_bytes());
        if negotiation.head_only || matches!(self.status, 204 | 304) {
            segment.to = segment.from;
        }
        out.push(segment);
    }

    /// Selects the compressed or uncompressed body, and applies `If-None-Match` and `Range`. Ranges always
    /// refer to the uncompressed body, so that a resumed download gets the same bytes.
    fn negotiate_cached_body(
        &mut self,
        negotiation: &NegotiatedResponseOptions,
        cached: &CachedHttpBodyInner,
    ) -> HttpOutputSegment {
        let compressed = cached
            .compressed
            .as_ref()
            .filter(|_| negotiation.accepts_gzip && negotiation.range.is_none());
        let suffix = if compressed.is_some() { "-gzip" } else { "" };
        let etag = format!("\"{}{suffix}\"", cached.etag);
        self.headers.push(("ETag", etag.clone()));
        if cached.compressed.is_some() {
            self.headers.push(("Vary", "Accept-Encoding".into()));
        }
        let matches_etag = |tags: &String| {
            let mut tags = tags.split(',').map(|t| t.trim().trim_start_matches("W/"));
            tags.any(|candidate| candidate == etag || candidate == "*")
        };
        let bytes = compressed.unwrap_or(&cached.uncompressed);
        let segment = whole_segment(
            bytes.len() as u64,
            HttpOutputBackingStore::Shared(Arc::clone(bytes)),
        );
        if negotiation.if_none_match.as_ref().is_some_and(matches_etag) {
            self.status = 304;
            return segment;
        }
        match compressed {
            Some(_) => {
                self.headers.push(("Content-Encoding", "gzip".into()));
                segment
            }
            None => self.apply_range(negotiation, segment, Some(&etag)),
        }
    }

    /// Applies the request's `Range` header to the body. The header is ignored if it is malformed, has
    /// multiple ranges, or refers to another version of the body (RFC 9110 §14.2).
    fn apply_range(
        &mut self,
        negotiation: &NegotiatedResponseOptions,
        mut segment: HttpOutputSegment,
        etag: Option<&str>,
    ) -> HttpOutputSegment {
        self.headers.push(("Accept-Ranges", "bytes".into()));
        let is_same_version = negotiation.if_range.is_none() || negotiation.if_range.as_deref() == etag;
        // Ignore ranges for an empty body. A client that requests the tail of an empty log should not get an
        // error.
        let range_applies = is_same_version && self.status == 200 && segment.to > 0;
        let range = negotiation.range.as_deref().filter(|_| range_applies);
        let length = segment.to;
        match range.and_then(|range| parse_range(range, length)) {
            None => {}
            Some(Some((from, to))) => {
                self.status = 206;
                let value = format!("bytes {from}-{}/{length}", to - 1);
                self.headers.push(("Content-Range", value));
                (segment.from, segment.to) = (from, to);
            }
            Some(None) => {
                self.status = 416;
                self.headers.push(("Content-Range", format!("bytes */{length}")));
                segment.to = 0;
            }
        }
        segment
    }
}

fn whole_segment(length: u64, source: HttpOutputBackingStore) -> HttpOutputSegment {
    HttpOutputSegment {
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
    let part = match (parse_decimal(first.trim()), parse_decimal(last.trim())) {
        (Some(from), Some(last)) if from > last => return None,
        (Some(from), Some(last)) => (from, last.saturating_add(1).min(length)),
        (Some(from), None) if last.is_empty() => (from, length),
        (None, Some(count)) if first.is_empty() => (length.saturating_sub(count), length),
        _ => return None,
    };
    Some(Some(part).filter(|(from, to)| from < to))
}

/// Parses a number that consists only of digits. `str::parse` alone would also accept a sign.
fn parse_decimal(text: &str) -> Option<u64> {
    if text.bytes().all(|b| b.is_ascii_digit()) {
        text.parse().ok()
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the serialized head and body of `response`.
    fn serialize(response: HttpResponse, negotiation: &NegotiatedResponseOptions) -> (String, Vec<u8>) {
        let mut out = HttpOutputQueue::default();
        response.write_to(negotiation, &mut out);
        let mut all = Vec::new();
        while let Some(bytes) = out.front().and_then(HttpOutputSegment::bytes) {
            all.extend_from_slice(bytes);
            out.mark_sent(bytes.len() as u64);
        }
        assert!(out.is_empty());
        let end = all.windows(4).position(|w| w == b"\r\n\r\n").unwrap() + 4;
        let body = all.split_off(end);
        (String::from_utf8(all).unwrap(), body)
    }

    fn header_value<'a>(head: &'a str, name: &str) -> Option<&'a str> {
        let mut lines = head.lines().filter_map(|line| line.split_once(": "));
        lines
            .find(|(header_name, _)| *header_name == name)
            .map(|(_, value)| value)
    }

    #[test]
    fn prevents_header_injection() {
        let response = HttpResponse::text(200, "a").header("X", "b\r\nSet-Cookie: c");
        let (head, _) = serialize(response, &NegotiatedResponseOptions::default());
        assert_eq!(header_value(&head, "X"), Some("b  Set-Cookie: c"));
        assert_eq!(header_value(&head, "Connection"), Some("close"));
    }

    #[test]
    fn error_body_is_json_object() {
        let (head, body) = serialize(
            HttpResponse::error(404, "no \"x\""),
            &NegotiatedResponseOptions::default(),
        );
        assert!(head.starts_with("HTTP/1.1 404 Not Found\r\n"));
        assert_eq!(body, br#"{"error":"no \"x\""}"#);
    }

    #[test]
    fn cached_body_supports_gzip_etag_and_head() {
        let text = "abc".repeat(1000);
        let cached = CachedHttpBody::new("text/html", text.clone().into_bytes()).with_gzip();
        let mut negotiation = NegotiatedResponseOptions {
            accepts_gzip: true,
            ..NegotiatedResponseOptions::default()
        };
        let (head, body) = serialize(HttpResponse::from_cached(&cached), &negotiation);
        assert_eq!(header_value(&head, "Content-Encoding"), Some("gzip"));
        assert_eq!(
            header_value(&head, "Content-Length"),
            Some(body.len().to_string().as_str())
        );
        assert!(header_value(&head, "Content-Security-Policy").is_some());
        let mut decompressed = String::new();
        io::Read::read_to_string(&mut flate2::read::GzDecoder::new(&body[..]), &mut decompressed).unwrap();
        assert_eq!(decompressed, text);

        negotiation.if_none_match = Some(format!("\"x\", W/{}", header_value(&head, "ETag").unwrap()));
        let (head, body) = serialize(HttpResponse::from_cached(&cached), &negotiation);
        assert!(head.starts_with("HTTP/1.1 304 ") && body.is_empty(), "{head}");
        assert_eq!(header_value(&head, "Content-Length"), None);

        negotiation.accepts_gzip = false;
        let (head, body) = serialize(HttpResponse::from_cached(&cached), &negotiation);
        assert!(
            head.starts_with("HTTP/1.1 200 ") && body == text.as_bytes(),
            "another form"
        );

        negotiation.head_only = true;
        let (head, body) = serialize(HttpResponse::from_cached(&cached), &negotiation);
        assert!(header_value(&head, "Content-Length") == Some("3000") && body.is_empty());

        let short = CachedHttpBody::new("text/plain", &b"a"[..]).with_gzip();
        let gzip = NegotiatedResponseOptions {
            accepts_gzip: true,
            ..NegotiatedResponseOptions::default()
        };
        assert_eq!(
            serialize(HttpResponse::from_cached(&short), &gzip).1,
            b"a",
            "packing makes it longer"
        );
    }

    #[test]
    fn serves_byte_ranges() {
        let cached = CachedHttpBody::new("text/plain", &b"0123456789"[..]);
        let part = |range: &str, if_range: Option<&str>| {
            let negotiation = NegotiatedResponseOptions {
                range: Some(range.into()),
                if_range: if_range.map(str::to_owned),
                ..NegotiatedResponseOptions::default()
            };
            let (head, body) = serialize(HttpResponse::from_cached(&cached), &negotiation);
            let range = header_value(&head, "Content-Range")
                .unwrap_or_default()
                .to_owned();
            (head[9..12].to_owned(), range, String::from_utf8(body).unwrap())
        };
        let expected = |a: &str, b: &str, c: &str| (a.to_owned(), b.to_owned(), c.to_owned());
        assert_eq!(part("bytes=2-4", None), expected("206", "bytes 2-4/10", "234"));
        assert_eq!(part("bytes=8-99", None), expected("206", "bytes 8-9/10", "89"));
        assert_eq!(part("bytes=7-", None), expected("206", "bytes 7-9/10", "789"));
        assert_eq!(part("bytes=-1", None), expected("206", "bytes 9-9/10", "9"));
        assert_eq!(
            part("bytes=-99", None),
            expected("206", "bytes 0-9/10", "0123456789")
        );
        assert_eq!(part("bytes=10-", None), expected("416", "bytes */10", ""));
        assert_eq!(part("bytes=-0", None), expected("416", "bytes */10", ""));
        for whole in ["bytes=4-2", "bytes=0-1,3-4", "lines=1-2", "bytes=-", "bytes=a-"] {
            assert_eq!(part(whole, None), expected("200", "", "0123456789"), "{whole}");
        }
        assert_eq!(part("bytes=0-0", Some("\"old\"")).0, "200");
        let (head, _) = serialize(
            HttpResponse::from_cached(&cached),
            &NegotiatedResponseOptions::default(),
        );
        assert_eq!(part("bytes=0-0", header_value(&head, "ETag")).0, "206");
    }
}
