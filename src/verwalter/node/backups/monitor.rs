//! The daemon's part of backups: reports this node's data directories, and starts a worker when work is due.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster::{ClockReading, MachineId};
use sys::time::MonotonicTime;
use verwalter_model::application::data::{DataReport, DataStatus};
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::schedule::ClusterSchedule;

use super::settings::{BackupSettings, OFF_SITE};
use super::state::BackupState;
use super::worker::{WorkerTask, PROCESS_NAME};
use crate::host::data_directory::{self, DataDirectory, SUPERSEDED};

/// One slow destination must not stop the backups of all applications. A release's snapshot does not count.
const MAX_ROUTINE_WORKERS: usize = 2;
/// Limits the load from a worker that fails without recording it.
const RESPAWN_DELAY: Duration = Duration::from_secs(15);
/// After a boot, the saved schedule may still name this node as the data node. It is used only after this time.
const STARTUP_DELAY: Duration = Duration::from_secs(60);

pub struct DataMonitor {
    machine_id: String,
    started_at: MonotonicTime,
    schedule_hash: String,
    applications: BTreeMap<String, (DataStatus, Result<DataDirectory, String>)>,
    workers: Vec<Worker>,
    has_open_request: bool,
    warning: Option<String>,
}

struct Worker {
    application: String,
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
            workers: Vec::new(),
            has_open_request: false,
            warning: None,
        }
    }

    /// Returns whether a release waits for a snapshot on this node.
    pub fn has_open_request(&self) -> bool {
        self.has_open_request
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
            worker
                .child
                .take_if(|child| !matches!(child.try_wait(), Ok(None)));
            worker.child.is_some() || now.monotonic < worker.started_at + RESPAWN_DELAY
        });
        let has_backups = !self.applications.is_empty() && BackupSettings::are_installed();
        let settings = has_backups.then(BackupSettings::load);
        let may_start = is_applied || now.monotonic > self.started_at + STARTUP_DELAY;
        let (mut reports, mut tasks) = (BTreeMap::new(), Vec::new());
        (self.has_open_request, self.warning) = (false, None);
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
            let mut report = read_report(directory, has_backups);
            let takes_backups = status.machine_id == self.machine_id && status.is_backed_up;
            match settings.as_ref().filter(|_| takes_backups) {
                Some(Ok(settings)) => {
                    let mut state = BackupState::load(directory);
                    let has_new_destination = state.set_destinations(settings, &status.node);
                    state.add_to(&mut report);
                    self.warning = self
                        .warning
                        .take()
                        .or_else(|| storage_warning(settings, &status.node));
                    let is_requested = state.has_open_request(status);
                    self.has_open_request |= is_requested;
                    let is_due = is_requested || has_new_destination || state.is_due(status, now.wall);
                    if is_due
                        && may_start
                        && status.operation.is_none()
                        && report.generation == status.generation
                    {
                        tasks.push((
                            state.attempted_at,
                            name.clone(),
                            backup_task(status, is_requested),
                        ));
                    }
                }
                Some(Err(reason)) => report.backup_errors.push(reason.clone()),
                None => {}
            }
            if is_applied && status.operation.is_none() {
                tasks.extend(
                    cleanup_task(directory, takes_backups, now).map(|task| (now.wall, name.clone(), task)),
                );
            }
            reports.insert(name.clone(), report);
        }
        tasks.sort_by_key(|(attempted_at, ..)| *attempted_at);
        for (_, application, task) in tasks {
            self.start(application, &task, now.monotonic);
        }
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

    fn start(&mut self, application: String, task: &WorkerTask, now: MonotonicTime) {
        let request_id = task.request_id().map(String::from);
        let mut own = self
            .workers
            .iter()
            .filter(|worker| worker.application == application);
        let running = self
            .workers
            .iter()
            .filter(|worker| worker.child.is_some())
            .count();
        let must_wait = match request_id {
            Some(_) => own.any(|worker| worker.request_id == request_id),
            None => own.next().is_some() || running >= MAX_ROUTINE_WORKERS,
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
            request_id,
            child,
            started_at: now,
        });
    }
}

fn backup_task(status: &DataStatus, is_requested: bool) -> WorkerTask {
    let snapshot_request = status.snapshot_request.clone().filter(|_| is_requested);
    WorkerTask::BackUp(Box::new(DataStatus {
        snapshot_request,
        ..status.clone()
    }))
}

fn cleanup_task(directory: &DataDirectory, takes_backups: bool, now: ClockReading) -> Option<WorkerTask> {
    let removes_snapshot = !takes_backups
        && directory.snapshot_dir().exists()
        && !BackupState::load(directory).has_irreplaceable_snapshot(directory);
    (removes_snapshot || !directory.expired_versions(now.wall).is_empty())
        .then_some(WorkerTask::Clean { removes_snapshot })
}

fn read_report(directory: &DataDirectory, has_backups: bool) -> DataReport {
    let superseded = directory.versions(SUPERSEDED).into_iter();
    DataReport {
        generation: data_directory::generation(&directory.path),
        volumes: data_directory::volumes(&directory.path),
        superseded: superseded
            .map(|name| directory.work_dir.join(name).display().to_string())
            .collect(),
        has_backups,
        ..DataReport::default()
    }
}

fn storage_warning(settings: &BackupSettings, node: &str) -> Option<String> {
    (settings.nodes.len() == 1 && !settings.destinations(node).iter().any(|name| name == OFF_SITE)).then(|| {
        "the backups are on the same server as the data; add off-site storage with `verwalter setup --backup-to URL`".into()
    })
}
