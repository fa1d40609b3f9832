//! The daemon's settings for applying schedules.

use std::path::PathBuf;

use super::queue::Pace;
use super::work::Program;
use crate::verwalter::logs::Limits;

/// The directories, node name and limits that are used to apply schedules.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The name of this node in schedules (`--hostname`).
    pub hostname: String,
    /// The configuration directory (`--config-dir`).
    pub config_dir: PathBuf,
    /// The log directory (`--log-dir`), which must exist.
    pub log_dir: PathBuf,
    /// The storage directory (`--storage-dir`), which must exist.
    pub storage_dir: PathBuf,
    /// The way in which `verwalter_render` is started.
    pub program: Program,
    /// If set, commands are printed instead of run, logs go to standard output, and no records are written.
    pub dry_run: bool,
    /// Time limit for rendering one role.
    pub limit: u64,
    /// The concurrency limit and the retry backoff.
    pub pace: Pace,
    /// The retention limits for the deployment logs.
    pub logs: Limits,
}

impl Settings {
    /// Creates default settings: the renderer is the current executable, with a time limit of 180 s per role.
    pub fn new(
        hostname: &str,
        config_dir: impl Into<PathBuf>,
        log_dir: impl Into<PathBuf>,
        storage_dir: impl Into<PathBuf>,
    ) -> Settings {
        Settings {
            hostname: hostname.to_string(),
            config_dir: config_dir.into(),
            log_dir: log_dir.into(),
            storage_dir: storage_dir.into(),
            program: Program::Own,
            dry_run: false,
            limit: 180_000,
            pace: Pace::default(),
            logs: Limits::default(),
        }
    }
}
