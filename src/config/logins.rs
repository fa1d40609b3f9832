//! Redacts user names and passwords in URLs, so that they do not leak into output or logs.

use std::borrow::Cow;

/// Characters that end the authority part of a URL (RFC 3986 §3.2) or cannot appear in it.
const ENDS: [char; 5] = ['/', '?', '#', '"', '\\'];

/// Replaces the credentials of every URL in `text` with asterisks, as in `https://***@example.org`.
///
/// User names that are not secret, as in `ssh://git@example.org`, are kept. The number of characters does not
/// change.
pub fn without_logins(text: &str) -> Cow<'_, str> {
    if !text.contains("://") || !text.contains('@') {
        return text.into();
    }
    let mut shown = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("://") {
        let end = after.find(|c: char| c.is_whitespace() || ENDS.contains(&c));
        let (authority, behind) = after.split_at(end.unwrap_or(after.len()));
        shown.extend([before, "://"]);
        match authority.rsplit_once('@') {
            Some((login, host)) => shown.extend([&hidden(before, login), "@", host]),
            None => shown.push_str(authority),
        }
        rest = behind;
    }
    shown.push_str(rest);
    shown.into()
}

/// Masks the secret part of `userinfo`. For HTTP and HTTPS the user name is also masked, because it is often
/// a token.
fn hidden(scheme: &str, login: &str) -> String {
    let stars = |text: &str| "*".repeat(text.chars().count());
    match login.split_once(':') {
        _ if scheme.ends_with("http") || scheme.ends_with("https") => stars(login),
        Some((name, password)) => format!("{name}:{}", stars(password)),
        None => login.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_of_addresses_are_hidden() {
        for (text, shown) in [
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
            assert_eq!(without_logins(text), shown);
        }
    }
}
