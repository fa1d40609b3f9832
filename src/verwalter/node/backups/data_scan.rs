//! Inspects the data directory of one application, and finds the backup work that is due for it.

use std::time::Duration;

use cluster::ClockReading;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::application::data::{DataReport, DataStatus};

use super::plan::{CopyGoal, CopyPlan};
use super::settings::BackupSettings;
use super::state::BackupState;
use super::wal::follower::spool_dir;
use super::wal::state::RuntimeFile;
use super::wal::watch::LogWatch;
use super::worker::WorkerTask;
use crate::host::daemon_dirs::VerwalterDaemonDirs;
use crate::host::data_directory::{self, DataDirectory, SUPERSEDED};
use crate::host::data_disk::DirectoryLocation;

/// A release causes many scans a second, which must not read the directories of all other applications. This is
/// shorter than the interval of the periodic scan, so that scan reads all of them.
const IDLE_SCAN_LIFETIME: Duration = Duration::from_millis(1800);

/// Workers wait only for those of their own queue, so a hanging destination delays no other work.
#[derive(Clone, PartialEq)]
pub enum WorkerQueue {
    Snapshots,
    Destination(String),
    /// All repositories that are no destination, of which a large cluster has many.
    OtherRepositories,
    Eviction,
    /// The follower of this application, which keeps running.
    Log(String),
}

pub struct DueTask {
    /// The oldest task of a queue starts first.
    pub waiting_since: UnixTime,
    pub task: WorkerTask,
    pub queue: WorkerQueue,
}

pub struct ScanContext<'a> {
    pub machine_id: &'a str,
    /// `None` if this node has no backups.
    pub settings: Option<Result<BackupSettings, String>>,
    pub is_applied: bool,
    /// Whether the daemon has run long enough to use a schedule that no leader has confirmed.
    pub has_started: bool,
    pub now: ClockReading,
}

#[derive(Default)]
pub struct DataScan {
    /// `None` if the application has no usable data directory.
    pub report: Option<DataReport>,
    pub warnings: Vec<String>,
    pub tasks: Vec<DueTask>,
    pub has_open_request: bool,
    pub is_relocated: bool,
}

/// The result of a scan that found no work.
struct IdleScan {
    report: Option<DataReport>,
    warnings: Vec<String>,
    expires_at: MonotonicTime,
}

#[derive(Default)]
pub struct MonitoredData {
    status: DataStatus,
    /// Whether a release or a data operation is in progress, which waits for the reports.
    is_changing: bool,
    /// Read again after each change of the schedule, with which the sandbox may have changed.
    directory: Option<DataDirectory>,
    location: Option<DirectoryLocation>,
    log: Option<LogWatch>,
    idle_scan: Option<IdleScan>,
}

impl MonitoredData {
    pub fn follow_schedule(&mut self, status: DataStatus, is_changing: bool) {
        if is_changing || status != self.status {
            self.expect_change();
        }
        (self.status, self.is_changing, self.directory) = (status, is_changing, None);
    }

    /// Makes the next scan read the directory.
    pub fn expect_change(&mut self) {
        self.idle_scan = None;
    }

    pub fn scan(&mut self, name: &str, context: &ScanContext) -> DataScan {
        let now = context.now.monotonic;
        if let Some(idle) = self.idle_scan.as_ref().filter(|idle| now < idle.expires_at) {
            return DataScan {
                report: idle.report.clone(),
                warnings: idle.warnings.clone(),
                ..DataScan::default()
            };
        }
        let mut scan = DataScan::default();
        // The sandbox may arrive after the schedule.
        match self.directory.take().map_or_else(|| DataDirectory::of(name), Ok) {
            Ok(directory) => {
                self.read_directory(&directory, context, &mut scan);
                self.directory = Some(directory);
            }
            Err(reason) => {
                self.log = None;
                let needs_backups = context.settings.is_some() && !self.status.backup.is_off();
                scan.warnings.extend(needs_backups.then_some(reason));
            }
        }
        let has_work = scan
            .tasks
            .iter()
            .any(|due| !matches!(due.queue, WorkerQueue::Log(_)));
        self.idle_scan = (!self.is_changing && !has_work && !scan.has_open_request).then(|| IdleScan {
            report: scan.report.clone(),
            warnings: scan.warnings.clone(),
            expires_at: now + IDLE_SCAN_LIFETIME,
        });
        scan
    }

