//! Authenticates deployment requests and responses between nodes.
//!
//! A client sends the header `Authorization: Deploy FINGERPRINT UNTIL SIGNATURE`. The signature covers the
//! method, the path, the expiry time `UNTIL` in seconds, and the digest of the body. An eavesdropper can
//! therefore only replay the same request for one minute, which does not change the deployed releases.
//!
//! Responses to other nodes carry a MAC computed with the cluster key. See `add_response_mac`.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::ClusterSecretKey;
use cluster::http::{HttpMethod, HttpRequest, OutgoingHttpRequest};
use common::cli::units;
use common::image::layout::block_digest;
use common::secrets::{Ed25519PrivateKey, base64, openssh};
use rustc_serialize::hex::ToHex;
use sys::time::UnixTime;

use super::accept::{AuthorizedSigner, DeployAcceptanceRules};

pub const AUTH_SCHEME: &str = "Deploy ";
/// The header with the client's version.
pub const CLIENT_VERSION_HEADER: &str = "verwalter-client";
/// Lifetime of a request signature.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(60);

fn signing_input(method: &str, path: &str, until_secs: u64, body: &[u8]) -> Vec<u8> {
    format!(
        "verwalter-deploy-v1\n{method} {path}\n{until_secs}\n{}",
        block_digest(body).to_hex()
    )
    .into_bytes()
}

/// Returns the value of the `Authorization` header for a request, or `None` if the key is invalid.
fn sign_request(
    key: &Ed25519PrivateKey,
    method: &str,
    path: &str,
    body: &[u8],
    now: UnixTime,
) -> Option<String> {
    let until_secs = (now + SIGNATURE_LIFETIME).as_secs();
    let signature = key.sign(&signing_input(method, path, until_secs, body))?;
    let fingerprint = openssh::fingerprint(key.public());
    Some(format!(
        "{AUTH_SCHEME}{fingerprint} {until_secs} {}",
        base64::encode(&signature)
    ))
}

/// Returns a request for the deployment port. The caller adds `body`, which the signature covers.
pub fn signed_request(
    key: &Ed25519PrivateKey,
    method: HttpMethod,
    address: SocketAddr,
    path: &str,
    body: &[u8],
) -> OutgoingHttpRequest {
    let authorization = sign_request(key, &method.to_string(), path, body, UnixTime::now());
    OutgoingHttpRequest::new(method, address, path)
        .header("Authorization", &authorization.unwrap_or_default())
        .header(CLIENT_VERSION_HEADER, env!("CARGO_PKG_VERSION"))
}

/// Verifies the signature of `request` and returns its signer. Error messages include a hint for the user.
pub fn authenticate<'a>(
    rules: &'a DeployAcceptanceRules,
    request: &HttpRequest,
    now: UnixTime,
) -> Result<&'a AuthorizedSigner, String> {
    let header = request
        .headers
        .get("authorization")
        .and_then(|value| value.strip_prefix(AUTH_SCHEME));
    let words: Vec<&str> = header.unwrap_or_default().split(' ').collect();
    let [fingerprint, until, signature] = words[..] else {
        return Err("the request is not signed; pass a deploy key with `verwalter deploy --key FILE`".into());
    };
    let signer = rules.find_signer(fingerprint).ok_or_else(|| {
        format!(
            "key {fingerprint} is not authorized on this node; an owner must add it to the cluster \
             configuration directory as keys/NAME.yaml (with `key: PUBLIC_KEY` and `applications: [APP]`) \
             and run `verwalter deploy --configuration DIR`"
        )
    })?;
    let until_secs: u64 = until.parse().map_err(
        |_| "the Authorization header of the request is malformed; send the request with `verwalter deploy`",
    )?;
    let signature = base64::decode(signature).and_then(|bytes| bytes.as_slice().try_into().ok());
    let signed = signing_input(
        &request.method.to_string(),
        &request.path,
        until_secs,
        &request.body,
    );
    if !signature.is_some_and(|signature| signer.key.verify_signature(&signed, &signature)) {
        return Err(
            "invalid signature: the request was modified in transit or signed with another key; if a \
             proxy is in between, pass the address of the node itself with --to"
                .into(),
        );
    }
    if let Some(end) = signer.expires_at.filter(|_| signer.is_expired(now)) {
        return Err(format!(
            "key {0} expired at {end}; use another key, or ask an administrator to change `until` in \
             keys/{0}.yaml in the cluster configuration directory and deploy that directory",
            signer.name
        ));
    }
    match (
        until_secs >= now.as_secs(),
        until_secs <= (now + 2 * SIGNATURE_LIFETIME).as_secs(),
    ) {
        (true, true) => Ok(signer),
        _ => Err(format!(
            "the clocks of the client and the node differ by {}; synchronize them",
            units::seconds(
                until_secs
                    .saturating_sub(SIGNATURE_LIFETIME.as_secs())
                    .abs_diff(now.as_secs())
            )
        )),
    }
}

