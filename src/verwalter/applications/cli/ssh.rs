//! Builds the `ssh` command with which a workstation sends a request to a node.

use std::io;
use std::process::Command;

use super::cluster::ApplicationTarget;
use crate::verwalter::applications::node::protocol::{ApplicationSshAction, ApplicationSshRequest};

/// The exit code of `ssh` for its own errors.
pub const SSH_FAILURE: i32 = 255;

/// The settings that override the user's ssh configuration. Ports, jump hosts and known hosts still apply.
const SSH_OPTIONS: &[&str] = &[
    "User=app",
    "BatchMode=yes",
    "IdentitiesOnly=yes",
    "PreferredAuthentications=publickey",
    "StrictHostKeyChecking=accept-new",
    // A shared connection may have logged in with another key.
    "ControlPath=none",
    "ClearAllForwardings=yes",
    "ForwardAgent=no",
    "ForwardX11=no",
    "RemoteCommand=none",
    "LogLevel=ERROR",
    "ConnectTimeout=5",
    "ServerAliveInterval=3",
    "ServerAliveCountMax=4",
];

pub fn command(
    target: &ApplicationTarget,
    host: &str,
    action: ApplicationSshAction,
    has_terminal: bool,
) -> Command {
    let request = ApplicationSshRequest {
        application: target.application.clone(),
        action,
    };
    let mut ssh = Command::new("ssh");
    ssh.args(SSH_OPTIONS.iter().flat_map(|option| ["-o", option]));
    ssh.arg("-i").arg(&target.key_file);
    ssh.args([
        if has_terminal { "-tt" } else { "-T" },
        "--",
        host,
        &request.encode(),
    ]);
    ssh
}

pub fn spawn_error(error: io::Error) -> String {
    format!("cannot run ssh: {error}; install the package openssh-client")
}

/// Returns the next step after `ssh` has exited with [`SSH_FAILURE`].
pub fn failure_hint(host: &str) -> String {
    format!("check that ssh reaches {host}, and that `verwalter setup` has prepared that node")
}
