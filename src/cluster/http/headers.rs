//! HTTP headers, and the rules that derive the length of a body from them (RFC 9112 §6).

use super::HttpRejection;

/// HTTP headers in their original order. Names are case-insensitive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HttpHeaders(Vec<(String, String)>);

/// The way in which the end of an HTTP message body is determined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HttpBodyFraming {
    /// The body has a `Content-Length` of this many bytes.
    Length(u64),
    /// `Transfer-Encoding: chunked`.
    Chunked,
    /// Neither `Content-Length` nor `Transfer-Encoding` is present.
    Unspecified,
}

impl HttpHeaders {
    pub(super) fn new(lines: &[httparse::Header<'_>]) -> HttpHeaders {
        let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        HttpHeaders(
            lines
                .iter()
                .map(|line| (line.name.to_owned(), text(line.value)))
                .collect(),
        )
    }

    /// Returns the value of the first header called `name`.
    pub fn get(&self, name: &str) -> Option<&str> {
        let mut lines = self.0.iter();
        let line = lines.find(|line| line.0.eq_ignore_ascii_case(name))?;
        Some(&line.1)
    }

    /// Returns the values of all headers called `name`.
    pub fn get_all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let same = move |line: &&(String, String)| line.0.eq_ignore_ascii_case(name);
        self.0.iter().filter(same).map(|line| line.1.as_str())
    }

    /// Joins the values of all headers called `name` into one comma-separated list (RFC 9110 §5.3).
    pub fn get_joined(&self, name: &str) -> Option<String> {
        let lines: Vec<&str> = self.get_all(name).collect();
        (!lines.is_empty()).then(|| lines.join(", "))
    }

    /// Replaces all headers called `name` with a single header.
    pub fn set(&mut self, name: &str, value: &str) {
        self.remove(name);
        self.0.push((name.into(), value.into()));
    }

    pub fn remove(&mut self, name: &str) {
        self.0.retain(|line| !line.0.eq_ignore_ascii_case(name));
    }

    /// Returns whether a comma-separated header such as `Connection: keep-alive, Upgrade` contains `token`,
    /// ignoring case.
    pub fn has_token(&self, name: &str, token: &str) -> bool {
        self.get_all(name)
            .flat_map(|value| value.split(','))
            .any(|item| item.trim().eq_ignore_ascii_case(token))
    }

    /// Determines from the headers how the end of the message body is marked. Ambiguous headers are rejected,
    /// because they allow request smuggling through a proxy.
    pub(super) fn framing(&self, version: u8) -> Result<HttpBodyFraming, HttpRejection> {
        let (mut lengths, mut codings) = (self.get_all("content-length"), self.get_all("transfer-encoding"));
        match (lengths.next(), codings.next()) {
            (None, None) => Ok(HttpBodyFraming::Unspecified),
            (Some(length), None) if lengths.next().is_none() => match parse_decimal(length) {
                Some(length) => Ok(HttpBodyFraming::Length(length)),
                None => Err(HttpRejection(400, "Content-Length is not a number")),
            },
            (None, Some(coding)) if codings.next().is_none() && version == 1 => {
                if coding.eq_ignore_ascii_case("chunked") {
                    Ok(HttpBodyFraming::Chunked)
                } else {
                    Err(HttpRejection(501, "Transfer-Encoding: only chunked is supported"))
                }
            }
            _ => Err(HttpRejection(
                400,
                "the length of the body is ambiguous: send exactly one header, either Content-Length or \
                 (with HTTP/1.1) Transfer-Encoding",
            )),
        }
    }
}

/// Parses a number that consists only of decimal digits. `str::parse` alone would also accept a sign.
pub(super) fn parse_decimal(text: &str) -> Option<u64> {
    if text.bytes().all(|b| b.is_ascii_digit()) {
        text.parse().ok()
    } else {
        None
    }
}

/// Creates headers from pairs of a name and a value.
pub fn headers(lines: &[(&str, &str)]) -> HttpHeaders {
    HttpHeaders(
        lines
            .iter()
            .map(|(n, v)| (n.to_string(), v.to_string()))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_tokens_in_list_headers() {
        let all = headers(&[("Connection", "keep-alive, Upgrade"), ("connection", "x")]);
        assert!(all.has_token("CONNECTION", "upgrade") && all.has_token("connection", "x"));
        assert!(!all.has_token("connection", "keep"));
        assert_eq!(all.get("connection"), Some("keep-alive, Upgrade"));
    }

    #[test]
    fn rejects_ambiguous_body_length() {
        let (cl, te) = ("Content-Length", "Transfer-Encoding");
        let framing = |lines: &[(&str, &str)], version| headers(lines).framing(version).map_err(|r| r.0);
        assert_eq!(framing(&[], 1), Ok(HttpBodyFraming::Unspecified));
        assert_eq!(framing(&[(cl, "12")], 1), Ok(HttpBodyFraming::Length(12)));
        assert_eq!(framing(&[(te, "Chunked")], 1), Ok(HttpBodyFraming::Chunked));
        assert_eq!(framing(&[(te, "gzip, chunked")], 1), Err(501));
        for invalid in ["+1", "-1", "1, 1", "0x1", "", " ", "99999999999999999999", "1 "] {
            assert_eq!(framing(&[(cl, invalid)], 1), Err(400), "{invalid:?}");
        }
        assert_eq!(framing(&[(cl, "1"), (cl, "1")], 1), Err(400));
        assert_eq!(framing(&[(cl, "1"), (te, "chunked")], 1), Err(400));
        assert_eq!(framing(&[(te, "chunked"), (te, "chunked")], 1), Err(400));
        assert_eq!(framing(&[(te, "chunked")], 0), Err(400));
    }
}