/// Domain separator that distinguishes response MACs from other MACs made with the cluster key.
const RESPONSE_MAC_DOMAIN: &str = "carrier-answer";

/// Adds the request path and a MAC to a response body. They prove that a node of this cluster sent the body
/// in response to that path.
///
/// The MAC is needed because only the node that receives a client's upload checks the deploy key. The other
/// nodes trust their peers, so without the MAC a man-in-the-middle attacker could inject releases.
pub fn add_response_mac(key: &ClusterSecretKey, path: &str, body: &[u8]) -> Vec<u8> {
    let mut authenticated = [path.as_bytes(), b"\n", body].concat();
    key.append_mac(RESPONSE_MAC_DOMAIN, &mut authenticated);
    authenticated
}

/// Verifies the MAC and the path of a response, and returns the body without them.
pub fn verify_response_mac<'a>(
    keys: &[ClusterSecretKey],
    path: &str,
    authenticated: &'a [u8],
) -> Option<&'a [u8]> {
    let verified = keys
        .iter()
        .find_map(|key| key.verify(RESPONSE_MAC_DOMAIN, authenticated))?;
    verified.strip_prefix(path.as_bytes())?.strip_prefix(b"\n")
}

#[cfg(test)]
mod tests {
    use cluster::http::headers;
    use sys::testing::TestTempDir;

    use super::*;
    use crate::testing::keys;
    use crate::testing::load_rules;

    #[test]
    fn response_mac_is_bound_to_key_and_path() {
        let keys = [ClusterSecretKey::new(b"the key of the cluster")];
        let authenticated = add_response_mac(&keys[0], "/v1/news", b"{}");
        assert_eq!(
            verify_response_mac(&keys, "/v1/news", &authenticated),
            Some(&b"{}"[..])
        );
        assert_eq!(verify_response_mac(&keys, "/v1/new", &authenticated), None);
        assert_eq!(verify_response_mac(&keys, "/v1/news", b"/v1/news\n{}"), None);
        assert_eq!(
            verify_response_mac(
                &[ClusterSecretKey::new(b"that of another one")],
                "/v1/news",
                &authenticated
            ),
            None
        );
    }

    #[test]
    fn signature_is_valid_for_one_request_and_one_minute() {
        let t = TestTempDir::new();
        let rules = load_rules(&t.0, "").unwrap().unwrap();
        let keys = keys();
        let verify = |header: &str, path: &str, body: &[u8], now_secs| {
            let request = HttpRequest {
                method: HttpMethod::Put,
                path: path.into(),
                query: String::new(),
                headers: headers(&[("Authorization", header)]),
                body: body.into(),
            };
            authenticate(&rules, &request, UnixTime::from_secs(now_secs)).map(|signer| signer.name.clone())
        };
        let header = sign_request(&keys[0], "PUT", "/v1/x", b"5", UnixTime::from_secs(1000)).unwrap();
        assert_eq!(verify(&header, "/v1/x", b"5", 1000), Ok("test-key".into()));
        assert_eq!(verify(&header, "/v1/x", b"5", 1060), Ok("test-key".into()));
        assert!(
            verify(&header, "/v1/x", b"6", 1000)
                .unwrap_err()
                .contains("modified in transit")
        );
        assert!(
            verify(&header, "/v1/y", b"5", 1000)
                .unwrap_err()
                .contains("modified in transit")
        );
        assert!(verify(&header.replace("1060", "2060"), "/v1/x", b"5", 1000).is_err());
        assert!(
            verify(&header, "/v1/x", b"5", 1120)
                .unwrap_err()
                .contains("differ by 2m")
        );
        assert!(
            verify(&header, "/v1/x", b"5", 800)
                .unwrap_err()
                .contains("differ by 3m20s")
        );
        let other = sign_request(&keys[1], "PUT", "/v1/x", b"5", UnixTime::from_secs(1000)).unwrap();
        assert!(
            verify(&other, "/v1/x", b"5", 1000)
                .unwrap_err()
                .contains("an owner must add it")
        );
        for malformed in ["", "Deploy", "Deploy a b c d", "Cluster 1.2"] {
            assert!(
                verify(malformed, "/v1/x", b"5", 1000)
                    .unwrap_err()
                    .contains("--key FILE"),
                "{malformed}"
            );
        }
    }
}
