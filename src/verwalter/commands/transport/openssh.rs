//! Builds the `ssh` commands that log in to a node as the user `app`.

use std::io;
use std::os::fd::IntoRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_derive::{Deserialize, Serialize};
use sys::{handover, host_program};

/// The host name in the `known_hosts` files that verwalter writes. With one name for all nodes, a file does not
/// depend on the aliases and ports through which a client reaches them.
const HOST_KEY_ALIAS: &str = "verwalter-node";

/// The exit code with which `ssh` reports its own failures.
pub const SSH_FAILURE: i32 = 255;

/// The files that ssh reads unless it gets `-F`.
pub const DEFAULT_CONFIG_FILES: [&str; 2] = ["~/.ssh/config", "/etc/ssh/ssh_config"];

/// The settings that override the user's ssh configuration. Ports, jump hosts and known hosts still apply.
const SSH_OPTIONS: &[&str] = &[
    "User=app",
    "BatchMode=yes",
    "IdentitiesOnly=yes",
    "PreferredAuthentications=publickey",
    "StrictHostKeyChecking=accept-new",
    // The user's own shared connection may have logged in with another key.
    "ControlPath=none",
    "ControlPersist=no",
    "ClearAllForwardings=yes",
    "ForwardAgent=no",
    "ForwardX11=no",
    "LogLevel=ERROR",
    "ConnectTimeout=5",
    "ServerAliveInterval=3",
    "ServerAliveCountMax=4",
];
const PINNING_OPTIONS: [&str; 5] = [
    "StrictHostKeyChecking=yes",
    "GlobalKnownHostsFile=/dev/null",
    "UpdateHostKeys=no",
    "VerifyHostKeyDNS=no",
    "CheckHostIP=no",
];

/// The client's key, and the host keys that it accepts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SshCredentials {
    pub key_file: PathBuf,
    /// The file with the only accepted host keys. Without it, ssh trusts a host's key on first use.
    pub known_hosts: Option<PathBuf>,
    has_host_key_alias: bool,
}

impl SshCredentials {
    pub fn new(key_file: &Path, known_hosts: Option<&Path>) -> Result<SshCredentials, String> {
        let read = |path: &Path| {
            std::fs::read_to_string(path).map_err(|e| {
                format!(
                    "cannot read the host keys in {}: {e}; use the file known_hosts from the cluster directory",
                    path.display()
                )
            })
        };
        let text = known_hosts.map(read).transpose()?.unwrap_or_default();
        Ok(SshCredentials {
            key_file: key_file.into(),
            known_hosts: known_hosts.map(PathBuf::from),
            has_host_key_alias: text
                .lines()
                .any(|line| line.split(' ').next() == Some(HOST_KEY_ALIAS)),
        })
    }

    /// Returns `ssh` without a destination. `overrides` take precedence, because ssh uses an option's first value.
    pub fn command(&self, overrides: &[&str]) -> Command {
        let mut options = Vec::from_iter(overrides.iter().map(|option| option.to_string()));
        if let Some(path) = &self.known_hosts {
            let path = path.display().to_string().replace('%', "%%").replace('"', "\\\"");
            options.push(format!("UserKnownHostsFile=\"{path}\""));
            options.extend(PINNING_OPTIONS.map(String::from));
            options.extend(
                self.has_host_key_alias
                    .then(|| format!("HostKeyAlias={HOST_KEY_ALIAS}")),
            );
        }
        let options = options
            .iter()
            .map(String::as_str)
            .chain(SSH_OPTIONS.iter().copied());
        let mut ssh = host_program::interruptible_command("ssh");
        ssh.args(options.flat_map(|option| ["-o", option]));
        ssh.arg("-i").arg(&self.key_file);
        ssh
    }
}

/// Formats a `known_hosts` file from pairs of a node's name and one of its public host keys.
pub fn known_hosts_text<'a>(keys: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let line = |(node, key): (&str, &str)| {
        let key = Vec::from_iter(key.split_whitespace().take(2)).join(" ");
        format!("{HOST_KEY_ALIAS} {key} {node}\n")
    };
    keys.into_iter().map(line).collect()
}

