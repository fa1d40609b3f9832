//! The step of `verwalter setup` that gives every node the domain of the web UI.

use std::time::Duration;

use common::cli::output::print_line;
use common::escape::shell_quote;
use sys::deadline;
use verwalter_model::application::network_settings::validate_domain;
use verwalter_node::proxy::console_site::{DOMAIN_FILE, site_start};

use super::server::SetupServer;

const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Parses the value of `--console-domain`. An empty result removes the domain.
pub fn parse(text: &str) -> Result<&str, String> {
    match text {
        "none" => Ok(""),
        domain => validate_domain(domain)
            .map(|()| domain)
            .map_err(|e| format!("--console-domain: {e}")),
    }
}

/// Installs `requested` on all servers, or else copies the cluster's domain to the servers that never had one.
/// Returns whether a server was updated.
pub fn install(servers: &[SetupServer], requested: Option<&str>) -> Result<bool, String> {
    let current = servers.iter().map(|server| read(server, DOMAIN_FILE));
    let current = current.collect::<Result<Vec<_>, _>>()?;
    let existing = current
        .iter()
        .find(|text| !text.is_empty())
        .map(|text| text.trim());
    let Some(domain) = requested.or(existing.filter(|domain| !domain.is_empty())) else {
        return Ok(false);
    };
    let mut has_changed = false;
    for (server, old) in servers
        .iter()
        .zip(&current)
        .filter(|(_, old)| requested.is_some() || old.is_empty())
    {
        let outcome = replace(server, old.trim(), domain).map_err(|e| format!("{}: {e}", server.name))?;
        print_line(&format!("{}: {outcome}", server.name));
        has_changed = true;
    }
    Ok(has_changed)
}

fn read(server: &SetupServer, path: &str) -> Result<String, String> {
    server.ssh.run(&format!("[ ! -e {path} ] || cat {path}"))
}

fn replace(server: &SetupServer, old: &str, domain: &str) -> Result<String, String> {
    let listener = server.listener();
    let has_text = |text: &str| read(server, "/etc/caddy/Caddyfile").map(|file| file.contains(text));
    if has_text(&format!("\n{}://{domain} {{", listener.scheme()))?
        && !has_text(&site_start(domain, listener))?
    {
        return Err(format!(
            "{domain} belongs to an application; choose another console domain"
        ));
    }
    server.ssh.run(&format!(
        "echo {} >{DOMAIN_FILE}.next; mv {DOMAIN_FILE}.next {DOMAIN_FILE}",
        shell_quote(domain)
    ))?;
    // The role that writes the Caddyfile exists only while the cluster has an application.
    let rendered = server
        .ssh
        .run(&format!("{}/verwalter render application-network", server.bin()));
    if let (Err(reason), false) = (rendered, domain.is_empty()) {
        return Ok(format!(
            "saved {domain}, which Caddy serves once the cluster has an application ({reason})"
        ));
    }
    let result = deadline::wait_for(RELOAD_TIMEOUT, POLL_INTERVAL, || {
        Ok::<_, String>(match domain {
            "" if !has_text(&site_start(old, listener))? => Some("removed the console domain".into()),
            _ if has_text(&site_start(domain, listener))? => {
                Some(format!("configured Caddy for https://{domain}"))
            }
            _ => None,
        })
    })?;
    result.ok_or_else(|| {
        "the console domain was saved, but the Caddyfile was not updated; see `verwalter status`".into()
    })
}
