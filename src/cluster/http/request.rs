//! The HTTP request type and the parser for request heads (RFC 9112 §2 to §5).

use std::fmt;

use super::headers::HttpBodyFraming;
use super::{HttpHeaders, HttpRejection, HttpResponse};

const MAX_HEADERS: usize = 100;

/// The HTTP methods that the server supports. Any other method gets status 501.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum HttpMethod {
    Get,
    Head,
    Post,
    Put,
    Patch,
    Delete,
    Options,
}

impl HttpMethod {
    const ALL: [(&'static str, HttpMethod); 7] = [
        ("GET", HttpMethod::Get),
        ("HEAD", HttpMethod::Head),
        ("POST", HttpMethod::Post),
        ("PUT", HttpMethod::Put),
        ("PATCH", HttpMethod::Patch),
        ("DELETE", HttpMethod::Delete),
        ("OPTIONS", HttpMethod::Options),
    ];

    /// Returns whether the method is read-only: GET, HEAD or OPTIONS.
    pub fn is_safe(self) -> bool {
        matches!(self, HttpMethod::Get | HttpMethod::Head | HttpMethod::Options)
    }
}

impl fmt::Display for HttpMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = HttpMethod::ALL.iter().find(|(_, method)| method == self);
        f.pad(name.map_or("", |(name, _)| name))
    }
}

/// A complete HTTP request received by the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpRequest {
    pub method: HttpMethod,
    /// The percent-decoded path, which starts with `/`. No segment is `.` or `..`, or contains a slash or a
    /// control character.
    pub path: String,
    /// The query string after the `?`, without percent-decoding.
    pub query: String,
    pub headers: HttpHeaders,
    /// The complete body, or empty if the request has none.
    pub body: Vec<u8>,
}

impl HttpRequest {
    /// Parses the body as JSON. The error is a 400 response that describes the problem and its position.
    pub fn json<'a, T: serde::Deserialize<'a>>(&'a self) -> Result<T, HttpResponse> {
        serde_json::from_slice(&self.body)
            .map_err(|e| HttpResponse::error(400, &format!("invalid JSON request body: {e}")))
    }

    /// Returns whether the client requests an upgrade to a WebSocket.
    pub fn wants_websocket(&self) -> bool {
        self.headers.has_token("upgrade", "websocket")
    }
}

/// The properties of a request that determine how its response is sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NegotiatedResponseOptions {
    /// True for a HEAD request, whose response has no body.
    pub head_only: bool,
    /// True if the connection stays open for another request.
    pub keep_alive: bool,
    pub is_http_1_0: bool,
    /// True if `Accept-Encoding` allows gzip.
    pub accepts_gzip: bool,
    /// The value of the `If-None-Match` header.
    pub if_none_match: Option<String>,
    /// The value of the `Range` header of a GET request.
    pub range: Option<String>,
    /// The value of the `If-Range` header.
    pub if_range: Option<String>,
    /// The value of `Sec-WebSocket-Key` if the request is a valid WebSocket handshake.
    pub websocket_key: Option<String>,
    /// The subprotocols offered in `Sec-WebSocket-Protocol`.
    pub protocols: Option<String>,
}

impl NegotiatedResponseOptions {
    fn new(request: &HttpRequest, version: u8) -> NegotiatedResponseOptions {
        let headers = &request.headers;
        let get = |name| headers.get(name).map(str::to_owned);
        let accepts = |item: &str| {
            let (name, quality) = item.split_once(';').unwrap_or((item, ""));
            let refused = ["q=0", "q=0.0", "q=0.00", "q=0.000"].contains(&quality.trim());
            name.trim().eq_ignore_ascii_case("gzip") && !refused
        };
        NegotiatedResponseOptions {
            head_only: request.method == HttpMethod::Head,
            keep_alive: version == 1 && !headers.has_token("connection", "close"),
            is_http_1_0: version == 0,
            accepts_gzip: headers
                .get_all("accept-encoding")
                .flat_map(|v| v.split(','))
                .any(accepts),
            if_none_match: headers.get_joined("if-none-match"),
            range: get("range").filter(|_| request.method == HttpMethod::Get),
            if_range: get("if-range"),
            protocols: headers.get_joined("sec-websocket-protocol"),
            websocket_key: get("sec-websocket-key").filter(|key| {
                request.method == HttpMethod::Get
                    && version == 1
                    && key.len() == 24
                    && request.wants_websocket()
                    && headers.has_token("connection", "upgrade")
                    && headers.get("sec-websocket-version") == Some("13")
            }),
        }
    }
}

