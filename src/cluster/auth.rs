//! Authenticates HTTP requests with the cluster key.
//!
//! | header | sent by | valid for |
//! |---|---|---|
//! | `Authorization: Cluster CHALLENGE.MAC` | command-line tools | one request, once; the 401 response to the unsigned request supplies the challenge ([`AuthChallengeIssuer`]) |
//! | `Authorization: Cluster SECONDS.MAC` | command-line tools, other daemons | reads and idempotent reports with the same method, path and body |
//! | `Cluster-Login: SECONDS.MAC` | the web UI | all requests to both daemons on every node, for several hours |
//! | `Cluster-Schedule: MAC` | other daemons | one schedule |
//!
//! `SECONDS` is the expiry as Unix time. The web UI's login token is not a cookie, because browsers send
//! cookies to every port of a host, and therefore to every other site on that host. The web UI script
//! `/live.js` stores the token in the browser so that only pages served from the same port can read it.

use std::net::SocketAddr;
use std::time::Duration;

use rustc_serialize::hex::{FromHex, ToHex};
use sys::time::UnixTime;

use crate::http::{HttpRequest, HttpResponse};
pub use crate::{AuthChallengeIssuer, ClockReading, ClusterSecretKey, MAC_LEN};

/// The domain separation string that is included in the MAC of HTTP requests and web UI logins. UDP packets
/// and requests for a schedule use different strings, so a MAC for one use is not valid for another.
const HTTP_MAC_PURPOSE: &str = "verwalter-http";
const SCHEDULE_MAC_PURPOSE: &str = "verwalter-fetch";
/// The scheme prefix in the `Authorization` and `WWW-Authenticate` headers.
const AUTH_SCHEME: &str = "Cluster ";
/// The header in which the web UI sends its login token.
pub const LOGIN_HEADER: &str = "Cluster-Login";
/// The HTTP header with which one verwalter daemon authenticates its request to download the cluster's
/// schedule from another.
pub const SCHEDULE_HEADER: &str = "Cluster-Schedule";

/// Lifetime of a web UI login token.
pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// The parts of an HTTP request that its signature covers.
#[derive(Debug, Clone, Copy)]
pub struct SignedRequestParts<'a> {
    /// The HTTP method, such as `POST`.
    pub method: &'a str,
    /// The request path, without percent-encoding.
    pub path: &'a str,
    /// The complete request body.
    pub body: &'a [u8],
}

/// Returns the `Authorization` header value for one request. `validity` limits when the signature is
/// accepted. It is either a single-use challenge from the server, or an expiry as Unix time in seconds.
pub fn sign_request(key: &ClusterSecretKey, parts: SignedRequestParts<'_>, validity: &str) -> String {
    format!(
        "{AUTH_SCHEME}{validity}.{}",
        key.compute_mac(HTTP_MAC_PURPOSE, &parts.signed_bytes(validity))
            .to_hex()
    )
}