/// The remote command of a session.
#[derive(Clone, Copy)]
pub enum SshRequest<'a> {
    /// Every local user can read this request in the arguments of `ssh`.
    Public(&'a str),
    /// `ssh` reads this request from a configuration file in memory. The node sees no difference.
    Private(&'a str),
}

impl SshRequest<'_> {
    /// Returns the last arguments of `ssh`. `config_files` are the files that it would otherwise read.
    pub fn arguments(
        self,
        host: &str,
        has_terminal: bool,
        config_files: &[&str],
    ) -> Result<Vec<String>, String> {
        let terminal = if has_terminal { "-tt" } else { "-T" };
        Ok(match self {
            SshRequest::Public(request) => ["-oRemoteCommand=none", terminal, "--", host, request]
                .map(String::from)
                .into(),
            SshRequest::Private(request) => {
                let includes = String::from_iter(config_files.iter().map(|path| format!("Include {path}\n")));
                let path = memory_file(&format!("RemoteCommand {request}\n{includes}")).map_err(|e| {
                    format!("cannot pass the request to ssh: {e}; check that /proc is mounted")
                })?;
                ["-F", &path, terminal, "--", host].map(String::from).into()
            }
        })
    }
}

/// Returns the path of a file that exists until this process exits. The path leads through this process, because ssh
/// closes the descriptors that it inherits.
fn memory_file(text: &str) -> io::Result<String> {
    let fd = handover::data(c"ssh_config", text.as_bytes())?.into_raw_fd();
    Ok(format!(
        "{}/fd/{fd}",
        std::fs::canonicalize("/proc/self")?.display()
    ))
}

pub fn spawn_error(error: io::Error) -> String {
    format!("cannot run ssh: {error}; install the package openssh-client")
}

/// The reason why a login has ended without the relay's greeting.
#[derive(Debug, PartialEq, Eq)]
pub enum LoginFailure {
    UnknownHostKey,
    KeyRefused,
    Unreachable,
    /// The login has succeeded, and the node has printed an error.
    RelayFailed,
}

impl LoginFailure {
    /// `exit_code` is that of ssh, if it has exited. ssh has one exit code for all its own failures, so only
    /// its messages distinguish them.
    pub fn classify(exit_code: Option<i32>, stderr: &str) -> LoginFailure {
        match exit_code {
            _ if stderr.contains("Host key verification failed") => LoginFailure::UnknownHostKey,
            _ if is_key_refusal(stderr) => LoginFailure::KeyRefused,
            None | Some(SSH_FAILURE) => LoginFailure::Unreachable,
            Some(_) => LoginFailure::RelayFailed,
        }
    }
}

/// Returns whether `reason` shows that a node, and not a jump host, has refused the client's key.
pub fn is_key_refusal(reason: &str) -> bool {
    reason.contains("app@") && reason.contains("Permission denied")
}

/// Joins the error output of ssh and of the remote command into one line.
pub fn failure_reason(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr).replace("Fatal error: ", "");
    let lines = text
        .lines()
        .filter(|line| !line.starts_with('@') && !line.is_empty());
    match Vec::from_iter(lines).join(" ").trim_end_matches('.') {
        "" => "the connection was lost".into(),
        reason => reason.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_code_separates_errors_of_ssh_from_those_of_the_node() {
        for (exit_code, stderr, expected) in [
            (
                Some(255),
                "Host key verification failed",
                LoginFailure::UnknownHostKey,
            ),
            (None, "Host key verification failed", LoginFailure::UnknownHostKey),
            (
                Some(255),
                "app@alpha: Permission denied",
                LoginFailure::KeyRefused,
            ),
            (Some(255), "proxy is closed; goodbye", LoginFailure::Unreachable),
            (Some(1), "cannot read accept.yaml", LoginFailure::RelayFailed),
        ] {
            assert_eq!(LoginFailure::classify(exit_code, stderr), expected, "{stderr}");
        }
    }
}
