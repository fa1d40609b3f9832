//! The host's git as a child process: no hooks, no file system monitor, no protocol that could run programs,
//! nothing that points it to another repository.

use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use super::address::Source;
use crate::vagga::failure::Failure;
use crate::vagga::proxies;

/// Protocols of repositories on the network. `ext` would run commands.
const NETWORK: &str = "git:http:https:ssh";
/// The same with repositories of this machine.
const ALL: &str = "file:git:http:https:ssh";

/// Configuration that is given to every command: nothing of the repository runs.
const GUARDS: [&str; 3] = [
    "core.hooksPath=/dev/null",
    "core.fsmonitor=false",
    "safe.directory=*",
];

/// Configuration for clones. The umask makes modes of files independent of the user's settings.
const OPTIONS: [&str; 5] = [
    "core.autocrlf=false",
    "core.attributesFile=/dev/null",
    "gc.auto=0",
    "maintenance.auto=false",
    "tar.umask=0022",
];

/// Variables of the caller, for instance of a hook, that would point git to another repository or run programs.
const FOREIGN: [&str; 10] = [
    "GIT_DIR",
    "GIT_WORK_TREE",
    "GIT_INDEX_FILE",
    "GIT_OBJECT_DIRECTORY",
    "GIT_ALTERNATE_OBJECT_DIRECTORIES",
    "GIT_COMMON_DIR",
    "GIT_NAMESPACE",
    "GIT_CEILING_DIRECTORIES",
    "GIT_PREFIX",
    "GIT_EXTERNAL_DIFF",
];

/// git, about to work for one repository.
pub struct Program<'a> {
    source: &'a Source,
    proxies: bool,
}

impl<'a> Program<'a> {
    /// `proxies`: the setting `proxy-env-vars`.
    pub fn new(source: &'a Source, proxies: bool) -> Program<'a> {
        Program { source, proxies }
    }

    /// The repository, for messages.
    pub fn url(&self) -> &str {
        &self.source.url
    }

    /// The repository, as git is told.
    pub fn address(&self) -> &str {
        &self.source.address
    }

    /// Runs git in a directory. Its complaints go to stderr.
    pub fn run(&self, dir: &Path, arguments: &[&str]) -> Result<(), Failure> {
        self.output(dir, arguments).map(|_| ())
    }

    /// Runs git and returns what it printed.
    pub fn output(&self, dir: &Path, arguments: &[&str]) -> Result<Vec<u8>, Failure> {
        let output = self.command(dir, arguments).output().map_err(|e| missing(&e))?;
        match output.status.success() {
            true => Ok(output.stdout),
            false => Err(self.failed(arguments.first().copied().unwrap_or_default(), output.status)),
        }
    }

    /// The same; `None` when git fails, about which it says nothing.
    pub fn answer(&self, dir: &Path, arguments: &[&str]) -> Result<Option<Vec<u8>>, Failure> {
        let mut command = self.command(dir, arguments);
        let output = command.stderr(Stdio::null()).output().map_err(|e| missing(&e))?;
        Ok(output.status.success().then_some(output.stdout))
    }

    /// Starts git with its output in a pipe.
    pub fn start(&self, dir: &Path, arguments: &[&str]) -> Result<Child, Failure> {
        let mut command = self.command(dir, arguments);
        command.stdout(Stdio::piped()).spawn().map_err(|e| missing(&e))
    }

    /// The error of a command that has told its reasons itself.
    pub fn failed(&self, command: &str, status: ExitStatus) -> Failure {
        Failure::new(format!(
            "{}: git {command} failed ({status}); see git's output above",
            self.url()
        ))
    }

    fn command(&self, dir: &Path, arguments: &[&str]) -> Command {
        let mut command = guarded();
        for option in OPTIONS {
            command.args(["-c", option]);
        }
        match self.proxies {
            // git knows some of them in small letters only.
            true => drop(command.envs(proxies::all(&|name| std::env::var(name).ok()))),
            false => proxies::NAMES.iter().for_each(|name| {
                command.env_remove(name).env_remove(name.to_ascii_uppercase());
            }),
        }
        if arguments.first() != Some(&"clone") {
            // The clone itself, not what somebody has put into it as `.git`.
            command.env("GIT_DIR", ".");
        }
        command
            .args(arguments)
            .current_dir(dir)
            .env(
                "GIT_ALLOW_PROTOCOL",
                if self.source.local { ALL } else { NETWORK },
            )
            .env("GIT_TERMINAL_PROMPT", "0")
            .stderr(Stdio::inherit());
        command
    }
}

/// git, about to read the repository around a directory, whose configuration has no say in what runs.
pub fn reader(dir: &Path) -> Command {
    let mut git = guarded();
    git.arg("-C")
        .arg(dir)
        .env("GIT_ALLOW_PROTOCOL", "none")
        .env("GIT_OPTIONAL_LOCKS", "0")
        .env("LC_ALL", "C");
    git
}

/// git with what every command has.
fn guarded() -> Command {
    let mut git = Command::new("git");
    for option in GUARDS {
        git.args(["-c", option]);
    }
    for name in FOREIGN {
        git.env_remove(name);
    }
    git.env("GIT_NO_LAZY_FETCH", "1").stdin(Stdio::null());
    git
}

fn missing(error: &std::io::Error) -> Failure {
    Failure::new(format!("cannot run git: {error}")).with_hint("install git on the host")
}
