//! A daemon with a cluster key serves no data to anonymous clients, and a daemon without one listens only on loopback.
//! The client's address never counts, because a reverse proxy or a tunnel makes every visitor a local client.
//!
//! A client may read with any credential that [`auth`] accepts, or with the cluster's *read token*. The token
//! is derived from the cluster key and never gives access to secrets or actions. It has no expiry, so that
//! Prometheus can store it and requests between daemons do not depend on synchronized clocks.

use std::net::IpAddr;

use rustc_serialize::hex::ToHex;

use crate::http::{HttpRequest, HttpResponse};
use crate::{AuthChallengeIssuer, ClockReading, ClusterKeyring, ClusterSecretKey, auth};

const READ_TOKEN_MAC_PURPOSE: &str = "cluster-read";
/// The header in which daemons send the read token. It leaves `Authorization` free for a signature. Other
/// clients send `Authorization: Bearer TOKEN`.
pub const READ_TOKEN_HEADER: &str = "Cluster-Read-Token";
/// In a 401 response, this header makes the web UI show its login page.
pub const REQUIRE_LOGIN_HEADER: &str = "Cluster-Require-Login";

const LOGIN_REQUIRED_MESSAGE: &str = "this cluster requires a login for reading. On the command line, run the \
    command as root on a node, or pass --cluster-key FILE. In a browser, open the URL printed by `verwalter login` or \
    `cantal login`. Other clients send `Authorization: Bearer TOKEN` with the token from `cantal read-token`";

/// Returns the read token of the cluster whose key is `key`.
pub fn read_token(key: &ClusterSecretKey) -> String {
    key.compute_mac(READ_TOKEN_MAC_PURPOSE, &[]).to_hex()
}

/// Fails if other hosts could use a daemon without a login.
pub fn require_key(keys: &ClusterKeyring, listen_address: IpAddr) -> Result<(), String> {
    if keys.all().is_empty() && !listen_address.to_canonical().is_loopback() {
        return Err(format!(
            "cannot listen on {listen_address} without a cluster key; copy /etc/orchestration.key from another node, or \
             create the first key with: (umask 077; openssl rand -hex 32 > /etc/orchestration.key)"
        ));
    }
    Ok(())
}

/// Checks that `request` has a credential that allows reading. Every request is allowed if the cluster has no key.
/// The error is a 401 response.
///
/// A single-use challenge stays unused, so that the handler of a write can redeem it afterwards.
pub fn authenticate(
    keys: &[ClusterSecretKey],
    challenges: &mut AuthChallengeIssuer,
    request: &HttpRequest,
    now: ClockReading,
) -> Result<(), HttpResponse> {
    if keys.is_empty() {
        return Ok(());
    }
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
    use crate::WallAndMonotonicClock;
    use crate::auth::SignedRequestParts;
    use crate::http::{HttpMethod, headers};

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
            assert!(authenticate(&[], &mut challenges, &request, now).is_ok());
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
