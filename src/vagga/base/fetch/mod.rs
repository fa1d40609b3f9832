//! File downloads with a cache, using the host's CA certificates and proxies.
//!
//! Each file is downloaded once and stored in `CACHE/downloads`. If a digest is given, it is verified on
//! every use. All code here is blocking and single-threaded, so that the caller can fork afterwards.

mod batch;
mod buffered;
mod client;
mod credentials;
pub mod digest;
mod resolver;
mod retry;
mod route;
mod source;
#[cfg(test)]
mod tests;
mod trust_store;

pub use batch::{BatchFileDownloadRequest, fetch_all};
pub use client::DownloadClient;
pub use credentials::HttpAuthenticator;
pub use route::{FallbackProxies, ProxySettingsSource};
pub use source::{FileFetchRequest, cached_file, fetch, local_path, refresh};
pub use trust_store::{ca_bundle, ca_bundle_with_metadata};

use std::fmt;

use ureq::http::StatusCode;

use crate::failure::VaggaError;

/// An error from fetching a file. It is displayed as one line that names the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileFetchError {
    /// The server rejected the request with an HTTP status that a retry cannot change, such as 404.
    Rejected { url: String, status: StatusCode },
    /// Every attempt failed with a network error or a temporary server error. Holds the message.
    Unavailable(String),
    /// Any other error, with its message.
    Other(String),
}

impl fmt::Display for FileFetchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileFetchError::Rejected { url, status } => {
                write!(f, "cannot download {url}: {}", retry::status_message(*status))
            }
            FileFetchError::Unavailable(message) | FileFetchError::Other(message) => f.write_str(message),
        }
    }
}

impl std::error::Error for FileFetchError {}

impl From<FileFetchError> for VaggaError {
    fn from(error: FileFetchError) -> VaggaError {
        let failure = VaggaError::new(error.to_string());
        match error {
            FileFetchError::Rejected { status, .. } => failure.with_hint(match status.as_u16() {
                401 | 403 => "check the URL, and whether the server requires a login",
                407 => "check the user name and password in http_proxy and https_proxy",
                _ => "check the URL; the file may have been moved or removed",
            }),
            FileFetchError::Unavailable(_) => {
                failure.with_hint("check the URL, your network connection and any proxy, then try again")
            }
            FileFetchError::Other(_) => failure,
        }
    }
}

/// Progress callback. Receives the number of bytes downloaded and the total size, if known.
pub type DownloadProgressCallback<'a> = &'a mut dyn FnMut(u64, Option<u64>);