/// Extracts the challenge from a `WWW-Authenticate` header value.
///
/// Returns `None` if the value does not have the format of a challenge. Without this check, an untrusted
/// server could send an expiry time in place of the challenge, and obtain a signature with a lifetime of its
/// choice.
pub fn parse_challenge(value: &str) -> Option<&str> {
    let is_plain = |text: &&str| {
        text.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    value
        .strip_prefix(AUTH_SCHEME)
        .filter(is_plain)
        .filter(|text| text.contains('-'))
}

/// Returns the [`SCHEDULE_HEADER`] value that authorizes downloading the schedule with the given hash.
///
/// The token has no expiry, so it does not depend on synchronized clocks. An attacker who replays the token
/// only obtains a schedule that was already sent over the network.
pub fn schedule_token(key: &ClusterSecretKey, hash: &str) -> String {
    key.compute_mac(SCHEDULE_MAC_PURPOSE, hash.as_bytes()).to_hex()
}

/// Returns true if `request` has a valid token for the schedule with the given hash.
pub fn is_authorized_schedule_fetch(keys: &[ClusterSecretKey], request: &HttpRequest, hash: &str) -> bool {
    let mac = request
        .headers
        .get(SCHEDULE_HEADER)
        .map(decode_mac)
        .unwrap_or_default();
    let signed = [hash.as_bytes(), &mac].concat();
    keys.iter()
        .any(|key| key.verify(SCHEDULE_MAC_PURPOSE, &signed).is_some())
}

/// Returns the URL that logs a browser in to the web UI. `/live.js` stores the token from the URL fragment.
pub fn login_url(key: &ClusterSecretKey, address: SocketAddr, now: UnixTime) -> String {
    format!(
        "http://{address}/#pass={}",
        login_token(key, now + SESSION_LIFETIME)
    )
}

/// Returns a [`LOGIN_HEADER`] value that is valid until `expiry`.
pub fn login_token(key: &ClusterSecretKey, expiry: UnixTime) -> String {
    let expiry = expiry.as_secs().to_string();
    format!(
        "{expiry}.{}",
        key.compute_mac(HTTP_MAC_PURPOSE, expiry.as_bytes()).to_hex()
    )
}

/// Authenticates a request that is safe to repeat, such as a read of secrets. Every request is allowed if the cluster has no key.
///
/// The error is a 401 response that explains how to authenticate.
pub fn authenticate(
    keys: &[ClusterSecretKey],
    request: &HttpRequest,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    if keys.is_empty() {
        return Ok(());
    }
    let result = verify_signature(keys, request).and_then(|validity| check_expiry(validity, now));
    result
        .map_err(|reason| HttpResponse::error(401, reason).header("WWW-Authenticate", AUTH_SCHEME.trim_end()))
}

/// Authenticates a request that changes state. Every request is allowed if the cluster has no key.
///
/// Call this only once per request, because it marks the single-use challenge in the request's signature as
/// used. The error is a 401 response with an explanation and a new challenge.
pub fn authenticate_write(
    keys: &[ClusterSecretKey],
    challenges: &mut AuthChallengeIssuer,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    if keys.is_empty() {
        return Ok(());
    }
    let result = verify_signature(keys, request).and_then(|validity| match request_signature(request) {
        None => check_expiry(validity, now),
        Some(_) if validity.contains('-') => challenges.redeem(validity, now),
        Some(_) => Err(
            "a request that changes state must sign the challenge in this response's WWW-Authenticate header",
        ),
    });
    result.map_err(|reason| challenge_response(reason, challenges, now))
}

/// Returns a 401 response with a new challenge.
pub(super) fn challenge_response(
    reason: &str,
    challenges: &mut AuthChallengeIssuer,
    now: ClockReading,
) -> HttpResponse {
    let challenge = challenges.issue(now);
    HttpResponse::error(401, reason).header("WWW-Authenticate", format!("{AUTH_SCHEME}{challenge}"))
}

/// Returns whether `request` has a signature or a login token, valid or not.
pub(super) fn has_signature(request: &HttpRequest) -> bool {
    request_signature(request).is_some() || request.headers.get(LOGIN_HEADER).is_some()
}

fn request_signature(request: &HttpRequest) -> Option<&str> {
    request.headers.get("authorization")?.strip_prefix(AUTH_SCHEME)
}

/// Verifies the signature of `request` against `keys`. Returns the value that limits the signature's
/// validity, which is either a single-use challenge or an expiry time. The error is a message for the user.
pub fn verify_signature<'a>(
    keys: &[ClusterSecretKey],
    request: &'a HttpRequest,
) -> Result<&'a str, &'static str> {
    let header = request_signature(request);
    let token = header.or(request.headers.get(LOGIN_HEADER)).ok_or(
        "this request requires the cluster key; on the command line, pass --cluster-key FILE. In a \
         browser, open the URL printed by `cantal login` (for cantal's web UI) or `verwalter login` (for \
         verwalter's)",
    )?;
    let (validity, mac) = token.split_once('.').unwrap_or_default();
    let parts = SignedRequestParts {
        method: &request.method.to_string(),
        path: &request.path,
        body: &request.body,
    };
    let message = match header {
        Some(_) => parts.signed_bytes(validity),
        None => validity.into(),
    };
    let signed = [message, decode_mac(mac)].concat();
    if keys
        .iter()
        .any(|key| key.verify(HTTP_MAC_PURPOSE, &signed).is_some())
    {
        Ok(validity)
    } else {
        Err(
            "invalid request signature: the request was signed with a different cluster key or modified in transit; check --cluster-key",
        )
    }
}

pub(super) fn check_expiry(expiry: &str, now: ClockReading) -> Result<(), &'static str> {
    if expiry
        .parse::<u64>()
        .is_ok_and(|expiry| expiry >= now.wall.as_secs())
    {
        Ok(())
    } else {
        Err(
            "the login or request has expired. In a browser, open a new URL from `cantal login` or \
             `verwalter login`. On the command line, synchronize the clocks of this host and the node, \
             then try again",
        )
    }
}

impl SignedRequestParts<'_> {
    fn signed_bytes(&self, validity: &str) -> Vec<u8> {
        [
            format!("{validity} {} {}\n", self.method, self.path).as_bytes(),
            self.body,
        ]
        .concat()
    }
}

