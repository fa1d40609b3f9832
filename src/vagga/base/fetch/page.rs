//! Requests web pages without retries, and without leaving their host.

use std::io::Read;
use std::time::{Duration, Instant};

use ureq::http::header::CONTENT_TYPE;
use ureq::tls::RootCerts;

use super::client::redirect_location;
use super::route::{HttpAgentPools, ProxySettingsSource};
use super::trust_store;
use super::urls::{escape, join};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REDIRECTS: u32 = 5;
const MAX_HTML_BYTES: u64 = 256 << 10;

/// An HTTPS client that uses the host's CA certificates.
pub struct PageClient(HttpAgentPools);

pub struct FetchedPage {
    /// The URL after the redirects.
    pub url: String,
    pub status: u16,
    /// The start of the body, or an empty string if the page is not HTML.
    pub html: String,
}

impl PageClient {
    pub fn new(proxies: &ProxySettingsSource) -> PageClient {
        let roots = RootCerts::new_with_certs(&trust_store::certificates());
        PageClient(HttpAgentPools::new(proxies, &roots))
    }

    /// Returns `None` if a request gets no response before `deadline`, or if the redirects leave the host or do not end.
    pub fn get(&self, url: &str, deadline: Instant) -> Option<FetchedPage> {
        let mut url = url.to_owned();
        for _ in 0..=MAX_REDIRECTS {
            let request = self.0.agent_for(&url).get(&url).header("Accept", "text/html,*/*");
            let timeout = deadline
                .checked_duration_since(Instant::now())?
                .min(REQUEST_TIMEOUT);
            let request = request.config().timeout_global(Some(timeout)).build();
            let mut response = request.call().ok()?;
            if let Some(location) = redirect_location(&response) {
                url = PageClient::resolve_on_host(&url, &location)?;
                continue;
            }
            let content_type = response.headers().get(CONTENT_TYPE);
            let mut body = Vec::new();
            if content_type
                .is_some_and(|value| value.as_bytes().to_ascii_lowercase().starts_with(b"text/html"))
            {
                // The status and the start of an interrupted body are still useful.
                let _ = response
                    .body_mut()
                    .as_reader()
                    .take(MAX_HTML_BYTES)
                    .read_to_end(&mut body);
            }
            return Some(FetchedPage {
                url,
                status: response.status().as_u16(),
                html: String::from_utf8_lossy(&body).into(),
            });
        }
        None
    }

    /// Returns the HTTPS URL of the link `reference` on the page `base`, unless it has another host or port.
    pub fn resolve_on_host(base: &str, reference: &str) -> Option<String> {
        let authority = |url: &str| Some(url.split_once("://")?.1.split(['/', '?']).next()?.to_lowercase());
        let url = join(base, &escape(reference)).filter(|url| authority(url) == authority(base))?;
        // An application behind a proxy often writes `http://` in its own URLs.
        Some(format!("https://{}", url.split_once("://")?.1))
    }
}
