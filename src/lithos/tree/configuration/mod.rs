//! Loads the configuration for `lithos_tree`.
//!
//! The files are read in a forked helper process, so that a hung file system or a crash while parsing cannot
//! block the supervisor.

mod addresses;
mod describe;
pub mod last_good;
pub mod read;
pub mod report;
mod resolvers;
mod volume_paths;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::time::Duration;

use common::daemon::worker::{self, ForkedWorkerProcess};
use sys::time::MonotonicTime;

use self::read::{LoadedNodeConfig, ProcessesFileOverrides, READ_STALLED_MESSAGE, SandboxSelection};
use super::HELPER_PROCESS_NAME;
use super::lifecycle::DesiredDaemonConfig;
use super::switch_requests;
use crate::config::LithosMasterConfig;

/// The maximum time that the configuration-loading helper process may go without reporting progress.
/// `lithos_switch` waits twice this long for a reload.
const READ_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The inputs for loading the supervisor's configuration.
#[derive(Debug, Clone)]
pub struct SupervisorConfigLoadParams<'a> {
    /// The parsed master file.
    pub master: &'a LithosMasterConfig,
    /// The absolute path of the master file.
    pub path: &'a Path,
    /// The processes file entries of the currently active configuration. If two entries request the same IP
    /// address, the one that already has it here keeps it.
    pub active_entries: BTreeMap<&'a str, &'a DesiredDaemonConfig>,
}

/// A loaded configuration and the time at which loading started.
pub type TimestampedNodeConfig = (LoadedNodeConfig, MonotonicTime);

/// Loads the supervisor's configuration in a helper process without blocking the main loop.
#[derive(Debug, Default)]
pub struct BackgroundConfigLoader {
    job: Option<ConfigLoadJob>,
    /// The sandboxes that the current or the next load reads.
    selection: SandboxSelection,
}

/// A running helper process that loads the configuration.
///
/// The helper process prints each sandbox's name before it reads that sandbox's files, so that a hang can be
/// attributed to the sandbox. The last line of its output is the complete configuration.
#[derive(Debug)]
struct ConfigLoadJob {
    process: ForkedWorkerProcess,
    started_at: MonotonicTime,
    /// The time at which the helper is considered hung.
    deadline: MonotonicTime,
}

impl ConfigLoadJob {
    fn lines(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        let lines = self.process.received.split(|b| *b == b'\n');
        lines.filter(|line| !line.is_empty())
    }

    fn last_sandbox_name(&self) -> Option<String> {
        self.lines()
            .rev()
            .find_map(|line| serde_json::from_slice(line).ok())
    }

    fn result(&self) -> Option<LoadedNodeConfig> {
        serde_json::from_slice(self.lines().next_back()?).ok()
    }
}

impl BackgroundConfigLoader {
    /// Starts loading the configuration and cancels any load in progress. Returns the result immediately if
    /// no helper process could be started.
    pub fn start(&mut self, source: &SupervisorConfigLoadParams<'_>) -> Option<TimestampedNodeConfig> {
        self.cancel();
        let started_at = MonotonicTime::now();
        let requested = switch_requests::take_all(&source.master.runtime_dir);
        match (&mut self.selection.only, requested) {
            (Some(only), Ok(requested)) => only.extend(requested),
            (only, _) => *only = None,
        }
        self.selection.hung.clear();
        self.start_helper(source, started_at)
    }

    /// Limits the next load to `sandboxes` and those that are switched until then. `None` selects all sandboxes.
    pub fn select(&mut self, sandboxes: Option<BTreeSet<String>>) {
        self.selection.only = sandboxes;
    }

    fn start_helper(
        &mut self,
        source: &SupervisorConfigLoadParams<'_>,
        started_at: MonotonicTime,
    ) -> Option<TimestampedNodeConfig> {
        let read = |on_progress: &mut dyn FnMut(&str)| {
            let none = ProcessesFileOverrides::new();
            let mut config = read::read_with_progress(
                source.master,
                source.path,
                &source.active_entries,
                &none,
                &self.selection,
                on_progress,
            );
            config
                .warnings
                .extend(config.resolvers.apply(&source.master.state_dir()));
            config
        };
        let process = ForkedWorkerProcess::start(HELPER_PROCESS_NAME, |output| {
            let read = read(&mut |name| drop(worker::write_json_line(output, &name)));
            worker::write_json_line(output, &read)
        });
        match process {
            Ok(process) => {
                self.job = Some(ConfigLoadJob {
                    process,
                    started_at,
                    deadline: MonotonicTime::now() + READ_STALL_TIMEOUT,
                });
                None
            }
            // If the helper cannot be forked, read the configuration in this process. The reload must work
            // even at the process limit, because the new configuration may be meant to reduce the number of
            // processes.
            Err(_) => Some((read(&mut |_| {}), started_at)),
        }
    }

    /// Returns whether no load is in progress.
    pub fn is_idle(&self) -> bool {
        self.job.is_none()
    }

    /// Returns a descriptor that becomes readable when `read_output` should be called.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.job.as_ref().map(|job| job.process.fd())
    }

    /// Returns the time at which to call `skip_hung_sandbox`.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.job.as_ref().map(|job| job.deadline)
    }

    /// Returns whether `pid` is the helper process. Its output may still be unread after it exits.
    pub fn is_helper(&self, pid: i32) -> bool {
        self.job.as_ref().is_some_and(|job| job.process.pid() == pid)
    }

    /// Reads the helper's available output. Returns the configuration once loading is complete.
    pub fn read_output(&mut self, source: &SupervisorConfigLoadParams<'_>) -> Option<TimestampedNodeConfig> {
        let job = self.job.as_mut()?;
        let before = job.process.received.len();
        if !job.process.read_output() {
            if job.process.received.len() > before {
                job.deadline = MonotonicTime::now() + READ_STALL_TIMEOUT;
            }
            return None;
        }
        match job.result() {
            None => self.skip_hung_sandbox(source),
            Some(read) => {
                let started_at = job.started_at;
                self.cancel();
                Some((read, started_at))
            }
        }
    }

    /// Kills the helper process that loads the configuration, and starts a new one. The new one skips the
    /// sandbox whose files made the old one hang or crash.
    pub fn skip_hung_sandbox(
        &mut self,
        source: &SupervisorConfigLoadParams<'_>,
    ) -> Option<TimestampedNodeConfig> {
        let failed_job = self.job.take()?;
        let (name, started_at) = (failed_job.last_sandbox_name(), failed_job.started_at);
        failed_job.process.kill();
        if name.is_some_and(|name| self.selection.hung.insert(name)) {
            self.start_helper(source, started_at)
        } else {
            let reason = format!("the sandboxes directory {READ_STALLED_MESSAGE}");
            Some((LoadedNodeConfig::broken(reason), started_at))
        }
    }

    /// Cancels the load in progress, if any.
    pub fn cancel(&mut self) {
        if let Some(job) = self.job.take() {
            job.process.kill();
        }
    }
}
