//! The daemon's settings for applying schedules.

use std::path::PathBuf;
use std::time::Duration;

use cluster::MachineId;

use super::queue::RenderQueueLimits;
use super::renderer::RendererLaunchMethod;
use crate::deployment_logs::LogRetentionLimits;

/// The directories, node name and limits that are used to apply schedules.
#[derive(Debug, Clone)]
pub struct ScheduleApplierSettings {
    /// The name of this node in schedules (`--hostname`).
    pub hostname: String,
    pub machine_id: Option<MachineId>,
    /// The configuration directory (`--config-dir`).
    pub config_dir: PathBuf,
    /// The log directory (`--log-dir`), which must exist.
    pub log_dir: PathBuf,
    /// The storage directory (`--storage-dir`), which must exist.
    pub storage_dir: PathBuf,
    /// The path of lithos's metric files, without the extension (`--lithos`).
    pub lithos_metrics: PathBuf,
    /// The way in which `verwalter_render` is started.
    pub program: RendererLaunchMethod,
    /// If set, commands are printed instead of run, logs go to standard output, and the applied state is not
    /// saved to disk.
    pub dry_run: bool,
    /// Time limit for rendering one role.
    pub time_limit: Duration,
    /// The concurrency limit and the retry backoff.
    pub queue_limits: RenderQueueLimits,
    /// The retention limits for the deployment logs.
    pub logs: LogRetentionLimits,
}

impl ScheduleApplierSettings {
    /// Creates default settings: the renderer is the current executable, with a time limit of 180 s per role.
    pub fn new(
        hostname: &str,
        config_dir: impl Into<PathBuf>,
        log_dir: impl Into<PathBuf>,
        storage_dir: impl Into<PathBuf>,
    ) -> ScheduleApplierSettings {
        ScheduleApplierSettings {
            hostname: hostname.to_string(),
            machine_id: None,
            config_dir: config_dir.into(),
            log_dir: log_dir.into(),
            storage_dir: storage_dir.into(),
            lithos_metrics: "/run/lithos/metrics".into(),
            program: RendererLaunchMethod::CurrentExe,
            dry_run: false,
            time_limit: Duration::from_secs(180),
            queue_limits: RenderQueueLimits::default(),
            logs: LogRetentionLimits::default(),
        }
    }
}
