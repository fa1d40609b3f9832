//! Command-line options and manual page of `lithos snapshot`.

use std::path::PathBuf;
use std::time::Duration;

use common::cli::{CliProgramSpec, ManPageContent, flag, option, options};
use common::config::{duration, number};

use crate::instance::is_component;
use crate::options::{MASTER, SANDBOX};

const MAX_PAUSE_LIMIT: Duration = Duration::from_hours(24);

options! {
    pub struct SnapshotOptions {
        master: PathBuf = MASTER,
        /// Directory of the snapshot, whose files appear in DIR/data (required)
        destination: PathBuf = option(&["--to"], "DIR"),
        /// Maximum time for which containers are frozen (default: 5s)
        max_pause: Duration = option(&["--max-pause"], "DURATION").default("5s") => parse_max_pause,
        /// Free space to leave on the file system of DIR, such as 2Gi (default: 0)
        keep_free: u64 = option(&["--keep-free"], "BYTES").default("0") => parse_keep_free,
        /// Delete DIR instead of taking a snapshot
        remove: bool = flag(&["--remove"]),
        /// Sandbox whose volumes are copied
        sandbox: String = SANDBOX => parse_sandbox,
    }
}

fn parse_max_pause(text: &str) -> Result<Duration, &'static str> {
    match duration::parse(text) {
        Ok(pause) if !pause.is_zero() && pause <= MAX_PAUSE_LIMIT => Ok(pause),
        _ => Err("--max-pause must be a duration from 1ms to 24h, such as 5s"),
    }
}

fn parse_keep_free(text: &str) -> Result<u64, &'static str> {
    let bytes = number::parse(text).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or("--keep-free must be a number of bytes, such as 2Gi")
}

fn parse_sandbox(name: &str) -> Result<String, String> {
    if !is_component(name) {
        return Err(format!(
            "invalid sandbox name {name:?}: use the name of a sandbox file, without a directory or .yaml"
        ));
    }
    Ok(name.into())
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[include_str!("manual.txt")],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "The snapshot is complete and on disk, or DIR was deleted."),
                ("1", "The snapshot failed. Do not use DIR/data."),
                ("2", "Invalid command line."),
                (
                    "10",
                    "The pause would have exceeded --max-pause. Do not use DIR/data.",
                ),
            ],
        )],
        see_also: &["lithos_tree(8)"],
    },
    ..CliProgramSpec::of::<SnapshotOptions>(
        "lithos_snapshot",
        "takes a consistent snapshot of the volumes of a sandbox",
    )
};
