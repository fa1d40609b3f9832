//! Runs the host's Git executable with a hardened configuration.
//!
//! Hooks and the file system monitor are disabled. Environment variables that would redirect Git to another
//! repository are removed.

use std::path::Path;
use std::process::{Command, Stdio};

use sys::host_program;

/// Configuration passed to every Git command, so that the repository cannot run programs.
const HARDENING_CONFIG: [&str; 3] = [
    "core.hooksPath=/dev/null",
    "core.fsmonitor=false",
    "safe.directory=*",
];

/// Environment variables that would redirect Git to another repository or make it run programs. They may be
/// inherited, for example when vagga runs from a Git hook.
const REMOVED_ENV_VARS: [&str; 10] = [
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

/// Returns a Git command for reading the repository that contains `dir`. The command is hardened so that the
/// repository's configuration cannot make Git run other programs.
pub fn read_only_git(dir: &Path) -> Command {
    let mut git = hardened_git();
    git.arg("-C")
        .arg(dir)
        .env("GIT_ALLOW_PROTOCOL", "none")
        .env("GIT_OPTIONAL_LOCKS", "0")
        .env("LC_ALL", "C");
    git
}

/// Returns a Git command with the security settings that every invocation uses. They prevent a repository
/// from making Git run other programs.
pub fn hardened_git() -> Command {
    let mut git = host_program::command("git");
    for option in HARDENING_CONFIG {
        git.args(["-c", option]);
    }
    for name in REMOVED_ENV_VARS {
        git.env_remove(name);
    }
    git.env("GIT_NO_LAZY_FETCH", "1").stdin(Stdio::null());
    git
}
