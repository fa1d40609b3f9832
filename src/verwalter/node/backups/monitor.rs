//! The daemon's part of backups: reports this node's data directories, and starts a worker when work is due.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster::{ClockReading, MachineId};
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::application::data::{DataReport, DataStatus};
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::schedule::ClusterSchedule;

use super::plan::{CopyGoal, CopyPlan};
use super::settings::BackupSettings;
use super::state::BackupState;
use super::wal::follower::spool_dir;
use super::wal::state::RuntimeFile;
use super::wal::watch::LogWatch;
use super::worker::{PROCESS_NAME, WorkerTask};
use crate::host::daemon_dirs::VerwalterDaemonDirs;
use crate::host::data_directory::{self, DataDirectory, SUPERSEDED};
use crate::host::data_disk::DirectoryLocation;

/// The limit for each [`WorkerQueue`]. A release's snapshot does not count.
const MAX_ROUTINE_WORKERS: usize = 2;
/// restic needs about 150 MB, so a destination gets a second worker only if its first one runs for this long.
const SLOW_WORKER: Duration = Duration::from_secs(60);
/// Limits the load from a worker that fails without recording it.
const RESPAWN_DELAY: Duration = Duration::from_secs(15);
/// After a boot, the saved schedule may still name this node as the data node. It is used only after this time.
const STARTUP_DELAY: Duration = Duration::from_secs(60);

pub struct DataMonitor {
    machine_id: String,
    started_at: MonotonicTime,
    schedule_hash: String,
    applications: BTreeMap<String, (DataStatus, Result<DataDirectory, String>)>,
    locations: BTreeMap<String, Option<DirectoryLocation>>,
    relocated: BTreeSet<String>,
    workers: Vec<Worker>,
    logs: BTreeMap<String, LogWatch>,
    has_open_request: bool,
    warning: Option<String>,
}

/// Workers wait only for those of their own queue, so a hanging destination delays no other work.
#[derive(Clone, PartialEq)]
enum WorkerQueue {
    Snapshots,
    Destination(String),
    /// All repositories that are no destination, of which a large cluster has many.
    OtherRepositories,
    Eviction,
    /// The follower of this application, which keeps running.
    Log(String),
}

struct Worker {
    application: String,
    queue: WorkerQueue,
    destination: Option<String>,
    request_id: Option<String>,
    child: Option<Child>,
    started_at: MonotonicTime,
}

impl DataMonitor {
    pub fn new(machine_id: MachineId) -> DataMonitor {
        DataMonitor {
            machine_id: machine_id.to_string(),
            started_at: MonotonicTime::now(),
            schedule_hash: String::new(),
            applications: BTreeMap::new(),
            locations: BTreeMap::new(),
            relocated: BTreeSet::new(),
            workers: Vec::new(),
            logs: BTreeMap::new(),
            has_open_request: false,
            warning: None,
        }
    }

    /// Returns whether a release waits for a snapshot on this node.
    pub fn has_open_request(&self) -> bool {
        self.has_open_request
    }

