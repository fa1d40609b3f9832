//! Runs shell scripts as root on a server, through the `ssh` program and the user's own SSH configuration.

use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::OnceLock;
use std::time::Instant;

use common::cli::phases;
use common::escape::shell_quote;
use sys::fs::LockedTempDir;
use sys::{host_program, poll};
use zeroize::Zeroizing;

use super::sudo;
use crate::transport::openssh::{SSH_FAILURE, spawn_error};
use crate::transport::ssh_settings;

/// Separates a script's output from that of a login script or a forced command, and its input from a sudo password.
const MARKER: &str = "--verwalter-script--";
const SUDO_WITH_PASSWORD: &str = "--stdin --prompt=";
/// The exit code with which a shell reports a missing program.
const COMMAND_NOT_FOUND: i32 = 127;

enum ScriptError {
    /// sudo has not started the script. Holds the reason.
    SudoRefused(String),
    Other(String),
}

/// A server's SSH connection, which all scripts share, so that the user authenticates only once.
pub struct SshConnection {
    pub destination: String,
    control_dir: LockedTempDir,
    sudo_password: OnceLock<Zeroizing<String>>,
}

/// Returns a script that runs `script` with `arguments` as its positional parameters.
pub fn with_arguments(script: &str, arguments: &[&str]) -> String {
    let arguments = Vec::from_iter(arguments.iter().map(|argument| shell_quote(argument)));
    format!("set -- {}\n{script}", arguments.join(" "))
}

/// Returns whether `ssh` would treat `text` as a plain destination.
pub fn is_destination(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@:[]/".contains(c);
    let host = text.rsplit('@').next().unwrap_or_default();
    text.chars().all(is_allowed)
        && !host.is_empty()
        && !host.starts_with('-')
        && !text.starts_with(['-', '@'])
}

impl SshConnection {
    pub fn new(destination: &str) -> Result<SshConnection, String> {
        // TMPDIR can be too long for the path of a socket.
        let control_dir = LockedTempDir::new(Path::new("/tmp"), "verwalter-ssh")
            .map_err(|e| format!("cannot create a directory in /tmp: {e}"))?;
        Ok(SshConnection {
            destination: destination.into(),
            control_dir,
            sudo_password: OnceLock::new(),
        })
    }

    fn command(&self, options: &[&str]) -> Command {
        let socket = format!("ControlPath={}/socket", self.control_dir.path().display());
        let settings = [
            "ConnectTimeout=15",
            "ServerAliveInterval=15",
            "ControlMaster=auto",
            "ControlPersist=60",
            &socket,
        ];
        let mut command = host_program::command("ssh");
        command.args(settings.iter().flat_map(|setting| ["-o", setting]));
        command.args(options).arg("--").arg(&self.destination);
        command.stdin(Stdio::null());
        command
    }

    /// Returns the host name or address that `ssh` connects to, after it has resolved aliases.
    pub fn host(&self) -> String {
        let output = self.command(&["-G"]).output().map(|output| output.stdout);
        let settings = String::from_utf8_lossy(&output.unwrap_or_default()).into_owned();
        let configured = ssh_settings::value(&settings, "HostName");
        let typed = self.destination.rsplit('@').next();
        configured.or(typed).unwrap_or_default().into()
    }

    /// Runs `script` and returns its standard output. The script stops at its first failing command.
    pub fn run(&self, script: &str) -> Result<String, String> {
        self.run_with_input(script, "")
    }

    /// Keys are passed as `input`, since all users can read command lines.
    pub fn run_with_input(&self, script: &str, input: &str) -> Result<String, String> {
        Ok(String::from_utf8_lossy(&self.run_as_root(script, input.as_bytes())?).into())
    }

    pub fn run_with_file(&self, script: &str, input: &Path) -> Result<String, String> {
        let content = fs::read(input).map_err(|e| format!("cannot read {}: {e}", input.display()))?;
        Ok(String::from_utf8_lossy(&self.run_as_root(script, &content)?).into())
    }

    pub fn read_bytes(&self, script: &str) -> Result<Vec<u8>, String> {
        self.run_as_root(script, b"")
    }

    fn run_as_root(&self, script: &str, input: &[u8]) -> Result<Vec<u8>, String> {
        let known_password = self.sudo_password.get().map(|password| password.as_str());
        let mut result = self.execute(script, known_password, input);
        if known_password.is_none() && matches!(result, Err(ScriptError::SudoRefused(_))) {
            // sudo would take any further input for more passwords, and count each as a failed login.
            let verify = |password: &str| match self.send(
                "true",
                SUDO_WITH_PASSWORD,
                password.as_bytes().chain(&b"\n"[..]),
            ) {
                Ok(_) => Ok(()),
                Err(ScriptError::SudoRefused(reason) | ScriptError::Other(reason)) => Err(reason),
            };
            if let Some(password) = sudo::password(&self.destination, verify) {
                result = self.execute(script, Some(self.sudo_password.get_or_init(|| password)), input);
            }
        }
        result.map_err(|error| match error {
            ScriptError::SudoRefused(reason) => format!(
                "cannot become root ({reason}); log in as root, or enter the user's sudo password on a terminal"
            ),
            ScriptError::Other(reason) => reason,
        })
    }

