//! Generates the login of a copy's domain, which leaves the `Authorization` header to the application.
//!
//! A request has the user name and password either as HTTP basic authentication or in a cookie, which a successful
//! basic authentication sets. Caddy checks both against the password's hash, so a node stores no further secret, and a
//! new password ends all sessions. Caddy redacts both headers in its logs, and removes the login before it forwards a
//! request.

use std::collections::BTreeMap;

use rustc_serialize::base64::{STANDARD, ToBase64};

use super::caddy_site::{basic_auth, block};

const COOKIE: &str = "__Host-copy-login";
const COOKIE_ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age=2592000";
/// Sets the cookie without a request to the application. The form has this path too.
const LOGIN_PATH: &str = "/.copy-login";
/// The Caddyfile has this page as one line between backticks.
const FORM: &str = include_str!("copy_login.html");
/// The beginnings of the statements that serve no content, and that must also apply outside the login.
const SITE_STATEMENTS: [&str; 7] = ["@", "bind ", "handle_errors ", "log ", "map ", "root ", "tls "];

/// Puts the login before the `directives` of a site.
///
/// `route` fixes the order of the login's steps. Caddy would run another `handle` or `route` block before it, so the
/// directives move into a `handle` block behind those steps, where Caddy sorts them as usual.
pub(super) fn protect(directives: &str, passwords: &BTreeMap<String, String>) -> String {
    let (mut outer, mut inner) = (String::new(), String::new());
    let (mut depth, mut is_outer) = (0_usize, false);
    for line in directives.lines() {
        let words = Vec::from_iter(line.split_whitespace().take_while(|word| !word.starts_with('#')));
        if depth == 0 {
            let statement = words.join(" ") + " ";
            is_outer = SITE_STATEMENTS.iter().any(|start| statement.starts_with(start));
        }
        depth = (depth + usize::from(words.last() == Some(&"{")))
            .saturating_sub(usize::from(words.first() == Some(&"}")));
        *(if is_outer { &mut outer } else { &mut inner }) += &format!("{line}\n");
    }
    block("route", &(login_steps(passwords) + &block("handle", &inner))) + &refusal() + &outer
}

/// `basicauth` gets only the logins of known users, because it spends most of a second on an unknown one.
///
/// Caddy 2.6 takes an empty replacement for a missing one, so the cookie is replaced with an empty group.
fn login_steps(passwords: &BTreeMap<String, String>) -> String {
    let users = Vec::from_iter(passwords.keys().map(|user| encoded_user_pattern(user))).join("|");
    let login = format!("((?:{users})[A-Za-z0-9+/=]*)");
    let basic_auth = basic_auth(passwords);
    format!(
        r#"@login_cookie header_regexp login_cookie Cookie "(?:^|; *){COOKIE}={login}"
@login_header header_regexp login_header Authorization "^(?i:basic) {login}$"
vars service_authorization {{http.request.header.Authorization}}
vars @login_cookie copy_login {{re.login_cookie.1}}
vars @login_header copy_login {{re.login_header.1}}
request_header Authorization "Basic {{http.vars.copy_login}}"
{basic_auth}request_header Authorization {{http.vars.service_authorization}}
header @login_header +Set-Cookie "{COOKIE}={{http.vars.copy_login}}; {COOKIE_ATTRIBUTES}"
# Remove the login from the request.
request_header @login_header -Authorization
@empty_authorization not header_regexp Authorization .
request_header @empty_authorization -Authorization
request_header Cookie "^{COOKIE}=[^;]*;? *|; *{COOKIE}=[^;]*()" "$1"
@empty_cookie not header_regexp Cookie .
request_header @empty_cookie -Cookie
# A shared cache must not serve the response to visitors without a login.
header +Cache-Control private
respond {LOGIN_PATH} 204
"#
    )
}

/// A browser gets only the form. After its own dialog, it would add `Authorization` to the application's requests.
fn refusal() -> String {
    let form = Vec::from_iter(FORM.lines().map(str::trim)).join(" ");
    let response = format!(
        r#"@browser header Sec-Fetch-Mode *
header @browser -WWW-Authenticate
header Content-Type "text/html; charset=utf-8"
header Cache-Control no-store
respond `{form}` 401
"#
    );
    let refused = "@login_refused vars {http.error.status_code} 401\n".to_owned();
    block(
        "handle_errors",
        &(refused + &block("route @login_refused", &response)),
    )
}

/// Returns a regular expression for the start of `USER:PASSWORD` in Base64. One of its characters can depend on both
/// the colon and the password.
fn encoded_user_pattern(user: &str) -> String {
    let prefix = format!("{user}:").into_bytes();
    let length = (prefix.len() * 8).div_ceil(6);
    let encode = |next: u8| [&prefix[..], &[next]].concat().to_base64(STANDARD);
    let mut variants = Vec::from_iter((0..=u8::MAX).map(|next| regex::escape(&encode(next)[..length])));
    variants.dedup();
    variants.join("|")
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn only_the_exact_user_name_matches_whatever_the_password_is() {
        for user in ["qa", "dev", "demo", "preview"] {
            let pattern = Regex::new(&format!("^(?:{})", encoded_user_pattern(user))).unwrap();
            let matches = |login: String| pattern.is_match(&login.as_bytes().to_base64(STANDARD));
            for password in ["", "0f", "secret", "ÿ"] {
                assert!(matches(format!("{user}:{password}")), "{user} {password}");
                for other in [format!("{user};"), format!("{user}9"), user.to_uppercase()] {
                    assert!(!matches(format!("{other}:{password}")), "{other} {password}");
                }
            }
        }
    }

    #[test]
    fn every_handler_of_the_owner_is_behind_the_login() {
        let own = "tls { # own\n  dns example\n}\n@files path /files/*\nhandle @files {\n  log_skip\n}\nlog\nlog_skip\n";
        let text = protect(own, &[("preview".into(), "hash".into())].into());
        let inner = "\thandle {\n\t\thandle @files {\n\t\t  log_skip\n\t\t}\n\t\tlog_skip\n\t}\n}\n";
        assert!(text.contains(inner), "{text}");
        assert!(text.ends_with("}\ntls { # own\n  dns example\n}\n@files path /files/*\nlog\n"));
    }
}
