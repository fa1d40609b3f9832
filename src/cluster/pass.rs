//! Authenticates HTTP requests with the cluster key.
//!
//! | header | sent by | valid for |
//! |---|---|---|
//! | `Authorization: Cluster CHALLENGE.MAC` | command-line tools | one request, once; the 401 response to the unsigned request supplies the challenge ([`AuthChallenges`]) |
//! | `Authorization: Cluster SECONDS.MAC` | command-line tools | requests with the same method, path and body; used for reads, and for writes if the client or daemon is release 0.9 |
//! | `Cluster-Login: SECONDS.MAC` | the web UI | all requests, for several hours |
//! | `Cluster-Schedule: MAC` | other daemons | one schedule |
//!
//! `SECONDS` is the expiry as Unix time. The login token is not a cookie, because browsers send cookies to
//! every port of a host and so to every other site on it. `/live.js` stores the token where only pages served
//! from the same port can read it.

use std::net::SocketAddr;

use rustc_serialize::hex::ToHex;

use super::{Challenges, Key, Now, CODE};
use crate::http::{Request, Response};

/// MAC domain of HTTP requests and logins. Packets and schedule fetches use different domains.
const PURPOSE: &str = "verwalter-http";
const SCHEDULE: &str = "verwalter-fetch";
/// The scheme prefix in the `Authorization` and `WWW-Authenticate` headers.
const SCHEME: &str = "Cluster ";
/// The header in which the web UI sends its login token.
const LOGIN: &str = "Cluster-Login";
/// The header that authenticates a daemon's request to fetch a schedule.
pub const FETCH: &str = "Cluster-Schedule";

/// Lifetime of a web UI login token.
const SESSION: u64 = 12 * 3600;

/// The parts of an HTTP request that its signature covers.
#[derive(Debug, Clone, Copy)]
pub struct Asked<'a> {
    /// The HTTP method, such as `POST`.
    pub method: &'a str,
    /// The request path, without percent-encoding.
    pub path: &'a str,
    /// The complete request body.
    pub body: &'a [u8],
}

/// Returns the `Authorization` header value for one request. `validity` is either a challenge or an expiry as
/// Unix time in seconds.
pub fn for_request(key: &Key, asked: Asked<'_>, terms: &str) -> String {
    format!(
        "{SCHEME}{terms}.{}",
        key.code(PURPOSE, &asked.message(terms)).to_hex()
    )
}

