//! Runs shell scripts as root on a server, through the `ssh` program and the user's own SSH configuration.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use common::escape::shell_quote;
use sys::fs::LockedTempDir;
use sys::host_program;

use crate::transport::openssh::SSH_FAILURE;

/// Runs the script `$1` as root, with the connection's addresses as its argument. The lock makes a repeated
/// `setup` wait for a step that an interrupted one has left running.
const AS_ROOT: &str = r#"as_root=; [ "$(id -u)" = 0 ] || as_root="sudo -n"; exec $as_root flock -o /run sh -ec "$1" sh "$SSH_CONNECTION""#;

/// A server's SSH connection, which all scripts share, so that the user authenticates only once.
pub struct SshConnection {
    pub destination: String,
    control_dir: LockedTempDir,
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
        let configured = settings.lines().find_map(|line| line.strip_prefix("hostname "));
        let typed = self.destination.rsplit('@').next();
        configured.or(typed).unwrap_or_default().into()
    }

    /// Runs `script` and returns its standard output. The script stops at its first failing command.
    pub fn run(&self, script: &str) -> Result<String, String> {
        self.finish(self.spawn(script, Stdio::null())?)
    }

    /// Runs `script` with a short `input`. Keys are passed this way, since all users can read command lines.
    pub fn run_with_input(&self, script: &str, input: &str) -> Result<String, String> {
        let mut child = self.spawn(script, Stdio::piped())?;
        if let Some(mut stdin) = child.stdin.take() {
            // The write fails only if ssh has exited, and its own error is more useful.
            let _ = stdin.write_all(input.as_bytes());
        }
        self.finish(child)
    }

    pub fn run_with_file(&self, script: &str, input: &Path) -> Result<String, String> {
        let file = File::open(input).map_err(|e| format!("cannot read {}: {e}", input.display()))?;
        self.finish(self.spawn(script, file.into())?)
    }

    pub fn read_bytes(&self, script: &str) -> Result<Vec<u8>, String> {
        self.collect_output(self.spawn(script, Stdio::null())?)
    }

    fn spawn(&self, script: &str, stdin: Stdio) -> Result<Child, String> {
        // The PATH of sudo or of an SSH session may lack these directories.
        let script =
            format!("umask 022; PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin; {script}");
        let mut command = self.command(&["-T"]);
        command.arg(format!(
            "sh -c {} sh {}",
            shell_quote(AS_ROOT),
            shell_quote(&script)
        ));
        command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
            .spawn()
            .map_err(|e| format!("cannot run ssh: {e}; install the package openssh-client"))
    }

    fn finish(&self, child: Child) -> Result<String, String> {
        Ok(String::from_utf8_lossy(&self.collect_output(child)?).into())
    }

    fn collect_output(&self, child: Child) -> Result<Vec<u8>, String> {
        let output = child.wait_with_output().map_err(|e| format!("ssh: {e}"))?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let stderr = String::from_utf8_lossy(&output.stderr).replace("Fatal error: ", "");
        let reason = stderr.trim().lines().collect::<Vec<_>>().join("\n  ");
        Err(match output.status.code() {
            Some(SSH_FAILURE) => format!(
                "the server is unreachable ({reason}); check that `ssh {}` works",
                self.destination
            ),
            _ if reason.starts_with("sudo:") || reason.contains("sudo: not found") => {
                format!("cannot become root ({reason}); log in as root, or as a user with passwordless sudo")
            }
            _ if reason.is_empty() => format!("a command failed ({})", output.status),
            _ => reason,
        })
    }
}

impl Drop for SshConnection {
    fn drop(&mut self) {
        if self.control_dir.path().join("socket").exists() {
            let _ = self.command(&["-O", "exit"]).output();
        }
    }
}
