//! Generates the Caddy site that serves the web UI on the optional console domain.

use std::fs;

use verwalter_model::application::network_settings::validate_domain;
use verwalter_model::remote::DEFAULT_PORT;

use super::caddy::read_caddyfile;
use super::listener::CaddyListener;
use crate::network::topology::NetworkTopology;

/// `verwalter setup --console-domain` writes this file on every node. It is empty after the domain was removed.
pub const DOMAIN_FILE: &str = "/etc/verwalter/console-domain";

fn configured_domain() -> Option<String> {
    let text = fs::read_to_string(DOMAIN_FILE).ok()?;
    validate_domain(text.trim()).ok().map(|()| text.trim().into())
}

/// Returns the domain to serve. An application keeps its domain, because Caddy would refuse a duplicate site.
pub(super) fn domain(topology: &NetworkTopology) -> Option<String> {
    configured_domain().filter(|domain| !topology.is_empty() && !topology.domains().contains(domain.as_str()))
}

/// Returns the domain only if the Caddyfile has its site, so that no login link points to an application.
pub fn served_domain() -> Option<String> {
    let listener = CaddyListener::load().ok()?;
    configured_domain()
        .filter(|domain| read_caddyfile().is_ok_and(|text| text.contains(&site_start(domain, listener))))
}

/// Returns the text that identifies the site in a Caddyfile. Two blocks are still open at its end.
///
/// The daemon accepts only its own names in `Host`, and compares a request's origin with `X-Forwarded-Host`.
pub fn site_start(domain: &str, listener: CaddyListener) -> String {
    let scheme = listener.scheme();
    format!(
        "
{scheme}://{domain} {{
\treverse_proxy 127.0.0.1:{DEFAULT_PORT} {{
\t\theader_up Host 127.0.0.1
"
    )
}