    fn read_directory(&mut self, directory: &DataDirectory, context: &ScanContext, scan: &mut DataScan) {
        let (name, has_backups) = (&directory.application, context.settings.is_some());
        let previous = std::mem::replace(&mut self.location, directory.location());
        scan.is_relocated = previous.is_some() && previous != self.location;
        let mut report = read_report(directory, has_backups);
        let takes_backups = self.status.machine_id == context.machine_id && self.status.is_backed_up;
        let mut needs_follower = false;
        match context.settings.as_ref().filter(|_| takes_backups) {
            Some(Ok(settings)) => {
                needs_follower = self.read_backups(directory, settings, context, &mut report, scan);
            }
            Some(Err(reason)) => {
                self.log = None;
                report.backup_errors.push(reason.clone());
            }
            None => self.log = None,
        }
        // Without a task, a follower uploads and deletes the rest of the spool.
        if needs_follower || context.is_applied && has_backups && spool_dir(directory).exists() {
            if !needs_follower {
                RuntimeFile::Task.remove(name);
            }
            let status = Box::new(self.status.clone());
            scan.add_task(
                UnixTime::ZERO,
                WorkerTask::FollowLog { status },
                WorkerQueue::Log(name.clone()),
            );
        }
        if self.status.operation.is_none() {
            if displaces_production(directory) {
                scan.add_task(UnixTime::ZERO, WorkerTask::EvictCopy, WorkerQueue::Eviction);
            } else if context.is_applied
                && let Some(task) = cleanup_task(directory, takes_backups, context.now)
            {
                scan.add_task(context.now.wall, task, WorkerQueue::Snapshots);
            }
        }
        scan.report = Some(report);
    }

    /// Returns whether a follower of PostgreSQL's log must run.
    fn read_backups(
        &mut self,
        directory: &DataDirectory,
        settings: &BackupSettings,
        context: &ScanContext,
        report: &mut DataReport,
        scan: &mut DataScan,
    ) -> bool {
        let (name, status, now) = (&directory.application, &self.status, context.now.wall);
        let mut state = BackupState::load(directory);
        state.set_repositories(settings);
        let destinations = settings.destinations(&status.node);
        let plan = CopyPlan::new(&state, status, &destinations, now);
        plan.add_to(report);
        scan.warnings
            .extend(plan.warnings(name).into_iter().chain(storage_warning(settings)));
        super::forecast::add_to(report, directory, status);
        report.newer_backup_generation = state.newer_backup(status, &[]).map(|backup| backup.generation);
        let is_current = report.checkpoint >= status.checkpoint && report.newer_backup_generation.is_none();
        let may_start = context.is_applied || context.has_started;
        let (mut needs_follower, mut awaits_follower) = (false, false);
        self.log.take_if(|_| !is_current);
        if is_current && (may_start || self.log.is_some()) {
            let log = self.log.get_or_insert_with(|| LogWatch::new(name));
            match log.update(directory, status, &state, now) {
                Ok(is_needed) => needs_follower = is_needed,
                Err(reason) => report.backup_errors.push(reason),
            }
            log.add_to(report, &state, &destinations, now);
            awaits_follower = log.delays_snapshot(&state, now);
        }
        scan.has_open_request = state.has_open_request(status);
        let is_due = scan.has_open_request
            || state.is_snapshot_due(status, now)
                && !awaits_follower
                && (context.has_started || !state.awaits_comparison(status))
                && !state.has_irreplaceable_snapshot(directory);
        if may_start && is_current && status.operation.is_none() {
            if is_due && report.generation == status.generation {
                let task = backup_task(status, scan.has_open_request, context.is_applied);
                scan.add_task(state.attempted_at, task, WorkerQueue::Snapshots);
            }
            for (task, queue) in destination_tasks(&plan, &state, status) {
                scan.add_task(state.attempted_at, task, queue);
            }
        }
        needs_follower
    }
}

impl DataScan {
    fn add_task(&mut self, waiting_since: UnixTime, task: WorkerTask, queue: WorkerQueue) {
        self.tasks.push(DueTask {
            waiting_since,
            task,
            queue,
        });
    }
}

