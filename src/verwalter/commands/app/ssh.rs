//! Builds the `ssh` command with which a workstation sends a request to a node.

use std::process::Command;

use verwalter_model::ssh::requests::{ApplicationSshAction, ApplicationSshRequest};

use super::target::ApplicationTarget;
use crate::transport::openssh::{SshCredentials, terminal_flag};

/// `host` is the address of `node`, which is used only without an SSH destination.
pub fn command(
    target: &ApplicationTarget,
    node: &str,
    host: &str,
    action: ApplicationSshAction,
    has_terminal: bool,
) -> Result<Command, String> {
    let request = ApplicationSshRequest {
        application: target.application.clone(),
        action,
    };
    if let Some(transport) = target.connection.ssh() {
        return transport.command(node, &request.encode(), has_terminal);
    }
    let mut ssh = SshCredentials::new(&target.key_file, target.known_hosts.as_deref())?.command(&[]);
    ssh.args([terminal_flag(has_terminal), "--", host, &request.encode()]);
    Ok(ssh)
}

/// Returns the next step after `ssh` itself has failed.
pub fn failure_hint(host: &str) -> String {
    format!("check that ssh reaches {host}, and that `verwalter setup` has prepared that node")
}
