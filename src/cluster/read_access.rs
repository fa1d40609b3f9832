//! Implements `--require-login`, with which a daemon serves no data to anonymous remote clients.
//!
//! A client may read with any credential that [`auth`] accepts, or with the cluster's *read token*. The token
//! is derived from the cluster key and never gives access to secrets or actions. It has no expiry, so that
//! Prometheus can store it and requests between daemons do not depend on synchronized clocks.

use rustc_serialize::hex::ToHex;

use crate::http::{HttpRequest, HttpResponse};
use crate::{auth, AuthChallengeIssuer, ClockReading, ClusterKeyring, ClusterSecretKey};

const READ_TOKEN_MAC_PURPOSE: &str = "cluster-read";
/// The header in which daemons send the read token. It leaves `Authorization` free for a signature. Other
/// clients send `Authorization: Bearer TOKEN`.
pub const READ_TOKEN_HEADER: &str = "Cluster-Read-Token";
/// In a 401 response, this header makes the web UI show its login page. In a forwarded request, it makes the
/// receiver require a login because the forwarding node does.
pub const REQUIRE_LOGIN_HEADER: &str = "Cluster-Require-Login";

const LOGIN_REQUIRED_MESSAGE: &str = "this cluster requires a login for reading. On the command line, run the \
    command on a node, or pass --cluster-key FILE. In a browser, open the URL printed by `verwalter login` or \
    `cantal login`. Other clients send `Authorization: Bearer TOKEN` with the token from `cantal read-token`";

/// Returns the read token of the cluster whose key is `key`.
pub fn read_token(key: &ClusterSecretKey) -> String {
    key.compute_mac(READ_TOKEN_MAC_PURPOSE, &[]).to_hex()
}

/// Fails if a daemon has the option `--require-login` but no cluster key to verify logins with.
pub fn check_option(requires_login: bool, keys: &ClusterKeyring) -> Result<(), String> {
    if requires_login && keys.all().is_empty() {
        return Err(
            "--require-login needs a cluster key; create /etc/orchestration.key or pass --cluster-key".into(),
        );
    }
    Ok(())
}

/// Returns whether `request` needs a login, given whether the daemon has the option `--require-login`.
pub fn is_login_required(requires_login: bool, request: &HttpRequest) -> bool {
    requires_login || request.headers.get(REQUIRE_LOGIN_HEADER).is_some()
}

/// Checks that `request` has a credential that allows reading. The error is a 401 response.
///
/// A single-use challenge stays unused, so that the handler of a write can redeem it afterwards.
pub fn authenticate(
    keys: &[ClusterSecretKey],
    challenges: &mut AuthChallengeIssuer,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    let authorization = request.headers.get("authorization");
    let bearer = authorization.and_then(|value| value.strip_prefix("Bearer "));
    let token = request.headers.get(READ_TOKEN_HEADER).or(bearer);
    let mac = token.map(auth::decode_mac).unwrap_or_default();
    if keys
        .iter()
        .any(|key| key.verify(READ_TOKEN_MAC_PURPOSE, &mac).is_some())
    {
        return Ok(());
    }
    let result = match auth::verify_signature(keys, request) {
        Ok(challenge) if challenge.contains('-') => challenges.check(challenge, now).map(drop),
        Ok(expiry) => auth::check_expiry(expiry, now),
        Err(reason) if auth::has_signature(request) => Err(reason),
        Err(_) if token.is_some() => {
            Err("the read token does not match the cluster key; get the current one with `cantal read-token`")
        }
        Err(_) => Err(LOGIN_REQUIRED_MESSAGE),
    };
    result
        .map_err(|reason| auth::challenge_response(reason, challenges, now).header(REQUIRE_LOGIN_HEADER, "1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::SignedRequestParts;
    use crate::http::{headers, HttpMethod};
    use crate::WallAndMonotonicClock;

    fn request(header: (&str, &str)) -> HttpRequest {
        HttpRequest {
            method: HttpMethod::Post,
            path: "/v1/action".into(),
            query: String::new(),
            headers: headers(&[header]),
            body: Vec::new(),
        }
    }

    #[test]
    fn read_token_allows_only_reading() {
        let keys = [&b"correct horse battery"[..], b"the key before that"].map(ClusterSecretKey::new);
        let mut challenges = AuthChallengeIssuer::new().unwrap();
        let now = WallAndMonotonicClock::default().read();
        let token = read_token(&keys[1]);
        let bearer = format!("Bearer {token}");
        for header in [("Authorization", &*bearer), (READ_TOKEN_HEADER, &*token)] {
            let request = request(header);
            assert!(authenticate(&keys, &mut challenges, &request, now).is_ok());
            assert!(authenticate(&keys[..1], &mut challenges, &request, now).is_err());
            assert!(authenticate(&[], &mut challenges, &request, now).is_err());
            assert!(auth::authenticate(&keys, &request, now).is_err());
            assert!(auth::authenticate_write(&keys, &mut challenges, &request, now).is_err());
        }
        for invalid in ["", "Bearer ", "Bearer é", "Cluster 9999999999.00"] {
            let request = request(("Authorization", invalid));
            assert!(
                authenticate(&keys, &mut challenges, &request, now).is_err(),
                "{invalid}"
            );
        }
    }

    #[test]
    fn challenge_signature_passes_until_a_write_redeems_it() {
        let keys = [ClusterSecretKey::new(b"correct horse battery")];
        let mut challenges = AuthChallengeIssuer::new().unwrap();
        let now = WallAndMonotonicClock::default().read();
        let parts = SignedRequestParts {
            method: "POST",
            path: "/v1/action",
            body: &[],
        };
        let signature = auth::sign_request(&keys[0], parts, &challenges.issue(now));
        let request = request(("Authorization", &signature));
        assert!(authenticate(&keys, &mut challenges, &request, now).is_ok());
        assert!(auth::authenticate_write(&keys, &mut challenges, &request, now).is_ok());
        assert!(authenticate(&keys, &mut challenges, &request, now).is_err());
    }
}
