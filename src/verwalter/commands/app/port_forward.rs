//! Connects a local port to a service of an application.

use std::net::{Ipv4Addr, TcpListener};

use common::cli::output::print_line;
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::ssh::requests::{ApplicationSshAction, ApplicationSshRequest};

use crate::session;
use crate::transport::ClusterConnection;
use crate::transport::openssh::{failure_reason, spawn_error};
use crate::transport::streams::forward_port;

/// Forwards connections until the process is interrupted.
pub fn run(
    application: &str,
    service: &str,
    ports: &str,
    connect: impl FnOnce() -> Result<ClusterConnection, String>,
) -> CommandResult {
    let (local, remote) = ports.split_once(':').unwrap_or((ports, ports));
    let (Ok(local), Ok(port @ 1..)) = (local.parse::<u16>(), remote.parse::<u16>()) else {
        return Err(CommandFailure::usage(format!("invalid port {ports:?}"))
            .with_next_step("write 5432, or 15432:5432 for another local port"));
    };
    let failure = |e| format!("cannot listen on 127.0.0.1:{local}: {e}; pass 0:{port} to use a free port");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, local)).map_err(failure)?;
    let connection = connect()?;
    let command = |is_check| {
        let action = ApplicationSshAction::Forward {
            service: service.into(),
            port,
            is_check,
        };
        let request = ApplicationSshRequest {
            application: application.into(),
            action,
        };
        session::transport(&connection)?.entry_command(&request.encode(), false)
    };
    let check = command(true)?.output().map_err(spawn_error)?;
    if !check.status.success() {
        return Err(failure_reason(&check.stderr).into());
    }
    let address = listener.local_addr().map_err(failure)?;
    print_line(&format!(
        "forwarding {address} to port {port} of {application}/{service}; press Ctrl-C to stop"
    ));
    forward_port(&listener, None, || command(false))
}
