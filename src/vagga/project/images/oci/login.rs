//! Authenticates to an image registry. Responds to the registry's challenge with a token or a password. Uses
//! the credentials from the host's files, or else requests anonymous access. See "Token Authentication" in
//! the documentation of the Distribution registry.

use std::path::PathBuf;

use serde_derive::Deserialize;
use sys::fs::read_small;
use sys::namespace::UserNamespaceIdMap;
use vagga_base::fetch::{self, DownloadClient, FileFetchError};
use vagga_base::image_name::{RegistryImageRef, is_loopback};

use super::MAX_DOCUMENT_BYTES;
use super::challenge::RegistryAuthChallenge;
use super::credentials::{self, RegistryCredentials};

/// The `client_id` that vagga sends to token servers.
const CLIENT_ID: &str = "vagga";

/// Answers the authentication challenges for one repository of a registry.
#[derive(Debug)]
pub struct RegistryAuthenticator {
    /// The HTTP client for requests to token servers.
    client: DownloadClient,
    name: RegistryImageRef,
    /// Files that may contain credentials.
    auth_files: Vec<PathBuf>,
}

/// The parameters of a request to a registry's token server.
struct RegistryTokenRequest<'a> {
    realm: &'a str,
    service: Option<&'a str>,
    scope: &'a str,
}

impl RegistryAuthenticator {
    /// Creates an authenticator for the repository of the image `name`. No credentials are read or sent until
    /// the registry requests authentication.
    pub fn new(client: DownloadClient, name: RegistryImageRef) -> RegistryAuthenticator {
        RegistryAuthenticator {
            client,
            name,
            auth_files: user_auth_files(),
        }
    }

    /// Requests a token from the token server. Returns `None` if the server refuses to issue one.
    fn request_token(
        &self,
        request: &RegistryTokenRequest,
        credentials: &RegistryCredentials,
    ) -> Result<Option<String>, FileFetchError> {
        #[derive(Deserialize)]
        struct RegistryTokenResponse {
            token: Option<String>,
            access_token: Option<String>,
        }
        let realm = request.realm;
        self.check_realm(realm)?;
        let response = match &credentials.identity {
            Some(identity) => {
                let form = format!(
                    "grant_type=refresh_token&client_id={CLIENT_ID}&{}&refresh_token={}",
                    request.query(),
                    encode_query_value(identity)
                );
                self.client.post(realm, &form, MAX_DOCUMENT_BYTES)?
            }
            None => {
                let separator = if realm.contains('?') { '&' } else { '?' };
                let url = format!("{realm}{separator}{}", request.query());
                let basic = credentials.auth.as_ref().map(|auth| format!("Basic {auth}"));
                let client = self.client.with_authorization(&url, basic);
                client.get_buffered(&url, "application/json", MAX_DOCUMENT_BYTES)?
            }
        };
        match response.status {
            200 => {}
            400 | 401 | 403 => return Ok(None),
            status => {
                return Err(FileFetchError::Other(format!(
                    "cannot get a registry login token from {realm}: the server returned HTTP {status}; \
                     check the registry's authentication service"
                )));
            }
        }
        let parsed: RegistryTokenResponse = serde_json::from_slice(&response.body).map_err(|e| {
            FileFetchError::Other(format!(
                "cannot log in to the registry: its token service {realm} sent an invalid response: {e}; try \
                 again later, or check the registry's authentication service"
            ))
        })?;
        let token = parsed.token.or(parsed.access_token);
        match token.filter(|t| t.bytes().all(|c| c.is_ascii_graphic())) {
            Some(token) => Ok(Some(token)),
            None => Err(FileFetchError::Other(format!(
                "cannot log in to the registry: its token service {realm} sent no valid token; try again \
                 later, or check the registry's authentication service"
            ))),
        }
    }

    /// Checks that the token server URL `realm` uses HTTPS, because credentials are sent to it. Plain HTTP is
    /// allowed only if both the registry and the token server are on the loopback interface.
    fn check_realm(&self, realm: &str) -> Result<(), FileFetchError> {
        let plain = realm.strip_prefix("http://").map(|rest| rest.split('/').next());
        let local = plain.flatten().is_some_and(is_loopback) && is_loopback(&self.name.registry);
        if realm.starts_with("https://") || local {
            Ok(())
        } else {
            Err(FileFetchError::Other(format!(
                "the registry's token endpoint {realm:?} is not an https URL, so vagga will not \
                     log in there; configure the registry to use https"
            )))
        }
    }
}

impl fetch::HttpAuthenticator for RegistryAuthenticator {
    fn authorize(&self, challenges: &[&str]) -> Result<Option<String>, FileFetchError> {
        let Some(challenge) = RegistryAuthChallenge::choose(challenges) else {
            return Ok(None);
        };
        let credentials = credentials::find(&self.auth_files, &self.name);
        let credentials = credentials
            .map_err(|e| FileFetchError::Other(e.message))?
            .unwrap_or_default();
        if let Some(token) = credentials.token {
            return Ok(Some(format!("Bearer {token}")));
        }
        match &challenge {
            RegistryAuthChallenge::Basic => Ok(credentials.auth.map(|auth| format!("Basic {auth}"))),
            RegistryAuthChallenge::Bearer {
                realm,
                service,
                scope,
            } => {
                let default = format!("repository:{}:pull", self.name.repository);
                let request = RegistryTokenRequest {
                    realm,
                    service: service.as_deref(),
                    scope: scope.as_ref().unwrap_or(&default),
                };
                let token = self.request_token(&request, &credentials)?;
                Ok(token.map(|token| format!("Bearer {token}")))
            }
        }
    }
}

impl RegistryTokenRequest<'_> {
    fn query(&self) -> String {
        let service = self
            .service
            .map(|service| format!("&service={}", encode_query_value(service)));
        format!(
            "scope={}{}",
            encode_query_value(self.scope),
            service.unwrap_or_default()
        )
    }
}

/// Returns the path in the environment variable `name`, unless the variable is unset or empty.
pub fn path_from_env(name: &str) -> Option<PathBuf> {
    std::env::var_os(name)
        .filter(|v| !v.is_empty())
        .map(PathBuf::from)
}

/// Returns the files that may contain the current user's registry credentials.
pub fn user_auth_files() -> Vec<PathBuf> {
    credentials::auth_file_paths(&path_from_env, host_uid())
}

/// Returns the user's UID on the host. A build runs as UID 0 in a user namespace, so the UID is translated
/// through the namespace's ID map.
fn host_uid() -> u32 {
    let uid = nix::unistd::getuid().as_raw();
    let map = read_small("/proc/self/uid_map").unwrap_or_default();
    let map = UserNamespaceIdMap::parse(&String::from_utf8_lossy(&map)).unwrap_or_default();
    map.to_outside(uid).unwrap_or(uid)
}

/// Percent-encodes a value for a URL query (RFC 3986 §3.4).
fn encode_query_value(text: &str) -> String {
    common::escape::percent_encode(text, "/:,")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_escaped() {
        assert_eq!(
            encode_query_value("repository:a/b:pull,push"),
            "repository:a/b:pull,push"
        );
        assert_eq!(encode_query_value("a b&c=d#"), "a%20b%26c%3Dd%23");
    }
}
