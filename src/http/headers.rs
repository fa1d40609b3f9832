//! HTTP headers, and the rules that derive the length of a body from them (RFC 9112 §6).

use super::Refusal;

/// HTTP headers in their original order. Names are case-insensitive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Headers(Vec<(String, String)>);

/// The way in which the end of an HTTP message body is determined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    /// The body has a `Content-Length` of this many bytes.
    Length(u64),
    /// `Transfer-Encoding: chunked`.
    Chunked,
    /// Neither `Content-Length` nor `Transfer-Encoding` is present.
    Unsaid,
}

impl Headers {
    pub(super) fn new(lines: &[httparse::Header<'_>]) -> Headers {
        let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        Headers(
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
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let same = move |line: &&(String, String)| line.0.eq_ignore_ascii_case(name);
        self.0.iter().filter(same).map(|line| line.1.as_str())
    }

    /// Joins the values of all headers called `name` into one comma-separated list (RFC 9110 §5.3).
    pub fn list(&self, name: &str) -> Option<String> {
        let lines: Vec<&str> = self.all(name).collect();
        (!lines.is_empty()).then(|| lines.join(", "))
    }

    /// Replaces all headers called `name` with a single header.
    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.0.retain(|line| !line.0.eq_ignore_ascii_case(name));
        self.0.push((name.into(), value.into()));
    }

    /// Returns whether a comma-separated header such as `Connection: keep-alive, Upgrade` contains `token`,
    /// ignoring case.
    pub fn has_word(&self, name: &str, word: &str) -> bool {
        self.all(name)
            .flat_map(|value| value.split(','))
            .any(|item| item.trim().eq_ignore_ascii_case(word))
    }

    /// Determines the body framing. Ambiguous headers are rejected, because they allow request smuggling
    /// through a proxy.
    pub(super) fn framing(&self, version: u8) -> Result<Framing, Refusal> {
        let (mut lengths, mut codings) = (self.all("content-length"), self.all("transfer-encoding"));
        match (lengths.next(), codings.next()) {
            (None, None) => Ok(Framing::Unsaid),
            (Some(length), None) if lengths.next().is_none() => match number(length) {
                Some(length) => Ok(Framing::Length(length)),
                None => Err(Refusal(400, "Content-Length is not a number")),
            },
            (None, Some(coding)) if codings.next().is_none() && version == 1 => {
                if coding.eq_ignore_ascii_case("chunked") {
                    Ok(Framing::Chunked)
                } else {
                    Err(Refusal(501, "Transfer-Encoding: only chunked is supported"))
                }
            }
            _ => Err(Refusal(
                400,
                "the length of the body is ambiguous: check Content-Length and Transfer-Encoding",
            )),
        }
    }
}

/// Parses a number that consists only of decimal digits. `str::parse` alone would also accept a sign.
pub(super) fn number(text: &str) -> Option<u64> {
    if text.bytes().all(|b| b.is_ascii_digit()) {
        text.parse().ok()
    } else {
        None
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn headers(lines: &[(&str, &str)]) -> Headers {
        Headers(
            lines
                .iter()
                .map(|(n, v)| (n.to_string(), v.to_string()))
                .collect(),
        )
    }

    #[test]
    fn lists_have_words() {
        let all = headers(&[("Connection", "keep-alive, Upgrade"), ("connection", "x")]);
        assert!(all.has_word("CONNECTION", "upgrade") && all.has_word("connection", "x"));
        assert!(!all.has_word("connection", "keep"));
        assert_eq!(all.get("connection"), Some("keep-alive, Upgrade"));
    }

    #[test]
    fn a_length_is_told_once() {
        let (cl, te) = ("Content-Length", "Transfer-Encoding");
        let framing = |lines: &[(&str, &str)], version| headers(lines).framing(version).map_err(|r| r.0);
        assert_eq!(framing(&[], 1), Ok(Framing::Unsaid));
        assert_eq!(framing(&[(cl, "12")], 1), Ok(Framing::Length(12)));
        assert_eq!(framing(&[(te, "Chunked")], 1), Ok(Framing::Chunked));
        assert_eq!(framing(&[(te, "gzip, chunked")], 1), Err(501));
        for wrong in ["+1", "-1", "1, 1", "0x1", "", " ", "99999999999999999999", "1 "] {
            assert_eq!(framing(&[(cl, wrong)], 1), Err(400), "{wrong:?}");
        }
        assert_eq!(framing(&[(cl, "1"), (cl, "1")], 1), Err(400));
        assert_eq!(framing(&[(cl, "1"), (te, "chunked")], 1), Err(400));
        assert_eq!(framing(&[(te, "chunked"), (te, "chunked")], 1), Err(400));
        assert_eq!(framing(&[(te, "chunked")], 0), Err(400));
    }
}