/// Extracts the challenge from a `WWW-Authenticate` header value.
///
/// Rejects any value that is not shaped like a challenge. Otherwise an untrusted server could send an expiry
/// time and obtain a signature with a lifetime of its choice.
pub fn challenge(value: &str) -> Option<&str> {
    let is_plain = |text: &&str| {
        text.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    value
        .strip_prefix(SCHEME)
        .filter(is_plain)
        .filter(|text| text.contains('-'))
}

/// Returns the [`SCHEDULE_HEADER`] value for the schedule with the given hash.
///
/// The token has no expiry, so it does not depend on synchronized clocks. A replay only returns a schedule
/// that was already sent.
pub fn for_schedule(key: &Key, hash: &str) -> String {
    key.code(SCHEDULE, hash.as_bytes()).to_hex()
}

/// Returns true if `request` has a valid token for the schedule with the given hash.
pub fn fetches(keys: &[Key], request: &Request, hash: &str) -> bool {
    let code = request.headers.get(FETCH).map(unhex).unwrap_or_default();
    let sealed = [hash.as_bytes(), &code].concat();
    keys.iter().any(|key| key.open(SCHEDULE, &sealed).is_some())
}

/// Returns the URL that logs a browser in to the web UI. `/live.js` stores the token from the URL fragment.
/// `now` is Unix time in seconds.
pub fn login(key: &Key, address: SocketAddr, now: u64) -> String {
    format!("http://{address}/#pass={}", for_browser(key, now + SESSION))
}

/// Returns a [`LOGIN_HEADER`] value that is valid until `expiry`, a Unix time in seconds.
fn for_browser(key: &Key, until: u64) -> String {
    let until = until.to_string();
    format!("{until}.{}", key.code(PURPOSE, until.as_bytes()).to_hex())
}

/// Authenticates a request that reads secrets. Every request is allowed if the cluster has no key.
///
/// The error is a 401 response that explains how to authenticate.
pub fn authenticate(keys: &[Key], request: &Request, now: Now) -> Result<(), Response> {
    if keys.is_empty() {
        return Ok(());
    }
    let passed = check(keys, request).and_then(|terms| in_time(terms, now));
    passed.map_err(|why| Response::error(401, why).header("WWW-Authenticate", SCHEME.trim_end()))
}

/// Authenticates a request that changes state. Every request is allowed if the cluster has no key.
///
/// Call this only once per request, because it consumes the request's challenge. The error is a 401 response
/// with an explanation and a new challenge.
pub fn admit(keys: &[Key], challenges: &mut Challenges, request: &Request, now: Now) -> Result<(), Response> {
    if keys.is_empty() {
        return Ok(());
    }
    let passed = check(keys, request).and_then(|terms| match terms.contains('-') {
        true => challenges.answer(terms, now),
        false => in_time(terms, now),
    });
    passed.map_err(|why| {
        let challenge = challenges.next(now);
        Response::error(401, why).header("WWW-Authenticate", format!("{SCHEME}{challenge}"))
    })
}

/// Verifies the signature of `request` against `keys` and returns the challenge or expiry that was signed.
/// The error is a message for the user.
fn check<'a>(keys: &[Key], request: &'a Request) -> Result<&'a str, &'static str> {
    let authorization = request.headers.get("authorization");
    let header = authorization.and_then(|value| value.strip_prefix(SCHEME));
    let pass = header.or(request.headers.get(LOGIN)).ok_or(
        "this request requires the cluster key; pass --cluster-key FILE to cantal or verwalter, or for a browser run cantal login or verwalter login",
    )?;
    let (terms, code) = pass.split_once('.').unwrap_or_default();
    let asked = Asked {
        method: &request.method.to_string(),
        path: &request.path,
        body: &request.body,
    };
    let message = match header {
        Some(_) => asked.message(terms),
        None => terms.into(),
    };
    let sealed = [message, unhex(code)].concat();
    match keys.iter().any(|key| key.open(PURPOSE, &sealed).is_some()) {
        true => Ok(terms),
        false => Err(
            "invalid request signature: the request was signed with a different cluster key or modified in transit; check --cluster-key",
        ),
    }
}

fn in_time(until: &str, now: Now) -> Result<(), &'static str> {
    match until.parse::<u64>().is_ok_and(|until| until >= now.wall / 1000) {
        true => Ok(()),
        false => Err(
            "the login or request has expired; log in again, and check that the clocks of the client and the node are synchronized",
        ),
    }
}

impl Asked<'_> {
    fn message(&self, terms: &str) -> Vec<u8> {
        [
            format!("{terms} {} {}\n", self.method, self.path).as_bytes(),
            self.body,
        ]
        .concat()
    }
}