/// Decodes a hexadecimal MAC. Returns an empty vector if `text` is malformed or has the wrong length.
pub(super) fn decode_mac(text: &str) -> Vec<u8> {
    // `from_hex` skips whitespace.
    let bytes = text.from_hex().ok().filter(|_| text.len() == 2 * MAC_LEN);
    bytes.filter(|bytes| bytes.len() == MAC_LEN).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use sys::time::MonotonicTime;

    use super::*;

    const REQUEST_PARTS: SignedRequestParts<'_> = SignedRequestParts {
        method: "POST",
        path: "/v1/action",
        body: b"5",
    };

    fn request(header: (&str, &str), body: &[u8]) -> HttpRequest {
        HttpRequest {
            method: crate::http::HttpMethod::Post,
            path: "/v1/action".into(),
            query: String::new(),
            headers: crate::http::headers(&[header]),
            body: body.into(),
        }
    }

    fn at_second(wall: u64) -> ClockReading {
        ClockReading {
            wall: UnixTime::from_secs(wall),
            monotonic: MonotonicTime::now(),
        }
    }

    #[test]
    fn signature_covers_path_body_and_expiry() {
        let (key, old) = (
            ClusterSecretKey::new(b"correct horse battery"),
            ClusterSecretKey::new(b"the key before that"),
        );
        let token = sign_request(&old, REQUEST_PARTS, "100");
        let is_allowed = |keys: &[ClusterSecretKey], token: &str, body: &[u8], now| {
            authenticate(keys, &request(("Authorization", token), body), at_second(now)).is_ok()
        };
        let keys = [key.clone(), old.clone()];
        assert!(is_allowed(&keys, &token, b"5", 100));
        assert!(!is_allowed(&keys, &token, b"6", 100), "another body");
        let path = SignedRequestParts {
            path: "/v1/x",
            ..REQUEST_PARTS
        };
        assert!(
            !is_allowed(&keys, &sign_request(&old, path, "100"), b"5", 100),
            "another path"
        );
        assert!(!is_allowed(&keys, &token, b"5", 101), "too late");
        assert!(!is_allowed(&keys[..1], &token, b"5", 100), "a key that is gone");
        assert!(
            !is_allowed(&keys, &token.replace("100.", "200."), b"5", 100),
            "a longer life"
        );
        let login = format!("Cluster {}", login_token(&key, UnixTime::from_secs(100)));
        assert!(!is_allowed(&keys, &login, b"5", 100), "a login");
    }

    #[test]
    fn challenge_signature_is_single_use_and_bound_to_one_node() {
        let keys = [ClusterSecretKey::new(b"correct horse battery")];
        let [mut local, mut other_node] = [(); 2].map(|()| AuthChallengeIssuer::new().unwrap());
        let is_allowed = |challenges: &mut AuthChallengeIssuer, token: &str| {
            authenticate_write(
                &keys,
                challenges,
                &request(("Authorization", token), b"5"),
                at_second(100),
            )
            .is_ok()
        };
        let replayable = sign_request(&keys[0], REQUEST_PARTS, "100");
        assert!(!is_allowed(&mut local, &replayable));
        let login = login_token(&keys[0], UnixTime::from_secs(100));
        let from_browser = request((LOGIN_HEADER, &login), b"5");
        assert!(authenticate_write(&keys, &mut local, &from_browser, at_second(100)).is_ok());
        assert!(authenticate_write(&keys, &mut local, &from_browser, at_second(101)).is_err());
        let challenge = local.issue(at_second(100));
        let token = sign_request(&keys[0], REQUEST_PARTS, &challenge);
        other_node.issue(at_second(100));
        assert!(!is_allowed(&mut other_node, &token));
        assert!(is_allowed(&mut local, &token) && !is_allowed(&mut local, &token));
        // Removing any part of the challenge invalidates the signature.
        let (number, process) = challenge.split_once('-').unwrap();
        for shorter in [number, process, &challenge[1..]] {
            assert!(
                !is_allowed(&mut local, &token.replace(&challenge, shorter)),
                "{shorter}"
            );
        }
        assert!(authenticate(&keys, &request(("Authorization", &token), b"5"), at_second(0)).is_err());
        assert_eq!(
            super::parse_challenge(&format!("Cluster {challenge}")),
            Some(&*challenge)
        );
        for other in [
            "Basic 1-a",
            "Cluster 9999999999",
            "Cluster 99 POST /v1/a-b",
            "Cluster ",
        ] {
            assert_eq!(super::parse_challenge(other), None);
        }
    }

    #[test]
    fn login_token_is_valid_until_expiry() {
        let key = ClusterSecretKey::new(b"correct horse battery");
        let is_allowed = |login: &str, now| {
            authenticate(
                std::slice::from_ref(&key),
                &request((LOGIN_HEADER, login), b"5"),
                at_second(now),
            )
            .is_ok()
        };
        let login = login_token(&key, UnixTime::from_secs(100));
        assert!(is_allowed(&login, 100) && !is_allowed(&login, 101));
        for invalid in ["", "100.", "100.é", "999.00", "."] {
            assert!(!is_allowed(invalid, 0), "{invalid}");
        }
    }

    #[test]
    fn schedule_token_is_valid_only_for_its_hash() {
        let key = ClusterSecretKey::new(b"correct horse battery");
        let is_allowed = |value: &str, hash| {
            let request = HttpRequest {
                method: crate::http::HttpMethod::Get,
                path: "/v1/schedule".into(),
                query: String::new(),
                headers: crate::http::headers(&[(SCHEDULE_HEADER, value)]),
                body: Vec::new(),
            };
            is_authorized_schedule_fetch(std::slice::from_ref(&key), &request, hash)
        };
        let token = schedule_token(&key, "5e1f");
        assert!(is_allowed(&token, "5e1f") && !is_allowed(&token, "5e20"));
        assert!(!is_allowed(&login_token(&key, UnixTime::from_secs(100)), "5e1f") && !is_allowed("", ""));
    }
}
