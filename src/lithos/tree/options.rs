//! The command line of `lithos_tree`, loading of its host-wide configuration file `master.yaml`, and creation
//! of the directories that this file names.

use std::io;
use std::path::{Path, PathBuf};

use common::cli::{CliProgramSpec, ManPageContent, flag, options};
use common::config::document::read_limited;

use super::takeover::handover::SupervisorReexecSnapshot;
use crate::config::{self, LithosConfigFileKind, LithosMasterConfig};
use crate::knot::setup::state_access;
use crate::log::umask;
use crate::options::{CONFIG, LogOptions};

options! {
    pub struct TreeOptions {
        master: PathBuf = CONFIG,
        log: LogOptions,
        /// Stop all containers if the supervisor dies, instead of leaving them for the next supervisor to adopt
        die_with_tree: bool = flag(&["--die-with-tree"]),
        /// Print what a reload would start, stop, replace and keep, and exit
        dry_run: bool = flag(&["--dry-run"]),
        /// Reload the running lithos_tree, and exit with 1 if it rejects any part of the configuration
        reload: bool = flag(&["--reload"]),
        /// Check the master file, create its directories, and exit with 1 if lithos_tree cannot start with it
        check: bool = flag(&["--check"]),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[include_str!("manual.txt")],
        lists: &[
            (
                "SIGNALS",
                &[
                    ("HUP, QUIT, USR1, USR2", "Reload."),
                    (
                        "TERM, INT",
                        "Stop all containers, then exit. This cannot be cancelled.",
                    ),
                    (
                        "as PID 1 of a host",
                        "TERM and INT reboot the host. USR1, USR2 and PWR power it off.",
                    ),
                ],
            ),
            (
                "EXIT STATUS",
                &[
                    (
                        "0",
                        "A signal stopped the supervisor, and all containers have exited.",
                    ),
                    (
                        "1",
                        "The supervisor cannot start: it is not root, the master file is unreadable, or another \
                     supervisor is running.",
                    ),
                    ("2", "Invalid command line."),
                    (
                        "127",
                        "A required lithos program is missing from the directory of lithos_tree.",
                    ),
                ],
            ),
            (
                "FILES",
                &[
                    ("/etc/lithos/master.yaml", "The master configuration file."),
                    ("/run/lithos/master.pid", "The PID of the supervisor."),
                    ("/run/lithos/knots", "Records of running containers."),
                    (
                        "/run/lithos/last-good",
                        "The last configuration that was read without errors.",
                    ),
                ],
            ),
        ],
        see_also: &["lithos_check(8)", "lithos_switch(8)", "lithos_ps(8)"],
    },
    ..CliProgramSpec::of::<TreeOptions>("lithos_tree", "supervises the containers on this host")
};

/// The path, parsed content and raw text of the host-wide configuration file, `master.yaml`.
#[derive(Debug)]
pub struct LoadedMasterConfigFile {
    /// The absolute path of the master file.
    pub path: PathBuf,
    /// The parsed and validated master file.
    pub master: LithosMasterConfig,
    /// The file's raw text. When `lithos_tree` re-executes itself for a reload, it passes this text to the
    /// new program as a fallback.
    pub text: String,
}

/// Loads the `master.yaml` that is named on the command line. After a reload, `state` holds the previous
/// contents of that file. They are used if the file has become invalid.
pub fn load(
    configured_path: &Path,
    state: Option<&SupervisorReexecSnapshot>,
) -> Result<LoadedMasterConfigFile, String> {
    let path = match state {
        Some(state) => state.master.clone(),
        // The working directory may be deleted later.
        None => std::path::absolute(configured_path)
            .map_err(|e| format!("cannot resolve the path {}: {e}", configured_path.display()))?,
    };
    match (read_master(&path), state) {
        (Ok((master, text)), _) => Ok(LoadedMasterConfigFile { path, master, text }),
        (Err(_), Some(state)) => {
            let text = state.master_text.clone();
            let master = parse_master(&path, &text)?;
            Ok(LoadedMasterConfigFile { path, master, text })
        }
        (Err(e), None) => Err(e),
    }
}

/// Reads and parses the master file, and also returns its raw text. The error message lists all problems.
pub fn read_master(path: &Path) -> Result<(LithosMasterConfig, String), String> {
    let fail = |reason: String| format!("{}: {reason}", path.display());
    let bytes = read_limited(path).map_err(|e| match e.kind() {
        std::io::ErrorKind::NotFound => fail(format!(
            "cannot read the file: {e}{}",
            LithosMasterConfig::MISSING_FILE_HINT
        )),
        _ => fail(format!("cannot read the file: {e}")),
    })?;
    let text = String::from_utf8(bytes).map_err(|e| fail(e.to_string()))?;
    Ok((parse_master(path, &text)?, text))
}

/// Parses the text of a master file. `path` is used only in error messages.
pub fn parse_master(path: &Path, text: &str) -> Result<LithosMasterConfig, String> {
    let name = path.display().to_string();
    config::parse(&name, text.as_bytes()).map_err(|problems| problems.to_string())
}

/// Creates the missing directories that the master file names, but not their parents.
///
/// The supervisor can run without logs, so a log directory that cannot be created only yields a warning in
/// the returned list. Any other failure is an error. A missing parent directory is always an error, because
/// it indicates a mistake in the master file.
pub fn make_directories(master: &LithosMasterConfig) -> Result<Vec<String>, String> {
    let private = ["knots", "last-good"].map(|name| (master.runtime_dir.join(name), 0o700));
    let visible = master.directories().into_iter().map(|dir| (dir, 0o755));
    let format_error = |dir: &Path, e: io::Error| format!("cannot create directory {}: {e}", dir.display());
    for (dir, mode) in visible.chain(private) {
        make_directory(&dir, mode).map_err(|e| format_error(&dir, e))?;
    }
    state_access::restrict(master)?;
    let mut warnings = Vec::new();
    for dir in master.log_directories() {
        match umask::with_log_umask(|| make_directory(dir, 0o777)) {
            Ok(()) => {}
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(format_error(dir, e)),
            Err(e) => warnings.push(format_error(dir, e)),
        }
    }
    Ok(warnings)
}

fn make_directory(dir: &Path, mode: u32) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    match std::fs::DirBuilder::new().mode(mode).create(dir) {
        // A read-only file system returns an error even if the directory already exists.
        Err(_) if dir.is_dir() => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creates_directories_but_not_their_parents() {
        let t = sys::testing::TestTempDir::new();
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
        assert!(
            make_directories(&mistaken)
                .unwrap_err()
                .contains("/no/such/log: ")
        );
    }
}
