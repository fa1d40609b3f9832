//! The HTTP request type and the parser for request heads (RFC 9112 §2 to §5).

use std::fmt;

use ureq_proto::Error;
use ureq_proto::http::Version;
use ureq_proto::server::Reply;
use ureq_proto::server::state::RecvRequest;

use super::{HttpHeaders, HttpRejection, HttpResponse};

pub(super) const MAX_HEADERS: usize = 100;

const TOO_MANY_HEADERS: HttpRejection =
    HttpRejection(431, "the request has too many headers (the limit is 100)");
const MALFORMED_HEAD: HttpRejection = HttpRejection(
    400,
    "the request line or the headers are malformed; percent-encode the URL, and use plain HTTP instead of HTTPS",
);
const MALFORMED_PATH: HttpRejection = HttpRejection(
    400,
    "the request path is malformed; it must start with /, use valid percent-encoding, and \
     contain no . or .. segments, encoded slashes or control characters",
);
const AMBIGUOUS_LENGTH: HttpRejection = HttpRejection(
    400,
    "the length of the body is ambiguous; send either one number in Content-Length, or (with HTTP/1.1) Transfer-Encoding: chunked",
);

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
    fn new(request: &HttpRequest, version: Version) -> NegotiatedResponseOptions {
        let headers = &request.headers;
        let get = |name| headers.get(name).map(str::to_owned);
        let accepts = |item: &str| {
            let (name, quality) = item.split_once(';').unwrap_or((item, ""));
            let refused = ["q=0", "q=0.0", "q=0.00", "q=0.000"].contains(&quality.trim());
            name.trim().eq_ignore_ascii_case("gzip") && !refused
        };
        NegotiatedResponseOptions {
            head_only: request.method == HttpMethod::Head,
            keep_alive: version == Version::HTTP_11 && !headers.has_token("connection", "close"),
            is_http_1_0: version == Version::HTTP_10,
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
                    && version == Version::HTTP_11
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

/// Parses a complete request head. The `Reply` decodes the body.
pub(super) fn parse(
    head: &[u8],
) -> Result<(HttpRequest, Reply<RecvRequest>, NegotiatedResponseOptions), HttpRejection> {
    let mut reply = Reply::new().map_err(|_| MALFORMED_HEAD)?;
    // The body of a HEAD request would otherwise be parsed as the next request.
    reply.force_recv_body();
    let (_, parsed) = reply.try_request(head).map_err(|e| head_rejection(&e, head))?;
    let parsed = parsed.ok_or(MALFORMED_HEAD)?;
    if parsed.headers().len() > MAX_HEADERS {
        return Err(TOO_MANY_HEADERS);
    }
    let Some((_, method)) = HttpMethod::ALL.iter().find(|(name, _)| parsed.method() == *name) else {
        return Err(HttpRejection(
            501,
            "the HTTP method is not supported; use a standard method such as GET or POST",
        ));
    };
    let mut headers = HttpHeaders::new(parsed.headers());
    // A request without `Host` is accepted, contrary to RFC 9112 §3.2, because hand-written health checks
    // often omit it.
    if headers.get_all("host").count() > 1 {
        return Err(HttpRejection(400, "the request has more than one Host header"));
    }
    // ureq-proto accepts a repeated length, which a proxy may read differently.
    let length = headers.get_joined("content-length").unwrap_or_default();
    if length.contains(',') {
        return Err(AMBIGUOUS_LENGTH);
    }
    // The host of an absolute-form target (`http://HOST/PATH`) overrides the `Host` header (RFC 9112 §3.2.2).
    let target = parsed.uri();
    if let Some(host) = target.authority().map(|authority| authority.as_str()) {
        if !matches!(target.scheme_str(), Some("http" | "https")) || host.contains('@') {
            return Err(MALFORMED_PATH);
        }
        headers.set("Host", host);
    }
    let request = HttpRequest {
        method: *method,
        path: decoded_path(target.path()).ok_or(MALFORMED_PATH)?,
        query: target.query().unwrap_or_default().to_owned(),
        headers,
        body: Vec::new(),
    };
    let negotiation = NegotiatedResponseOptions::new(&request, parsed.version());
    Ok((request, reply, negotiation))
}

fn head_rejection(error: &Error, head: &[u8]) -> HttpRejection {
    // ureq-proto reports another version like any syntax error.
    let version = head.split(u8::is_ascii_whitespace).nth(2).unwrap_or_default();
    match error {
        _ if version.starts_with(b"HTTP/") && !matches!(version, b"HTTP/1.0" | b"HTTP/1.1") => {
            HttpRejection(505, "only HTTP/1.1 and 1.0 are supported")
        }
        Error::HttpParseFail(_) => MALFORMED_HEAD,
        Error::HttpParseTooManyHeaders => TOO_MANY_HEADERS,
        Error::UnsupportedTransferCoding => {
            HttpRejection(501, "Transfer-Encoding: only chunked is supported")
        }
        _ => AMBIGUOUS_LENGTH,
    }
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

    fn read(text: &str) -> Result<(HttpRequest, Reply<RecvRequest>, NegotiatedResponseOptions), u16> {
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
            ("G#$%&'T / HTTP/1.1\r\n\r\n", 501),
        ] {
            assert_eq!(read(text).map(|_| ()), Err(status), "{text:?}");
        }
        for (count, expected) in [
            (MAX_HEADERS, Ok(())),
            (MAX_HEADERS + 1, Err(431)),
            (1000, Err(431)),
        ] {
            let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(count));
            assert_eq!(read(&many).map(|_| ()), expected, "{count}");
        }
    }

    /// Ambiguous headers allow request smuggling through a proxy.
    #[test]
    fn rejects_ambiguous_body_length() {
        let status = |version: &str, lines: &[&str]| {
            read(&format!(
                "POST / HTTP/{version}\r\n{}\r\n\r\n",
                lines.join("\r\n")
            ))
            .map(|_| ())
        };
        let length = "Content-Length: 1";
        let chunked = "Transfer-Encoding: Chunked";
        assert_eq!(status("1.1", &[length]), Ok(()));
        assert_eq!(status("1.1", &[chunked]), Ok(()));
        assert_eq!(status("1.1", &["Transfer-Encoding: gzip, chunked"]), Err(501));
        for invalid in ["+1", "-1", "1, 1", "1 1", "0x1", "", " ", "99999999999999999999"] {
            assert_eq!(
                status("1.1", &[&format!("Content-Length: {invalid}")]),
                Err(400),
                "{invalid:?}"
            );
        }
        assert_eq!(status("1.1", &[length, length]), Err(400));
        assert_eq!(status("1.1", &[length, chunked]), Err(400));
        assert_eq!(status("1.1", &[chunked, chunked]), Err(400));
        assert_eq!(status("1.1", &["Transfer-Encoding: identity"]), Err(400));
        assert_eq!(status("1.0", &[chunked]), Err(400));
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
