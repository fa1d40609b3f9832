//! HTTP headers as text.

use ureq_proto::http::HeaderMap;

/// HTTP headers. Names are case-insensitive, and the headers of one name keep their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HttpHeaders(Vec<(String, String)>);

impl HttpHeaders {
    pub(super) fn new(map: &HeaderMap) -> HttpHeaders {
        let lines = map
            .iter()
            .map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into()));
        HttpHeaders(lines.collect())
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
}
