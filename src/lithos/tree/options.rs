//! Command line and master file of the tree, and the directories it needs.

use std::io;
use std::path::{Path, PathBuf};

use super::takeover::handover::State;
use crate::cli::{Flag, Manual, Parsed, Tool};
use crate::config::document::read_limited;
use crate::lithos::config::{self, Level, Master};
use crate::lithos::log::umask;
use crate::lithos::options;

/// Options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opt {
    /// Master file.
    Config,
    /// Log to standard error too.
    LogStderr,
    /// Level of the log.
    LogLevel,
    /// Containers end with the tree.
    DieWithTree,
    /// Only print what a reload would do.
    DryRun,
    /// Reload the running tree and report the result.
    Reload,
    /// Only check whether a tree can start.
    Check,
}

/// The command line.
pub const TOOL: Tool<Opt> = Tool {
    flags: &[
        options::config(Opt::Config),
        options::log_stderr(Opt::LogStderr),
        options::log_level(Opt::LogLevel),
        Flag::new(
            Opt::DieWithTree,
            &["--die-with-tree"],
            "Stop all containers if the supervisor dies, instead of leaving them for the next supervisor to adopt",
        ),
        Flag::new(
            Opt::DryRun,
            &["--dry-run"],
            "Print what a reload would start, stop, replace and keep, and exit",
        ),
        Flag::new(
            Opt::Reload,
            &["--reload"],
            "Reload the running lithos_tree, and exit with 1 if it rejects any part of the configuration",
        ),
        Flag::new(
            Opt::Check,
            &["--check"],
            "Check the master file, create its directories, and exit with 1 if lithos_tree cannot start with it",
        ),
    ],
    values: options::VALUES,
    manual: Manual {
        section: 8,
        description: &[
            "lithos_tree is the supervisor. It starts the containers listed in each sandbox's processes file \
             and keeps them running. It stays in the foreground, and is meant to be started by an init system \
             or to run as PID 1.",
            "On a reload, the supervisor re-executes itself and keeps its PID, without interrupting \
             containers or listening sockets. If it is killed, the containers keep running and the next \
             lithos_tree adopts them.",
            "If a file is invalid or unreadable, its last good version stays active. A container is stopped \
             only when it is removed from the configuration.",
        ],
        lists: &[
            (
                "SIGNALS",
                &[
                    ("HUP, QUIT, USR1, USR2", "Reload."),
                    ("TERM, INT", "Stop all containers, then exit. This cannot be cancelled."),
                    (
                        "as PID 1 of a host",
                        "TERM and INT reboot the host. USR1, USR2 and PWR power it off.",
                    ),
                ],
            ),
            (
                "EXIT STATUS",
                &[
                    ("0", "A signal stopped the supervisor, and all containers have exited."),
                    ("1", "The supervisor cannot start: it is not root, the master file is unreadable, or another \
                     supervisor is running."),
                    ("2", "Invalid command line."),
                    ("127", "A required lithos program is missing from the directory of lithos_tree."),
                ],
            ),
            (
                "FILES",
                &[
                    ("/etc/lithos/master.yaml", "The master configuration file."),
                    ("/run/lithos/master.pid", "The PID of the supervisor."),
                    ("/run/lithos/knots", "Records of running containers."),
                    ("/run/lithos/last-good", "The last configuration that was read without errors."),
                ],
            ),
        ],
        see_also: &["lithos_check(8)", "lithos_switch(8)", "lithos_ps(8)"],
    },
    ..Tool::new("lithos_tree", "supervises the containers on this host")
};

/// Path and content of the master file.
#[derive(Debug)]
pub struct Loaded {
    /// Absolute path.
    pub path: PathBuf,
    /// The checked file.
    pub master: Master,
    /// Its text, for the next program.
    pub text: String,
}