/// Decodes a hexadecimal MAC. Returns an empty vector if `text` is malformed or has the wrong length.
fn unhex(text: &str) -> Vec<u8> {
    let digits = text.as_bytes().chunks(2).map(|pair| {
        let pair = std::str::from_utf8(pair).ok().filter(|pair| pair.len() == 2)?;
        u8::from_str_radix(pair, 16).ok()
    });
    let bytes: Option<Vec<u8>> = digits.collect();
    bytes.filter(|bytes| bytes.len() == CODE).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASKED: Asked<'_> = Asked {
        method: "POST",
        path: "/v1/action",
        body: b"5",
    };

    fn request(header: (&str, &str), body: &[u8]) -> Request {
        Request {
            method: crate::http::Method::Post,
            path: "/v1/action".into(),
            query: String::new(),
            headers: crate::http::headers(&[header]),
            body: body.into(),
        }
    }

    fn second(wall: u64) -> Now {
        let steady = crate::sys::monotonic::millis();
        Now {
            wall: wall * 1000,
            steady,
        }
    }

    #[test]
    fn a_program_may_do_what_the_key_was_used_for() {
        let (key, old) = (
            Key::new(b"correct horse battery"),
            Key::new(b"the key before that"),
        );
        let pass = for_request(&old, ASKED, "100");
        let may = |keys: &[Key], pass: &str, body: &[u8], now| {
            authenticate(keys, &request(("Authorization", pass), body), second(now)).is_ok()
        };
        let keys = [key.clone(), old.clone()];
        assert!(may(&keys, &pass, b"5", 100));
        assert!(!may(&keys, &pass, b"6", 100), "another body");
        let path = Asked {
            path: "/v1/x",
            ..ASKED
        };
        assert!(
            !may(&keys, &for_request(&old, path, "100"), b"5", 100),
            "another path"
        );
        assert!(!may(&keys, &pass, b"5", 101), "too late");
        assert!(!may(&keys[..1], &pass, b"5", 100), "a key that is gone");
        assert!(
            !may(&keys, &pass.replace("100.", "200."), b"5", 100),
            "a longer life"
        );
        let login = format!("Cluster {}", for_browser(&key, 100));
        assert!(!may(&keys, &login, b"5", 100), "a login");
    }

    #[test]
    fn a_request_with_a_challenge_counts_once_and_here() {
        let keys = [Key::new(b"correct horse battery")];
        let [mut here, mut there] = [(); 2].map(|()| Challenges::new().unwrap());
        let may = |challenges: &mut Challenges, pass: &str| {
            admit(
                &keys,
                challenges,
                &request(("Authorization", pass), b"5"),
                second(100),
            )
            .is_ok()
        };
        // A release 0.9 client ignores challenges and signs an expiry time.
        let older = for_request(&keys[0], ASKED, "100");
        assert!(may(&mut here, &older) && may(&mut here, &older));
        let challenge = here.next(second(100));
        let pass = for_request(&keys[0], ASKED, &challenge);
        there.next(second(100));
        assert!(!may(&mut there, &pass));
        assert!(may(&mut here, &pass) && !may(&mut here, &pass));
        // Removing any part of the challenge invalidates the signature.
        let (number, process) = challenge.split_once('-').unwrap();
        for shorter in [number, process, &challenge[1..]] {
            assert!(!may(&mut here, &pass.replace(&challenge, shorter)), "{shorter}");
        }
        assert!(authenticate(&keys, &request(("Authorization", &pass), b"5"), second(0)).is_err());
        assert_eq!(
            super::challenge(&format!("Cluster {challenge}")),
            Some(&*challenge)
        );
        for other in [
            "Basic 1-a",
            "Cluster 9999999999",
            "Cluster 99 POST /v1/a-b",
            "Cluster ",
        ] {
            assert_eq!(super::challenge(other), None);
        }
    }

    #[test]
    fn a_browser_may_do_everything_for_some_time() {
        let key = Key::new(b"correct horse battery");
        let may = |login: &str, now| {
            authenticate(
                std::slice::from_ref(&key),
                &request((LOGIN, login), b"5"),
                second(now),
            )
            .is_ok()
        };
        let login = for_browser(&key, 100);
        assert!(may(&login, 100) && !may(&login, 101));
        for wrong in ["", "100.", "100.é", "999.00", "."] {
            assert!(!may(wrong, 0), "{wrong}");
        }
    }

    #[test]
    fn a_machine_fetches_the_schedule_that_it_was_told_of() {
        let key = Key::new(b"correct horse battery");
        let may = |value: &str, hash| {
            let request = Request {
                method: crate::http::Method::Get,
                path: "/v1/schedule".into(),
                query: String::new(),
                headers: crate::http::headers(&[(FETCH, value)]),
                body: Vec::new(),
            };
            fetches(std::slice::from_ref(&key), &request, hash)
        };
        let pass = for_schedule(&key, "5e1f");
        assert!(may(&pass, "5e1f") && !may(&pass, "5e20"));
        assert!(!may(&for_browser(&key, 100), "5e1f") && !may("", ""));
    }
}
