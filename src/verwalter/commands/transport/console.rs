//! `verwalter console`, which opens the web UI with a login in the name of the user's key.

use std::net::{Ipv4Addr, TcpListener};

use common::cli::output::{print, stdout_error};
use verwalter_model::failure::CommandResult;
use verwalter_model::ssh::relay::{RelayRequest, RelayService};

use super::ClusterConnection;
use super::browser::LoginRedirect;
use super::openssh::{failure_reason, spawn_error};
use super::streams::forward_port;

/// Prints a link to the console domain. Without a domain, or with a `port`, serves the web UI on loopback instead.
pub fn run(connection: &ClusterConnection, port: Option<u16>, opens_browser: bool) -> CommandResult {
    let ssh = connection
        .ssh()
        .ok_or("the console needs an SSH destination; write the nodes as ssh://HOST")?;
    let login = ssh
        .entry_command(&RelayRequest::Login.to_string(), false)?
        .output()
        .map_err(spawn_error)?;
    if !login.status.success() {
        return Err(failure_reason(&login.stderr).into());
    }
    let greeting = &ssh.greeting;
    let show = |origin: String| {
        let url = format!("{origin}/#pass={}", greeting.login);
        print(&format!(
            "logged in as {} through {}: {url}\n",
            greeting.user, greeting.node
        ))
        .map(|()| opens_browser.then(|| LoginRedirect::open(&url)).flatten())
        .map_err(stdout_error)
    };
    if let (Some(domain), None) = (&greeting.console_domain, port) {
        if let Some(redirect) = show(format!("https://{domain}"))? {
            redirect.wait_for_browser();
        }
        return Ok(());
    }
    let port = port.unwrap_or(0);
    let failure = |e| format!("cannot listen on 127.0.0.1:{port}: {e}; choose another port with --port");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(failure)?;
    let redirect = show(format!("http://{}", listener.local_addr().map_err(failure)?))?;
    common::report!("the link works until you press Ctrl-C");
    forward_port(&listener, redirect.as_ref(), || {
        let request = RelayRequest::Connect {
            node: &ssh.entry_node()?,
            service: RelayService::Console,
        };
        ssh.entry_command(&request.to_string(), false)
    })
}
