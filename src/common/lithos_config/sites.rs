//! The sandbox key `sites`, with the proxy settings of an application's domains.

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};

use crate::config::ConfigValueSchema;
use crate::config::keys::{HasConfigSchema, keys};

keys! {
    /// The proxy settings of one domain, including its path routes.
    #[derive(Default)]
    pub struct SiteConfig {
        /// Domain to which every request is redirected, with its path and query.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        redirect: Option<String>,
        /// Maps user names to the output of `caddy hash-password`. Visitors must log in with HTTP basic authentication.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        passwords: BTreeMap<String, String>,
        /// Addresses or networks of the load balancers whose `X-Forwarded-*` headers are passed on.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        trusted_proxies: Vec<String>,
        /// Paths of the domain's routes, such as `/api`, that are removed from a request before the service gets it.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        strip_prefixes: Vec<String>,
        /// Compresses text responses with zstd or gzip.
        #[serde(default)]
        compress: bool,
        /// Passes gRPC requests to the service over HTTP/2 without TLS.
        #[serde(default)]
        grpc: bool,
        /// Whether all requests, or none, reuse connections to the service. By default, only GET and HEAD do.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keep_alive: Option<KeepAlive>,
        /// Turns off the request log, and with it the request metrics and the alert on server errors.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        unlogged: bool,
        /// Your own certificate chain in PEM format, as `verwalter domains add --certificate` writes it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        certificate: Option<String>,
        /// The encrypted private key of `certificate`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        private_key: Option<String>,
        /// Further Caddyfile directives for the site.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        caddy: Option<String>,
    }
}

/// The requests that reuse connections. A schedule omits `false`, so an optional boolean would not work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeepAlive {
    All,
    None,
}

impl HasConfigSchema for KeepAlive {
    const KIND: ConfigValueSchema = ConfigValueSchema::Choice(&["all", "none"]);
}