    fn execute(&self, script: &str, password: Option<&str>, input: &[u8]) -> Result<Vec<u8>, ScriptError> {
        // The PATH of sudo or of an SSH session may lack these directories.
        let script =
            format!("umask 022; PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin; {script}");
        let Some(password) = password else {
            return self.send(&script, "-n", input);
        };
        // If sudo no longer asks for the password, the script must not take it for its input.
        let script = format!("line=; until [ \"$line\" = {MARKER} ]; do read -r line; done; {script}");
        let header = Zeroizing::new(format!("{password}\n{MARKER}\n"));
        self.send(&script, SUDO_WITH_PASSWORD, header.as_bytes().chain(input))
    }

    fn send(&self, script: &str, sudo_options: &str, mut input: impl Read) -> Result<Vec<u8>, ScriptError> {
        let mut command = self.command(&["-T"]);
        let words = [
            "sh",
            "-c",
            include_str!("scripts/as-root.sh"),
            "sh",
            sudo_options,
            MARKER,
            script,
        ];
        command.arg(words.map(shell_quote).join(" "));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        phases::tick();
        let mut child = command.spawn().map_err(|e| ScriptError::Other(spawn_error(e)))?;
        if let Some(mut stdin) = child.stdin.take() {
            // The write fails only if ssh has exited, and its own error is more useful. No script prints much before
            // it has read its input.
            let _ = io::copy(&mut input, &mut stdin);
        }
        let output = wait_with_output(child).map_err(|e| ScriptError::Other(format!("ssh: {e}")))?;
        self.script_output(&output)
    }

    fn script_output(&self, output: &Output) -> Result<Vec<u8>, ScriptError> {
        let after_login = after_marker(&output.stdout);
        let after_sudo = after_login.and_then(after_marker);
        if let Some(stdout) = after_sudo.filter(|_| output.status.success()) {
            return Ok(stdout.into());
        }
        let indent = |bytes: &[u8]| {
            let text = String::from_utf8_lossy(bytes).replace("Fatal error: ", "");
            Vec::from_iter(text.trim().lines()).join("\n  ")
        };
        let reason = indent(&output.stderr);
        let destination = &self.destination;
        Err(ScriptError::Other(match output.status.code() {
            Some(SSH_FAILURE) => {
                format!("the server is unreachable ({reason}); check that `ssh {destination}` works")
            }
            _ if after_login.is_none() => format!(
                "the server runs no commands for this login ({}); name a user that may become root. It printed:\n  {}",
                output.status,
                indent(&[&output.stdout[..], &output.stderr].concat())
            ),
            Some(COMMAND_NOT_FOUND) if after_sudo.is_none() => {
                format!("cannot become root ({reason}); log in as root, or install sudo")
            }
            _ if after_sudo.is_none() => return Err(ScriptError::SudoRefused(reason)),
            _ if reason.is_empty() => format!("a command failed ({})", output.status),
            _ => reason,
        }))
    }
}

/// Like [`Child::wait_with_output`], but keeps the duration of the current phase up to date.
fn wait_with_output(mut child: Child) -> io::Result<Output> {
    let pipes = [
        child.stdout.take().map(OwnedFd::from),
        child.stderr.take().map(OwnedFd::from),
    ];
    let mut streams = pipes.map(|pipe| (pipe.map(fs::File::from), Vec::new()));
    loop {
        let open = Vec::from_iter(
            streams
                .iter()
                .filter_map(|(pipe, _)| Some(pipe.as_ref()?.as_fd())),
        );
        if open.is_empty() {
            let [(_, stdout), (_, stderr)] = streams;
            return child.wait().map(|status| Output {
                status,
                stdout,
                stderr,
            });
        }
        let ready = poll::wait(&open, Some(Instant::now() + phases::TICK_INTERVAL))?;
        if !ready.contains(&true) {
            phases::tick();
        }
        let open = streams.iter_mut().filter(|(pipe, _)| pipe.is_some());
        for ((pipe, text), _) in open.zip(ready).filter(|(_, is_ready)| *is_ready) {
            let mut buffer = [0; 1 << 14];
            match pipe.as_mut().map_or(Ok(0), |pipe| pipe.read(&mut buffer))? {
                0 => *pipe = None,
                count => text.extend(&buffer[..count]),
            }
        }
    }
}

fn after_marker(output: &[u8]) -> Option<&[u8]> {
    let line = format!("{MARKER}\n");
    let start = output
        .windows(line.len())
        .position(|window| window == line.as_bytes())?;
    output.get(start + line.len()..)
}

impl Drop for SshConnection {
    fn drop(&mut self) {
        if self.control_dir.path().join("socket").exists() {
            let _ = self.command(&["-O", "exit"]).output();
        }
    }
}
