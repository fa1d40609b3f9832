//! Reloads Caddy without failing requests.
//!
//! A plain reload of Caddy 2.6.2 fails requests in three ways:
//!
//! * The old server closes its idle HTTP/1.1 connections, while a client may be sending its next request.
//! * The old server closes its listening socket, which resets the connections that it has not accepted yet.
//! * The new server accepts connections before it has loaded its certificates, so their TLS handshakes fail.
//!
//! Before the reload, Caddy therefore ends the busy HTTP/1.1 connections with `Connection: close`. During the
//! reload, nftables drops SYN packets, which clients send again after a second. HTTP/2 has its own graceful shutdown.

use std::thread;
use std::time::Duration;

use super::caddy_site::{block, file_exists, indent};
use super::listener::CaddyListener;
use crate::host::files::write_file;
use crate::host::programs::{CADDY, NFT};
use crate::render::builtin_steps::BuiltinRenderSteps;

/// Caddy disables keep-alive while this file exists. Caddy checks it for each request, which needs no reload.
const MARKER: &str = "/run/verwalter-caddy-reload";
/// The next render reloads Caddy if this file exists, even with an unchanged Caddyfile.
const FORCED_RELOAD_REQUEST: &str = "/run/verwalter-caddy-forced-reload";
/// Time for which keep-alive is disabled before the reload.
const KEEP_ALIVE_DRAIN_TIME: Duration = Duration::from_secs(1);
/// Time for the TCP handshakes in progress to complete. With the reload, it should stay below one second.
const HANDSHAKE_TIME: Duration = Duration::from_millis(300);

/// Adding the table first keeps the deletion from failing if the table does not exist.
const DELETE_TABLE: &str = "add table inet verwalter-reload\ndelete table inet verwalter-reload\n";

/// The timeouts reopen the ports if Caddy hangs or the renderer is killed.
fn delay_rules(listener: CaddyListener) -> String {
    let ports = Vec::from_iter(listener.ports().iter().map(|port| format!("{port} timeout 5s"))).join(", ");
    format!(
        "{DELETE_TABLE}table inet verwalter-reload {{
\tset ports {{ type inet_service; flags timeout; elements = {{ {ports} }}; }}
\tchain input {{ type filter hook input priority 0; tcp dport @ports tcp flags syn / syn,ack drop; }}
}}
"
    )
}

/// Returns the directives that each site needs for a graceful reload. A WebSocket handshake must keep its own
/// `Connection` header.
pub(super) fn site_directives() -> String {
    let conditions = format!("protocol http/1.1\nheader !Upgrade\n{}", file_exists(MARKER));
    indent(&(block("@reloading", &conditions) + "header @reloading Connection close\n"))
}

/// A reload makes Caddy request its missing certificates at once.
pub fn request_forced_reload() -> Result<(), String> {
    write_file(FORCED_RELOAD_REQUEST.as_ref(), "", 0o644)
}

pub(super) fn take_forced_reload_request() -> bool {
    std::fs::remove_file(FORCED_RELOAD_REQUEST).is_ok()
}

/// Without `is_forced`, Caddy ignores an unchanged configuration.
pub(super) fn reload(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    caddyfile: &str,
    listener: CaddyListener,
    is_forced: bool,
) -> Result<(), String> {
    let nft = NFT.find()?;
    let delay = steps.write_input("delay.nft", &delay_rules(listener))?;
    let resume = steps.write_input("resume.nft", DELETE_TABLE)?;
    let is_dry_run = steps.is_dry_run();
    let wait = |time| thread::sleep(if is_dry_run { Duration::ZERO } else { time });

    steps.write_unlogged(MARKER.as_ref(), "", 0o644)?;
    wait(KEEP_ALIVE_DRAIN_TIME);
    let reloaded = steps.run(&nft, &["-f", &delay]).and_then(|()| {
        wait(HANDSHAKE_TIME);
        run_caddy(steps, "reload", caddyfile, is_forced.then_some("--force"))
    });
    if !is_dry_run {
        // A leftover marker only disables keep-alive until the next reload.
        let _ = std::fs::remove_file(MARKER);
    }
    let resumed = steps.run(&nft, &["-f", &resume]);
    reloaded.and(resumed)
}

/// Caddy logs several notices before the reason for a failure, and the status shows only the first line of an error.
pub(super) fn run_caddy(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    command: &str,
    caddyfile: &str,
    option: Option<&str>,
) -> Result<(), String> {
    let mut arguments = vec![command, "--config", caddyfile, "--adapter", "caddyfile"];
    arguments.extend(option);
    let result = steps.run(&CADDY.find()?, &arguments);
    result.map_err(|error| match error.trim_end().rsplit_once('\n') {
        Some((_, reason)) => format!("caddy {command} failed: {reason}"),
        None => error,
    })
}
