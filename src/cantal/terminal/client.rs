//! A blocking HTTP client for the API of a cantal agent.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::api_client::{DaemonApiClient, DaemonApiError};
use cluster::{ClusterSecretKey, auth, read_access};
use serde_json::Value as Json;
use sys::time::UnixTime;

/// Timeout for a request to the agent, long enough for history queries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A blocking HTTP client for one cantal agent.
#[derive(Clone)]
pub struct CantalAgentClient {
    address: SocketAddr,
    key: Option<ClusterSecretKey>,
}

impl CantalAgentClient {
    /// Creates a client for `address`, or for the local agent by default. `key` is the path of the cluster
    /// key file. Errors are user-facing messages.
    pub fn new(address: Option<&str>, key: Option<&str>) -> Result<CantalAgentClient, String> {
        let text = address.unwrap_or("127.0.0.1:22682");
        let invalid_address =
            |_| format!("--agent {text}: expected an IP address and port, such as 10.1.0.2:22682");
        let address = text.parse().map_err(invalid_address)?;
        let key = ClusterSecretKey::load(key)?;
        Ok(CantalAgentClient { address, key })
    }

    /// Returns a client for another agent with the same cluster key.
    pub fn for_peer(&self, address: SocketAddr) -> CantalAgentClient {
        CantalAgentClient {
            address,
            key: self.key.clone(),
        }
    }

    /// Sends a GET request and returns the JSON response.
    pub fn get(&self, path: &str) -> Result<Json, String> {
        self.remote()?.get(self.address, path).map_err(explain_error)
    }

    /// Sends a POST request with a JSON body and returns the JSON response.
    pub fn post(&self, path: &str, body: &Json) -> Result<Json, String> {
        self.remote()?
            .post(self.address, path, body)
            .map_err(explain_error)
    }

    /// Returns a login URL that authorizes a browser to make changes. Fails if no cluster key is available.
    pub fn login_url(&self) -> Result<String, String> {
        Ok(auth::login_url(
            self.required_key()?,
            self.address,
            UnixTime::now(),
        ))
    }

    /// Returns the token with which Prometheus and other clients read from a cluster that requires a login.
    pub fn read_token(&self) -> Result<String, String> {
        Ok(read_access::read_token(self.required_key()?))
    }

    fn required_key(&self) -> Result<&ClusterSecretKey, &'static str> {
        let message =
            "no cluster key is available in /etc/orchestration.key; specify one with --cluster-key FILE";
        self.key.as_ref().ok_or(message)
    }

    fn remote(&self) -> Result<DaemonApiClient, String> {
        DaemonApiClient::new(self.key.clone(), REQUEST_TIMEOUT)
    }
}

/// Adds a hint to connection errors. Errors that the agent has returned are left unchanged.
fn explain_error(error: DaemonApiError) -> String {
    match error {
        DaemonApiError::ConnectionRefused(message) | DaemonApiError::ConnectionFailed(message) => format!(
            "cannot reach the cantal agent at {message}; check that it is running, or select another with --agent"
        ),
        DaemonApiError::Other(message) => message,
    }
}