/// Returns the length of the request head (request line and headers) if `input` contains all of it.
/// `scanned_bytes` records how much of `input` earlier calls have searched.
///
/// Every line must end with CR LF. Accepting a bare LF would let this server and a proxy disagree about where
/// requests end.
pub(super) fn find_end_of_head(
    input: &[u8],
    scanned_bytes: &mut usize,
) -> Result<Option<usize>, HttpRejection> {
    let from = *scanned_bytes;
    *scanned_bytes = input.len();
    for (at, _) in input.iter().enumerate().skip(from).filter(|(_, b)| **b == b'\n') {
        let before = input.get(..at).unwrap_or_default();
        if !before.ends_with(b"\r") {
            return Err(HttpRejection(400, "a header line does not end with CR LF"));
        }
        if before.ends_with(b"\r\n\r") {
            return Ok(Some(at + 1));
        }
    }
    Ok(None)
}

/// Parses a complete request head.
pub(super) fn parse(
    head: &[u8],
) -> Result<(HttpRequest, HttpBodyFraming, NegotiatedResponseOptions), HttpRejection> {
    let mut lines = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut parsed = httparse::Request::new(&mut lines);
    match parsed.parse(head) {
        Ok(httparse::Status::Complete(_)) => {}
        Err(httparse::Error::TooManyHeaders) => {
            return Err(HttpRejection(
                431,
                "the request has too many headers (the limit is 100)",
            ));
        }
        Err(httparse::Error::Version) => {
            return Err(HttpRejection(505, "only HTTP/1.1 and 1.0 are supported"));
        }
        _ => {
            return Err(HttpRejection(
                400,
                "the request line or the headers are malformed; check that the client uses plain HTTP \
             and not HTTPS",
            ));
        }
    }
    let version = parsed.version.unwrap_or_default();
    let name = parsed.method.unwrap_or_default();
    let Some((_, method)) = HttpMethod::ALL
        .iter()
        .find(|(method_name, _)| *method_name == name)
    else {
        return Err(HttpRejection(
            501,
            "the HTTP method is not supported; use a standard method such as GET or POST",
        ));
    };
    let mut headers = HttpHeaders::new(parsed.headers);
    // A request without `Host` is accepted, contrary to RFC 9112 §3.2, because hand-written health checks
    // often omit it.
    if headers.get_all("host").count() > 1 {
        return Err(HttpRejection(400, "the request has more than one Host header"));
    }
    let framing = headers.framing(version)?;
    let target = parsed.path.unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let path = match split_absolute_target(path) {
        Some((host, path)) => {
            headers.set("Host", host);
            path
        }
        None => path,
    };
    let request = HttpRequest {
        method: *method,
        path: decoded_path(path).ok_or(HttpRejection(
            400,
            "the request path is malformed; it must start with /, use valid percent-encoding, and \
             contain no . or .. segments, encoded slashes or control characters",
        ))?,
        query: query.to_owned(),
        headers,
        body: Vec::new(),
    };
    let negotiation = NegotiatedResponseOptions::new(&request, version);
    Ok((request, framing, negotiation))
}

/// Splits an absolute-form target (`http://HOST/PATH`) into host and path. This host overrides the `Host`
/// header (RFC 9112 §3.2.2).
fn split_absolute_target(target: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = target.split_once("://")?;
    let (host, path) = rest.find('/').map_or((rest, "/"), |at| rest.split_at(at));
    let is_http = scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    (is_http && !host.is_empty() && !host.contains('@')).then_some((host, path))
}

