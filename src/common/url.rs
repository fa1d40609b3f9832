//! URL handling: redirect resolution, credentials in URLs and percent-encoding.

use crate::escape::{percent_decode, percent_encode};

/// Splits `url` into its scheme, its authority (`user@host:port`) and the rest. The scheme is empty if it is missing.
pub fn split(url: &str) -> (&str, &str, &str) {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    (scheme, authority, rest)
}

/// Resolves the link or redirect target `location` against `base` (RFC 3986 §5). Returns `None` unless the result is
/// an HTTP or HTTPS URL.
pub fn join(base: &str, location: &str) -> Option<String> {
    let location = location.split('#').next().unwrap_or_default();
    let (scheme, authority, path) = split(base);
    let path = path.split(['?', '#']).next().unwrap_or_default();
    let joined = if has_scheme(location) {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{scheme}://{authority}{location}")
    } else if location.starts_with('?') || location.is_empty() {
        format!("{scheme}://{authority}{path}{location}")
    } else {
        let dir = path.rsplit_once('/').map_or("", |(dir, _)| dir);
        format!(
            "{scheme}://{authority}{}",
            remove_dot_segments(&format!("{dir}/{location}"))
        )
    };
    let is_http = is_https(&joined) || split(&joined).0.eq_ignore_ascii_case("http");
    is_http.then_some(joined)
}

/// Returns `true` if `url` has the `https` scheme. Schemes are case-insensitive (RFC 3986 §3.1).
pub fn is_https(url: &str) -> bool {
    split(url).0.eq_ignore_ascii_case("https")
}

/// Returns `true` if `text` starts with a URL scheme and a colon.
fn has_scheme(text: &str) -> bool {
    text.split_once(':').is_some_and(|(scheme, _)| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme
                .bytes()
                .all(|c| c.is_ascii_alphanumeric() || b"+-.".contains(&c))
    })
}

/// Resolves the `.` and `..` segments of a URL path. The query is unchanged.
fn remove_dot_segments(path_and_query: &str) -> String {
    let (path, query) = path_and_query.split_at(path_and_query.find('?').unwrap_or(path_and_query.len()));
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/').skip(1) {
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        parts.push("");
    }
    format!("/{}{query}", parts.join("/"))
}

/// Splits `user:password@` off `url` (RFC 3986 §3.2.1). Returns the remaining URL and the percent-decoded
/// credentials.
pub fn split_userinfo(url: &str) -> (String, Option<Vec<u8>>) {
    let (scheme, authority, path) = split(url);
    match authority.rsplit_once('@').filter(|_| !scheme.is_empty()) {
        Some((user, host)) => (format!("{scheme}://{host}{path}"), Some(percent_decode(user))),
        None => (url.to_owned(), None),
    }
}

/// Percent-encodes the characters of `url` that are not allowed in an HTTP request line.
pub fn escape(url: &str) -> String {
    percent_encode(url, "!#$%&'()*+,/:;=?@[]")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_redirect_targets() {
        for (base, location, expected) in [
            ("http://h/a/b?c", "http://g/x", Some("http://g/x")),
            ("http://h/a/b?c", "https://g/x#f", Some("https://g/x")),
            ("https://h/a/b", "//g/x", Some("https://g/x")),
            ("http://h:80/a/b", "/x?y", Some("http://h:80/x?y")),
            ("http://h/a/b", "c", Some("http://h/a/c")),
            ("http://h/a/b", "../../../c?d=../e", Some("http://h/c?d=../e")),
            ("http://h/a/b/c", "..", Some("http://h/a/")),
            ("http://h/a/b/c", ".?d", Some("http://h/a/b/?d")),
            ("http://h", "c", Some("http://h/c")),
            ("http://h?q", "c", Some("http://h/c")),
            ("http://h/a?b", "?c", Some("http://h/a?c")),
            ("http://h/a", "file:///etc/passwd", None),
            ("http://h/a", "ftp://g/", None),
        ] {
            assert_eq!(join(base, location).as_deref(), expected, "{base} {location}");
        }
    }

    #[test]
    fn splits_and_decodes_userinfo() {
        for (url, rest, user) in [
            (
                "https://bob:p%40s%ZZ:@h:1/a@b",
                "https://h:1/a@b",
                Some("bob:p@s%ZZ:"),
            ),
            ("http://token@h", "http://h", Some("token")),
            ("git@h:a", "git@h:a", None),
            ("http://h/a?b=c@d", "http://h/a?b=c@d", None),
        ] {
            let expected = user.map(|user| user.as_bytes().to_vec());
            assert_eq!(split_userinfo(url), (rest.to_owned(), expected), "{url}");
        }
    }

    #[test]
    fn percent_encodes_unsafe_characters() {
        assert_eq!(escape("http://h/a b/ä?x=%20#y"), "http://h/a%20b/%C3%A4?x=%20#y");
    }
}