/// Reads the master file of the command line; after a reload the state has a copy in case it is broken now.
pub fn load(parsed: &Parsed<Opt>, state: Option<&State>) -> Result<Loaded, String> {
    let given = parsed
        .last(Opt::Config)
        .unwrap_or(crate::lithos::config::master::DEFAULT_PATH);
    let path = match state {
        Some(state) => state.master.clone(),
        None => absolute(given).map_err(|e| format!("{given}: {e}"))?,
    };
    match (read_master(&path), state) {
        (Ok((master, text)), _) => Ok(Loaded { path, master, text }),
        (Err(_), Some(state)) => {
            let text = state.master_text.clone();
            let master = parse_master(&path, &text)?;
            Ok(Loaded { path, master, text })
        }
        (Err(e), None) => Err(e),
    }
}

/// Where the master file is, absolute: the working directory may be gone one day.
pub fn absolute(path: &str) -> io::Result<PathBuf> {
    std::path::absolute(path)
}

/// Reads the master file. Errors: a text with all problems.
pub fn read_master(path: &Path) -> Result<(Master, String), String> {
    let fail = |why: String| format!("{}: {why}", path.display());
    let bytes = read_limited(path).map_err(|e| match e.kind() {
        std::io::ErrorKind::NotFound => fail(format!("cannot read the file: {e}{}", Master::IF_MISSING)),
        _ => fail(format!("cannot read the file: {e}")),
    })?;
    let text = String::from_utf8(bytes).map_err(|e| fail(e.to_string()))?;
    Ok((parse_master(path, &text)?, text))
}

/// The same for a text read before.
pub fn parse_master(path: &Path, text: &str) -> Result<Master, String> {
    let name = path.display().to_string();
    config::parse(&name, text.as_bytes()).map_err(|problems| problems.to_string())
}

/// Makes the directories of the master file that are missing, one level only. The result: a line for each
/// directory of logs that the disk does not take, since everything goes on without.
///
/// Errors: one line naming the directory. That what holds it is missing, too, is a mistake in the file.
pub fn make_directories(master: &Master) -> Result<Vec<String>, String> {
    let own = ["knots", "last-good"].map(|name| (master.runtime_dir.join(name), 0o700));
    let visible = master.directories().into_iter().map(|dir| (dir, 0o755));
    let said = |dir: &Path, e: io::Error| format!("cannot create directory {}: {e}", dir.display());
    for (dir, mode) in visible.chain(own) {
        make_directory(&dir, mode).map_err(|e| said(&dir, e))?;
    }
    let mut missing = Vec::new();
    for dir in master.log_directories() {
        match umask::with(|| make_directory(dir, 0o777)) {
            Ok(()) => {}
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(said(dir, e)),
            Err(e) => missing.push(said(dir, e)),
        }
    }
    Ok(missing)
}

fn make_directory(dir: &Path, mode: u32) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    match std::fs::DirBuilder::new().mode(mode).create(dir) {
        // A disk that is read-only says so of what exists, too.
        Err(_) if dir.is_dir() => Ok(()),
        made => made,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_made_one_level_deep() {
        let t = crate::sys::fs::tests::Temp::new();
        let base = t.0.display();
        let text = format!(
            "runtime-dir: {base}/run\ndefault-log-dir: {base}/log\nconfig-log-dir: {base}/log/config\nstdio-log-dir: {base}/log/stderr\n"
        );
        let master = parse_master(Path::new("m"), &text).unwrap();
        assert_eq!(make_directories(&master).unwrap(), [""; 0]);
        assert_eq!(make_directories(&master).unwrap(), [""; 0]);
        assert!(t.0.join("run/knots").is_dir() && t.0.join("log/stderr").is_dir());
        std::fs::remove_dir_all(t.0.join("log")).unwrap();
        std::fs::write(t.0.join("log"), "").unwrap();
        assert!(
            make_directories(&master).unwrap()[0].contains("/log: "),
            "logs stop nobody"
        );
        std::fs::remove_file(t.0.join("log")).unwrap();
        let text = text.replace("/log", "/no/such/log");
        let mistaken = parse_master(Path::new("m"), &text).unwrap();
        assert!(make_directories(&mistaken)
            .unwrap_err()
            .contains("/no/such/log: "));
    }
}