fn backup_task(status: &DataStatus, is_requested: bool, is_applied: bool) -> WorkerTask {
    let snapshot_request = status.snapshot_request.clone().filter(|_| is_requested);
    WorkerTask::BackUp {
        status: Box::new(DataStatus {
            snapshot_request,
            ..status.clone()
        }),
        is_confirmed: is_applied,
    }
}

fn destination_tasks(
    plan: &CopyPlan,
    state: &BackupState,
    status: &DataStatus,
) -> Vec<(WorkerTask, WorkerQueue)> {
    let names = state.destinations.keys();
    let due = names.filter(|name| plan.next_step(name, CopyGoal::Routine).is_some());
    due.map(|name| {
        let task = WorkerTask::Serve {
            destination: name.clone(),
            status: Box::new(status.clone()),
        };
        if plan.is_destination(name) || plan.is_fallback(name) {
            return (task, WorkerQueue::Destination(name.clone()));
        }
        (task, WorkerQueue::OtherRepositories)
    })
    .collect()
}

/// Returns whether `directory` belongs to a copy that uses space which production needs.
fn displaces_production(directory: &DataDirectory) -> bool {
    let space = || {
        let reserve = VerwalterDaemonDirs::of_this_node()?.read_rules()?.disk_reserve;
        directory.space_for_copies(reserve)
    };
    directory.can_be_evicted() && space().is_ok_and(|bytes| bytes <= 0)
}

fn cleanup_task(directory: &DataDirectory, takes_backups: bool, now: ClockReading) -> Option<WorkerTask> {
    let removes_snapshot = !takes_backups
        && directory.snapshot_dir().exists()
        && !BackupState::load(directory).needs_snapshot_dir(directory, now.wall);
    (removes_snapshot || !directory.expired_versions(now.wall).is_empty())
        .then_some(WorkerTask::Clean { removes_snapshot })
}

fn read_report(directory: &DataDirectory, has_backups: bool) -> DataReport {
    let superseded = directory.versions(SUPERSEDED).into_iter();
    DataReport {
        generation: data_directory::generation(&directory.path),
        // A restore may replace the directory meanwhile. The new generation must not get the old checkpoint.
        checkpoint: directory.checkpoint(),
        volumes: data_directory::volumes(&directory.path),
        superseded: superseded
            .map(|name| directory.work_dir.join(name).display().to_string())
            .collect(),
        has_backups,
        is_evicted: directory.is_evicted(),
        ..DataReport::default()
    }
}

fn storage_warning(settings: &BackupSettings) -> Option<String> {
    let text = match &settings.off_site {
        Some(storage) if storage.is_read_only => {
            "this rebuilt cluster stores no backups off-site; unless it is a rehearsal, run `verwalter setup --backup-to URL`"
        }
        None if settings.nodes.len() == 1 => {
            "the backups are on the same server as the data; add off-site storage with `verwalter setup --backup-to URL`"
        }
        _ => return None,
    };
    Some(text.into())
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn only_a_changing_application_is_read_at_every_scan() {
        let dir = TestTempDir::new();
        let path = dir.0.join("shop");
        let mut data = MonitoredData::default();
        let start = cluster::WallAndMonotonicClock::default().read();
        let mut volumes = 0;
        // Each scan follows the creation of a volume, and returns whether it has found that volume.
        let mut scan = |data: &mut MonitoredData, elapsed: Duration| {
            volumes += 1;
            std::fs::create_dir_all(path.join(format!("volume{volumes}"))).unwrap();
            data.directory = Some(DataDirectory::at("shop", &path));
            let context = ScanContext {
                machine_id: "alpha",
                settings: None,
                is_applied: true,
                has_started: true,
                now: ClockReading {
                    monotonic: start.monotonic + elapsed,
                    ..start
                },
            };
            data.scan("shop", &context).report.unwrap().volumes.len() == volumes
        };
        assert!(scan(&mut data, Duration::ZERO));
        data.follow_schedule(DataStatus::default(), false);
        assert!(
            !scan(&mut data, Duration::ZERO),
            "another application has changed"
        );
        let later = IDLE_SCAN_LIFETIME;
        assert!(scan(&mut data, later));
        let restored = DataStatus {
            generation: 1,
            ..DataStatus::default()
        };
        data.follow_schedule(restored.clone(), false);
        assert!(scan(&mut data, later));
        data.follow_schedule(restored, true);
        assert!(scan(&mut data, later) && scan(&mut data, later));
    }
}
