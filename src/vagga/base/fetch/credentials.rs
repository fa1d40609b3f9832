//! Credentials for one HTTP server. They are sent in the `Authorization` header to that server only, even
//! after a redirect.

use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError};

use rustc_serialize::base64::{STANDARD, ToBase64};
use ureq::http::HeaderMap;
use ureq::http::header::WWW_AUTHENTICATE;

use super::FileFetchError;

/// Responds to HTTP 401 challenges. The HTTP client calls the authenticator again whenever the server rejects
/// the credentials, because tokens can expire during a large download.
pub trait HttpAuthenticator: Debug + Send + Sync {
    /// Returns the `Authorization` value for `challenges`, which has one entry per `WWW-Authenticate` header.
    /// Returns `None` if no credentials are available.
    fn authorize(&self, challenges: &[&str]) -> Result<Option<String>, FileFetchError>;
}

/// The credentials for one HTTP origin. Clones of this value share their state, so updated credentials apply
/// to all clones in the process.
#[derive(Debug, Clone)]
pub struct OriginCredentials {
    /// Scheme, host and port, in lower case.
    origin: String,
    header: Arc<Mutex<Option<String>>>,
    authenticator: Option<Arc<dyn HttpAuthenticator>>,
}

impl OriginCredentials {
    /// Creates credentials for the origin of `url`, with `value` as the initial `Authorization` header.
    pub fn new(
        url: &str,
        value: Option<String>,
        authenticator: Option<Arc<dyn HttpAuthenticator>>,
    ) -> OriginCredentials {
        OriginCredentials {
            origin: origin(url),
            header: Arc::new(Mutex::new(value)),
            authenticator,
        }
    }

    /// Creates HTTP Basic credentials for the origin of `url`. `user` is `NAME:PASSWORD` or just a name.
    pub fn basic(url: &str, mut user: Vec<u8>) -> OriginCredentials {
        if !user.contains(&b':') {
            user.push(b':');
        }
        OriginCredentials::new(url, Some(format!("Basic {}", user.to_base64(STANDARD))), None)
    }

    /// Returns `true` if `url` has the origin that these credentials belong to.
    pub fn applies_to(&self, url: &str) -> bool {
        self.origin == origin(url)
    }

    /// Returns the current value of the `Authorization` header.
    pub fn authorization(&self) -> Option<String> {
        self.header.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Handles the challenges of a 401 response. Returns `true` if there are new credentials to retry with.
    pub fn handle_challenge(&self, headers: &HeaderMap) -> Result<bool, FileFetchError> {
        let Some(authenticator) = &self.authenticator else {
            return Ok(false);
        };
        let challenges = headers.get_all(WWW_AUTHENTICATE).iter();
        let challenges: Vec<&str> = challenges.filter_map(|v| v.to_str().ok()).collect();
        let new_value = authenticator.authorize(&challenges)?;
        let mut value = self.header.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = new_value.is_some() && new_value != *value;
        if changed {
            *value = new_value;
        }
        Ok(changed)
    }
}

/// Returns the scheme, host and port of `url`, which must all match for credentials to be sent.
fn origin(url: &str) -> String {
    let (scheme, authority, _) = common::url::split(url);
    format!("{scheme}://{authority}").to_ascii_lowercase()
}
