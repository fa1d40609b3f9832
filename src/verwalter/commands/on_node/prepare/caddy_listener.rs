//! The step of `verwalter prepare` that puts Caddy behind another proxy, or returns it to ports 80 and 443.

use std::time::Duration;

use sys::deadline;
use verwalter_node::host::files::write_file;
use verwalter_node::host::programs::CADDY;
use verwalter_node::mesh::DEFAULT_STORAGE_DIR;
use verwalter_node::network::topology::SavedNetworkState;
use verwalter_node::plain_http;
use verwalter_node::proxy::caddy::{self, CADDYFILE, CaddyfileOrigin};
use verwalter_node::proxy::listener::CaddyListener;

use super::{NodePreparation, systemctl};

const START_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl NodePreparation {
    /// Must precede the installation of Caddy, whose package starts it on port 80 unless a Caddyfile exists.
    pub(super) fn configure_listener(&mut self, listener: CaddyListener) -> Result<(), String> {
        let old_listener = CaddyListener::load()?;
        let old_text = caddy::read_caddyfile()?;
        let takes_port_80 = listener.is_behind_proxy() && caddy::origin(&old_text) == CaddyfileOrigin::Unused;
        if listener == old_listener && !takes_port_80 {
            return Ok(());
        }
        caddy::check_is_replaceable(&old_text)?;
        let saved = SavedNetworkState::load(DEFAULT_STORAGE_DIR.as_ref())?;
        let text = caddy::caddyfile(&saved.map(|saved| saved.topology).unwrap_or_default(), listener);
        self.change(&listener.describe_change(), || {
            let was_running = systemctl("is-active --quiet caddy").is_ok();
            activate(listener, &text, CADDY.find().is_ok()).map_err(|reason| {
                let outcome = match activate(old_listener, &old_text, was_running) {
                    Ok(()) => "the previous configuration was restored".into(),
                    Err(e) => format!("the previous configuration fails too: {e}"),
                };
                format!("{reason}; {outcome}; see `journalctl -u caddy`")
            })
        })
    }
}

fn activate(listener: CaddyListener, caddyfile: &str, should_restart: bool) -> Result<(), String> {
    listener.save()?;
    write_file(CADDYFILE.as_ref(), caddyfile, 0o644)?;
    if !should_restart {
        return Ok(());
    }
    systemctl("restart caddy")?;
    check_listener(listener)
}

/// Checks that a Caddy behind a proxy responds.
fn check_listener(listener: CaddyListener) -> Result<(), String> {
    let Some(address) = listener.plain_http_address() else {
        return Ok(());
    };
    let has_started = || Ok::<_, String>(plain_http::check(address).ok());
    match deadline::wait_for(START_TIMEOUT, POLL_INTERVAL, has_started)? {
        Some(()) => Ok(()),
        None => {
            plain_http::check(address).map_err(|reason| format!("a request to {address} failed: {reason}"))
        }
    }
}
