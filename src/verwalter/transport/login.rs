//! Login tokens that name their user.
//!
//! A token is `EXPIRY.HEX`, like the anonymous token of [`auth`], so the web UI stores and sends both alike. `HEX`
//! encodes a [`NamedLogin`] as JSON, followed by the cluster key's MAC.

use rustc_serialize::hex::{FromHex, ToHex};
use serde_derive::{Deserialize, Serialize};

use crate::cluster::{auth, ClusterSecretKey};
use crate::http::HttpRequest;
use crate::sys::time::UnixTime;

const MAC_PURPOSE: &str = "verwalter-named-login";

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
