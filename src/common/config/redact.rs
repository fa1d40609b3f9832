//! Redacts user names and passwords in URLs, so that they do not leak into output or logs.

use std::borrow::Cow;

/// Characters that end the authority part of a URL (RFC 3986 §3.2) or cannot appear in it.
const AUTHORITY_TERMINATORS: [char; 5] = ['/', '?', '#', '"', '\\'];

/// Replaces the credentials of every URL in `text` with asterisks, as in `https://***@example.org`.
///
/// User names that are not secret, as in `ssh://git@example.org`, are kept. The result has the same number of
/// characters as `text`.
pub fn redact_url_credentials(text: &str) -> Cow<'_, str> {
    if !text.contains("://") || !text.contains('@') {
        return text.into();
    }
    let mut redacted = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("://") {
        let end = after.find(|c: char| c.is_whitespace() || AUTHORITY_TERMINATORS.contains(&c));
        let (authority, remainder) = after.split_at(end.unwrap_or(after.len()));
        redacted.extend([before, "://"]);
        match authority.rsplit_once('@') {
            Some((userinfo, host)) => redacted.extend([&mask_userinfo(before, userinfo), "@", host]),
            None => redacted.push_str(authority),
        }
        rest = remainder;
    }
    redacted.push_str(rest);
    redacted.into()
}

/// Replaces the secret part of a URL's `user:password` component with asterisks. For HTTP and HTTPS, the user
/// name is also replaced, because it is often an access token.
fn mask_userinfo(scheme: &str, userinfo: &str) -> String {
    let stars = |text: &str| "*".repeat(text.chars().count());
    match userinfo.split_once(':') {
        _ if scheme.ends_with("http") || scheme.ends_with("https") => stars(userinfo),
        Some((name, password)) => format!("{name}:{}", stars(password)),
        None => userinfo.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_credentials_in_urls() {
        for (text, redacted) in [
            ("!Tar http://ci:pw@h:1/a.tar", "!Tar http://*****@h:1/a.tar"),
            (
                "a https://token@h, then https://a:b@c@d/e@f",
                "a https://*****@h, then https://*****@d/e@f",
            ),
            ("git+https://ä:b@h", "git+https://***@h"),
            (
                "postgres://app:pw@h/db ssh://git@h/r",
                "postgres://app:**@h/db ssh://git@h/r",
            ),
            ("http://h/a@b?c=http://x:y@z", "http://h/a@b?c=http://***@z"),
            (
                "mail ann@example.org, see http://h/",
                "mail ann@example.org, see http://h/",
            ),
            ("\"http://h\" ann@b ://", "\"http://h\" ann@b ://"),
        ] {
            assert_eq!(redact_url_credentials(text), redacted);
        }
    }
}