    /// Returns the applications whose data directory was exchanged since the last call, for example by mounting a disk.
    pub fn take_relocated(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.relocated)
    }

    pub fn warning(&self) -> Option<String> {
        self.warning.clone()
    }

    /// Returns the report for each application that has data. `is_applied` means that a leader has confirmed
    /// `schedule`, and that this node has rendered it.
    pub fn scan(
        &mut self,
        schedule: &ClusterSchedule,
        is_applied: bool,
        now: ClockReading,
    ) -> BTreeMap<String, DataReport> {
        self.read_schedule(schedule);
        self.workers.retain_mut(|worker| {
            let status = worker
                .child
                .as_mut()
                .and_then(|child| child.try_wait().transpose());
            worker.child.take_if(|_| status.is_some());
            // A destination's worker records its failures, and the next snapshot may already wait for it.
            let is_done =
                worker.destination.is_some() && matches!(status, Some(Ok(status)) if status.success());
            worker.child.is_some() || !is_done && now.monotonic < worker.started_at + RESPAWN_DELAY
        });
        let has_backups = !self.applications.is_empty() && BackupSettings::are_installed();
        let settings = has_backups.then(BackupSettings::load);
        let has_started = now.monotonic > self.started_at + STARTUP_DELAY;
        let may_start = is_applied || has_started;
        let (mut reports, mut tasks, mut warnings) = (BTreeMap::new(), Vec::new(), BTreeSet::new());
        (self.has_open_request, self.warning) = (false, None);
        let mut unused_logs = std::mem::take(&mut self.logs);
        for (name, (status, directory)) in &mut self.applications {
            if directory.is_err() {
                // The sandbox may arrive after the schedule.
                *directory = DataDirectory::of(name);
            }
            let directory = match directory {
                Ok(directory) => &*directory,
                Err(reason) => {
                    self.warning = (has_backups && !status.backup.is_off())
                        .then(|| reason.clone())
                        .or(self.warning.take());
                    continue;
                }
            };
            let location = directory.location();
            if self
                .locations
                .insert(name.clone(), location)
                .flatten()
                .is_some_and(|old| Some(old) != location)
            {
                self.relocated.insert(name.clone());
            }
            let mut report = read_report(directory, has_backups);
            let takes_backups = status.machine_id == self.machine_id && status.is_backed_up;
            let mut needs_follower = false;
            match settings.as_ref().filter(|_| takes_backups) {
                Some(Ok(settings)) => {
                    let mut state = BackupState::load(directory);
                    state.set_repositories(settings);
                    let destinations = settings.destinations(&status.node);
                    let plan = CopyPlan::new(&state, status, &destinations, now.wall);
                    plan.add_to(&mut report);
                    warnings.extend(plan.warnings(name).into_iter().chain(storage_warning(settings)));
                    super::forecast::add_to(&mut report, directory, status);
                    report.newer_backup_generation =
                        state.newer_backup(status, &[]).map(|backup| backup.generation);
                    let is_current =
                        report.checkpoint >= status.checkpoint && report.newer_backup_generation.is_none();
                    let may_work = may_start && is_current && status.operation.is_none();
                    let mut awaits_follower = false;
                    if is_current && (may_start || unused_logs.contains_key(name)) {
                        let mut log = unused_logs.remove(name).unwrap_or_else(|| LogWatch::new(name));
                        match log.update(directory, status, &state, now.wall) {
                            Ok(is_needed) => needs_follower = is_needed,
                            Err(reason) => report.backup_errors.push(reason),
                        }
                        log.add_to(&mut report, &state, &destinations, now.wall);
                        awaits_follower = log.delays_snapshot(&state, now.wall);
                        self.logs.insert(name.clone(), log);
                    }
                    let is_requested = state.has_open_request(status);
                    self.has_open_request |= is_requested;
                    let is_due = is_requested
                        || state.is_snapshot_due(status, now.wall)
                            && !awaits_follower
                            && (has_started || !state.awaits_comparison(status))
                            && !state.has_irreplaceable_snapshot(directory);
                    if is_due && may_work && report.generation == status.generation {
                        tasks.push((
                            state.attempted_at,
                            name.clone(),
                            backup_task(status, is_requested, is_applied),
                            WorkerQueue::Snapshots,
                        ));
                    }
                    if may_work {
                        let due = destination_tasks(&plan, &state, status).into_iter();
                        tasks
                            .extend(due.map(|(task, queue)| (state.attempted_at, name.clone(), task, queue)));
                    }
                }
                Some(Err(reason)) => report.backup_errors.push(reason.clone()),
                None => {}
            }
            // Without a task, a follower uploads and deletes the rest of the spool.
            if needs_follower || is_applied && has_backups && spool_dir(directory).exists() {
                if !needs_follower {
                    RuntimeFile::Task.remove(name);
                }
                let task = WorkerTask::FollowLog {
                    status: Box::new(status.clone()),
                };
                tasks.push((UnixTime::ZERO, name.clone(), task, WorkerQueue::Log(name.clone())));
            }
            if status.operation.is_none() && displaces_production(directory) {
                tasks.push((
                    UnixTime::ZERO,
                    name.clone(),
                    WorkerTask::EvictCopy,
                    WorkerQueue::Eviction,
                ));
            } else if is_applied && status.operation.is_none() {
                tasks.extend(
                    cleanup_task(directory, takes_backups, now)
                        .map(|task| (now.wall, name.clone(), task, WorkerQueue::Snapshots)),
                );
            }
            reports.insert(name.clone(), report);
        }
        tasks.sort_by_key(|(attempted_at, ..)| *attempted_at);
        for (_, application, task, queue) in tasks {
            self.start(application, &task, queue, now.monotonic);
        }
        warnings.extend(self.warning.take());
        self.warning = (!warnings.is_empty()).then(|| Vec::from_iter(warnings).join(". "));
        reports
    }

    fn read_schedule(&mut self, schedule: &ClusterSchedule) {
        if self.schedule_hash == schedule.stamp().hash {
            return;
        }
        self.schedule_hash.clone_from(&schedule.stamp().hash);
        let statuses = ApplicationStatus::all(schedule.data()).into_iter();
        self.applications = statuses
            .filter_map(|(name, status)| Some((name.clone(), (status.data?, DataDirectory::of(&name)))))
            .collect();
    }

    fn start(&mut self, application: String, task: &WorkerTask, queue: WorkerQueue, now: MonotonicTime) {
        let request_id = task.request_id().map(String::from);
        let destination = match task {
            WorkerTask::Serve { destination, .. } => Some(destination.clone()),
            _ => None,
        };
        let mut own = self
            .workers
            .iter()
            .filter(|worker| worker.application == application && worker.destination == destination)
            .filter(|worker| {
                matches!(worker.queue, WorkerQueue::Log(_)) == matches!(queue, WorkerQueue::Log(_))
            });
        let running = Vec::from_iter(
            self.workers
                .iter()
                .filter(|worker| worker.child.is_some() && worker.queue == queue),
        );
        let is_busy = running.len() >= MAX_ROUTINE_WORKERS
            || destination.is_some() && running.iter().any(|worker| now < worker.started_at + SLOW_WORKER);
        let must_wait = match request_id {
            Some(_) => own.any(|worker| worker.request_id == request_id),
            None => own.next().is_some() || is_busy,
        };
        if must_wait {
            return;
        }
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0(PROCESS_NAME)
            .args([&application, &serde_json::json!(task).to_string()]);
        let child = command
            .env_remove("CANTAL_PATH")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn();
        let child = child
            .map_err(|e| log::error!("cannot start the backup of {application}: {e}"))
            .ok();
        self.workers.push(Worker {
            application,
            queue,
            destination,
            request_id,
            child,
            started_at: now,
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
