//! Runs Git for the source repository of a build step. Protocols that can run programs are disabled.

use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use vagga_base::failure::VaggaError;
use vagga_base::proxies;

use super::address::GitRepositoryLocation;
use crate::container::repository::git::hardened_git;

/// Protocols allowed for remote repositories. `ext` is excluded because it runs commands.
const REMOTE_PROTOCOLS: &str = "git:http:https:ssh";
/// Protocols allowed for repositories on the host.
const LOCAL_PROTOCOLS: &str = "file:git:http:https:ssh";

/// Git configuration for commands that run on cached clones. It sets a umask so that file modes do not depend
/// on the user's settings.
const CLONE_CONFIG: [&str; 5] = [
    "core.autocrlf=false",
    "core.attributesFile=/dev/null",
    "gc.auto=0",
    "maintenance.auto=false",
    "tar.umask=0022",
];

/// Runs Git commands for one source repository.
pub struct GitCommandRunner<'a> {
    source: &'a GitRepositoryLocation,
    proxies: bool,
}

impl<'a> GitCommandRunner<'a> {
    /// Creates a Git command runner for `source`. `proxies` is the value of the `proxy-env-vars` setting,
    /// which controls whether Git receives the proxy environment variables.
    pub fn new(source: &'a GitRepositoryLocation, proxies: bool) -> GitCommandRunner<'a> {
        GitCommandRunner { source, proxies }
    }

    /// Returns the repository URL for use in messages.
    pub fn url(&self) -> &str {
        &self.source.url
    }

    /// Returns the resolved URL or path that is passed to Git.
    pub fn address(&self) -> &str {
        &self.source.address
    }

    /// Runs Git in `dir`. Git's error messages go to stderr.
    pub fn run(&self, dir: &Path, arguments: &[&str]) -> Result<(), VaggaError> {
        self.output(dir, arguments).map(|_| ())
    }

    /// Runs Git and returns its standard output.
    pub fn output(&self, dir: &Path, arguments: &[&str]) -> Result<Vec<u8>, VaggaError> {
        let output = self
            .command(dir, arguments)
            .output()
            .map_err(|e| spawn_failure(&e))?;
        if output.status.success() {
            Ok(output.stdout)
        } else {
            Err(self.exit_failure(arguments.first().copied().unwrap_or_default(), output.status))
        }
    }

    /// Runs Git and returns its standard output, or `None` if Git fails. Git's error messages are discarded.
    pub fn try_output(&self, dir: &Path, arguments: &[&str]) -> Result<Option<Vec<u8>>, VaggaError> {
        let mut command = self.command(dir, arguments);
        let output = command
            .stderr(Stdio::null())
            .output()
            .map_err(|e| spawn_failure(&e))?;
        Ok(output.status.success().then_some(output.stdout))
    }

    /// Spawns Git with its standard output connected to a pipe.
    pub fn spawn(&self, dir: &Path, arguments: &[&str]) -> Result<Child, VaggaError> {
        let mut command = self.command(dir, arguments);
        command
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|e| spawn_failure(&e))
    }

    /// Returns the error for a failed Git command that has already printed the details to stderr.
    pub fn exit_failure(&self, command: &str, status: ExitStatus) -> VaggaError {
        VaggaError::new(format!(
            "git {command} failed for {} ({status}); see git's output above",
            self.url()
        ))
    }

    fn command(&self, dir: &Path, arguments: &[&str]) -> Command {
        let mut command = hardened_git();
        for option in CLONE_CONFIG {
            command.args(["-c", option]);
        }
        if self.proxies {
            // Git reads some proxy variables only in lower case.
            command.envs(proxies::all(&|name| std::env::var(name).ok()));
        } else {
            proxies::PROXY_VARIABLES.iter().for_each(|name| {
                command.env_remove(name).env_remove(name.to_ascii_uppercase());
            });
        }
        if arguments.first() != Some(&"clone") {
            // Point Git explicitly at the bare clone, so that Git ignores any `.git` entry that an attacker
            // has placed in the clone.
            command.env("GIT_DIR", ".");
        }
        command
            .args(arguments)
            .current_dir(dir)
            .env(
                "GIT_ALLOW_PROTOCOL",
                if self.source.is_local {
                    LOCAL_PROTOCOLS
                } else {
                    REMOTE_PROTOCOLS
                },
            )
            .env("GIT_TERMINAL_PROMPT", "0")
            .stderr(Stdio::inherit());
        command
    }
}

fn spawn_failure(error: &std::io::Error) -> VaggaError {
    VaggaError::new(format!("cannot run git: {error}")).with_hint("install git on the host")
}
