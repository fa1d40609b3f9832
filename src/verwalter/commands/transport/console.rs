//! `verwalter console`, which opens the web UI with a login in the name of the user's key.

use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use common::cli::output::{print, stdout_error};
use sys::host_program;
use verwalter_model::failure::CommandResult;
use verwalter_model::ssh::relay::{RelayRequest, RelayService};

use super::ClusterConnection;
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
        if opens_browser {
            open_browser(&url);
        }
        print(&format!(
            "logged in as {} through {}: {url}\n",
            greeting.user, greeting.node
        ))
        .map_err(stdout_error)
    };
    if let (Some(domain), None) = (&greeting.console_domain, port) {
        return Ok(show(format!("https://{domain}"))?);
    }
    let port = port.unwrap_or(0);
    let failure = |e| format!("cannot listen on 127.0.0.1:{port}: {e}; choose another port with --port");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(failure)?;
    show(format!("http://{}", listener.local_addr().map_err(failure)?))?;
    common::report!("the link works until you press Ctrl-C");
    forward_port(&listener, || {
        let request = RelayRequest::Connect {
            node: &ssh.entry_node()?,
            service: RelayService::Console,
        };
        ssh.entry_command(&request.to_string(), false)
    })
}

/// A failure is ignored, because the user can open the printed link.
fn open_browser(url: &str) {
    if ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| std::env::var_os(name).is_some())
    {
        let mut opener = host_program::command("xdg-open");
        opener
            .arg(url)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // In its own process group, the browser survives Ctrl-C.
        let _ = opener.process_group(0).spawn();
    }
}
