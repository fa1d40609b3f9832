//! A blocking HTTP client for the API of a cantal agent.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::api_client::{DaemonApiClient, DaemonApiError};
use cluster::cantal::rule::QUERY_PATH;
use cluster::{ClusterSecretKey, auth, read_access};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use sys::time::UnixTime;

use super::flags::{AgentOptions, ViewOptions};
use crate::query::{MetricQueryResult, ParsedMetricQuery, QueryRequest, QueryResponse};

/// Timeout for a request to the agent, long enough for history queries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

const MISSING_KEY: &str =
    "no cluster key is available in /etc/orchestration.key; specify one with --cluster-key FILE";

/// A blocking HTTP client for one cantal agent.
#[derive(Clone)]
pub struct CantalAgentClient {
    address: SocketAddr,
    key: Option<ClusterSecretKey>,
}

impl AgentOptions {
    pub fn client(&self) -> Result<CantalAgentClient, String> {
        CantalAgentClient::new(&self.address, self.key_file.as_deref())
    }
}

impl ViewOptions {
    pub fn client(&self) -> Result<CantalAgentClient, String> {
        CantalAgentClient::new(&self.address, self.key_file.as_deref())
    }
}

impl CantalAgentClient {
    fn new(address: &str, key_file: Option<&str>) -> Result<CantalAgentClient, String> {
        Ok(CantalAgentClient {
            address: parse_address(address).map_err(|e| format!("--agent {e}"))?,
            key: ClusterSecretKey::load(key_file)?,
        })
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
    pub fn post(&self, path: &str, body: &impl Serialize) -> Result<Json, String> {
        self.remote()?
            .post(self.address, path, &json!(body))
            .map_err(explain_error)
    }

    /// Returns the result of each query under its name.
    pub fn query(
        &self,
        queries: &[(&str, &ParsedMetricQuery)],
    ) -> Result<BTreeMap<String, MetricQueryResult>, String> {
        let response = self.post(QUERY_PATH, &QueryRequest::new(queries))?;
        Ok(decode::<QueryResponse>(&response)?.values)
    }

    /// Returns a login URL that authorizes a browser to make changes. Fails if no cluster key is available.
    pub fn login_url(&self) -> Result<String, String> {
        let key = self.key.as_ref().ok_or(MISSING_KEY)?;
        Ok(auth::login_url(key, self.address, UnixTime::now()))
    }

    fn remote(&self) -> Result<DaemonApiClient, String> {
        DaemonApiClient::new(self.key.clone(), REQUEST_TIMEOUT)
    }
}

pub fn parse_address(text: &str) -> Result<SocketAddr, String> {
    text.parse()
        .map_err(|_| format!("{text}: expected an IP address and port, such as 10.1.0.2:22682"))
}

/// Returns the token with which Prometheus and other clients read from a cluster that requires a login.
pub fn read_token(key_file: Option<&str>) -> Result<String, String> {
    Ok(read_access::read_token(
        &ClusterSecretKey::load(key_file)?.ok_or(MISSING_KEY)?,
    ))
}

/// Converts a response to the type from which the agent has serialized it. `--json` prints the response itself.
pub fn decode<'a, T: Deserialize<'a>>(response: &'a Json) -> Result<T, String> {
    T::deserialize(response).map_err(|e| {
        format!(
            "cannot read the response: {e}; check that the address belongs to a cantal agent of this release"
        )
    })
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
