//! The node's side of `verwalter port-forward`.

use std::net::TcpStream;
use std::time::Duration;

use common::dns::hosts::addresses_of;
use common::lithos_config::SandboxConfig;
use common::lithos_config::master::LithosDirectories;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to the address at which the application's own containers reach `service`.
pub fn connect(
    lithos: &LithosDirectories,
    application: &str,
    service: &str,
    port: u16,
) -> Result<TcpStream, String> {
    let sandbox = lithos.read_sandbox(application, &["hosts_file"])?;
    // Without a hosts file of its own, the sandbox has the node's, whose names are not services.
    let hosts = std::fs::read_to_string(&sandbox.hosts_file)
        .ok()
        .filter(|_| sandbox.hosts_file != SandboxConfig::default().hosts_file);
    // The file also lists `localhost`, which here would be the node itself.
    let address = addresses_of(&hosts.unwrap_or_default(), service).find(|address| !address.is_loopback());
    let hint = format!("see `vagga ps --on {application}`");
    let address = address.ok_or_else(|| format!("{application} has no service {service:?}; {hint}"))?;
    TcpStream::connect_timeout(&(address, port).into(), CONNECT_TIMEOUT).map_err(|e| {
        format!("cannot connect to port {port} of {application}/{service}: {e}; check the port, and {hint}")
    })
}
