//! Login tokens that name their user.
//!
//! A token is `EXPIRY.HEX`, like the anonymous token of [`auth`], so the web UI stores and sends both alike. `HEX`
//! encodes a [`NamedLogin`] as JSON, followed by the cluster key's MAC.

use cluster::http::HttpRequest;
use cluster::{ClusterSecretKey, auth};
use rustc_serialize::hex::{FromHex, ToHex};
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

const MAC_PURPOSE: &str = "named-login";
/// Carries the user's name to the handler, also in another process. Only a holder of the cluster key can forge it.
pub const USER_HEADER: &str = "Cluster-User";

/// Returns the author of `request`, for the event history and the list of releases.
pub fn user_name(request: &HttpRequest) -> &str {
    request.headers.get(USER_HEADER).unwrap_or("an operator")
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NamedLogin {
    /// The fingerprint of the user's key.
    pub key: String,
    /// The address from which the key logged in.
    pub source: String,
    pub expires_at: UnixTime,
}

impl NamedLogin {
    pub fn to_token(&self, key: &ClusterSecretKey) -> String {
        let mut bytes = serde_json::json!(self).to_string().into_bytes();
        key.append_mac(MAC_PURPOSE, &mut bytes);
        format!("{}.{}", self.expires_at.as_secs(), bytes.to_hex())
    }

    /// Returns the login of `request` if its MAC is valid. The caller checks the expiry and the key's rights.
    pub fn from_request(request: &HttpRequest, keys: &[ClusterSecretKey]) -> Option<NamedLogin> {
        let token = request
            .headers
            .get(auth::LOGIN_HEADER)
            .filter(|token| token.is_ascii())?;
        let bytes = token.split_once('.')?.1.from_hex().ok()?;
        serde_json::from_slice(keys.iter().find_map(|key| key.verify(MAC_PURPOSE, &bytes))?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> ClusterSecretKey {
        ClusterSecretKey::new(b"correct horse battery")
    }

    fn parse(token: &str) -> Option<NamedLogin> {
        let request = HttpRequest {
            method: cluster::http::HttpMethod::Get,
            path: "/v1/status".into(),
            query: String::new(),
            headers: cluster::http::headers(&[(auth::LOGIN_HEADER, token)]),
            body: Default::default(),
        };
        NamedLogin::from_request(&request, &[key()])
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_tokens_are_refused(token in ".*|[0-9]{0,25}[.][0-9a-f]{0,80}.{0,2}") {
            assert_eq!(parse(&token), None);
        }

        #[test]
        fn an_edited_token_never_yields_another_login(at in 0usize..1000, text in "[0-9a-f]|.{0,3}") {
            let login = NamedLogin {
                key: "SHA256:ada".into(),
                source: "192.0.2.1".into(),
                expires_at: UnixTime::from_secs(2_000_000_000),
            };
            let mut token = login.to_token(&key());
            assert_eq!(parse(&token).as_ref(), Some(&login));
            let at = at % token.len();
            token.replace_range(at..=at, &text);
            assert!(parse(&token).is_none_or(|parsed| parsed == login));
        }
    }
}
