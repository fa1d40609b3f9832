//! Builds the `ssh` command with which a workstation sends a request to a node.

use std::process::Command;

use verwalter_model::ssh::requests::{ApplicationSshAction, ApplicationSshRequest};

use super::target::ApplicationTarget;
use crate::transport::ConnectError;
use crate::transport::openssh::{DEFAULT_CONFIG_FILES, SshCredentials, SshRequest};

/// `host` is the address of `node`, which is used only without an SSH destination.
pub fn command(
    target: &ApplicationTarget,
    node: &str,
    host: &str,
    action: ApplicationSshAction,
    has_terminal: bool,
) -> Result<Command, ConnectError> {
    let request = ApplicationSshRequest {
        application: target.application.clone(),
        action,
    };
    let text = request.encode();
    let request = match &request.action {
        ApplicationSshAction::Run { overrides, .. } | ApplicationSshAction::Exec { overrides, .. }
            if !overrides.environ.is_empty() =>
        {
            SshRequest::Private(&text)
        }
        _ => SshRequest::Public(&text),
    };
    if let Some(transport) = target.connection.ssh() {
        return transport.command(node, request, has_terminal);
    }
    let mut ssh = SshCredentials::new(&target.key_file, target.known_hosts.as_deref())?.command(&[]);
    ssh.args(request.arguments(host, has_terminal, &DEFAULT_CONFIG_FILES)?);
    Ok(ssh)
}

/// Returns the next step after `ssh` itself has failed.
pub fn failure_hint(host: &str) -> String {
    format!("check that ssh reaches {host}, and that `verwalter setup` has prepared that node")
}