/// Percent-decodes a request path. Returns `None` if the path does not start with a slash. Also returns
/// `None` if a path segment is unsafe, such as `..` or a segment with an encoded slash. A file system, or
/// code that decodes the path again, could interpret such a segment differently.
fn decoded_path(path: &str) -> Option<String> {
    let parts = path.strip_prefix('/')?.split('/');
    let mut decoded = String::with_capacity(path.len());
    for part in parts {
        let part = String::from_utf8(percent_decoded(part)?).ok()?;
        if part == "." || part == ".." || part.contains(|c: char| c == '/' || c.is_control()) {
            return None;
        }
        decoded.push('/');
        decoded.push_str(&part);
    }
    Some(decoded)
}

/// Decodes percent-encoding. Returns `None` if a `%` is not followed by two hexadecimal digits.
fn percent_decoded(text: &str) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    let digit = |byte: Option<u8>| char::from(byte?).to_digit(16);
    while let Some(byte) = bytes.next() {
        decoded.push(match byte {
            b'%' => (digit(bytes.next())? << 4 | digit(bytes.next())?) as u8,
            _ => byte,
        });
    }
    Some(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<(HttpRequest, HttpBodyFraming, NegotiatedResponseOptions), u16> {
        let end = find_end_of_head(text.as_bytes(), &mut 0).map_err(|r| r.0)?;
        assert_eq!(end, Some(text.len()));
        parse(text.as_bytes()).map_err(|r| r.0)
    }

    #[test]
    fn decodes_path_once_and_rejects_unsafe_paths() {
        let path = |target: &str| read(&format!("GET {target} HTTP/1.1\r\n\r\n")).map(|(r, ..)| r.path);
        assert_eq!(path("/a%20b/%c3%a9?x=%2F"), Ok("/a b/é".into()));
        assert_eq!(path("/a%252e"), Ok("/a%2e".into()));
        assert_eq!(path("//a/"), Ok("//a/".into()));
        for invalid in [
            "a",
            "*",
            "ftp://a/",
            "http:///a",
            "http://user@a/",
            "http://a/..",
            "/..",
            "/a/%2e%2E/b",
            "/./a",
            "/a%2Fb",
            "/%00",
            "/%0a",
            "/%f",
            "/%zz",
            "/%ff",
            "/%+f",
        ] {
            assert_eq!(path(invalid), Err(400), "{invalid}");
        }
    }

    #[test]
    fn absolute_target_overrides_host_header() {
        for (target, path) in [("http://a:1/b%20c?d", "/b c"), ("HTTPS://a:1?d", "/")] {
            let (request, ..) = read(&format!("GET {target} HTTP/1.1\r\nhost: other\r\n\r\n")).unwrap();
            assert_eq!((&*request.path, &*request.query), (path, "d"));
            assert_eq!(request.headers.get_joined("host").as_deref(), Some("a:1"));
        }
    }

    #[test]
    fn rejects_ambiguous_request_heads() {
        for (text, status) in [
            ("GET / HTTP/1.1\nHost: a\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a\n\r\n", 400),
            ("GET / HTTP/1.1\r\nA: b\r\n c\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nA : b\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nA: b\rc\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nA: \0\r\n\r\n", 400),
            ("GET  / HTTP/1.1\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nhost: b\r\n\r\n", 400),
            ("GET / HTTP/2.0\r\n\r\n", 505),
            ("BREW / HTTP/1.1\r\n\r\n", 501),
        ] {
            assert_eq!(read(text).map(|_| ()), Err(status), "{text:?}");
        }
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(MAX_HEADERS + 1));
        assert_eq!(read(&many).map(|_| ()), Err(431));
    }

    #[test]
    fn parses_response_negotiation_headers() {
        let negotiation = |lines: &str| read(&format!("GET / HTTP/1.1\r\n{lines}\r\n")).unwrap().2;
        assert!(negotiation("").keep_alive && !negotiation("Connection: Close\r\n").keep_alive);
        let tags = negotiation("If-None-Match: a\r\nIf-None-Match: b\r\n").if_none_match;
        assert_eq!(tags.as_deref(), Some("a, b"));
        assert!(negotiation("Accept-Encoding: br, GZIP;q=0.5\r\n").accepts_gzip);
        assert!(!negotiation("Accept-Encoding: gzip;q=0, x\r\n").accepts_gzip);
        assert!(
            !read("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
                .unwrap()
                .2
                .keep_alive
        );
    }
}
