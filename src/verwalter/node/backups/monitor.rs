//! The daemon's part of backups: reports this node's data directories, and starts a worker when work is due.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster::{ClockReading, MachineId};
use sys::time::MonotonicTime;
use verwalter_model::application::data::DataReport;
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::schedule::ClusterSchedule;

use super::data_scan::{MonitoredData, ScanContext, WorkerQueue};
use super::settings::BackupSettings;
use super::worker::{PROCESS_NAME, WorkerTask};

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
    applications: BTreeMap<String, MonitoredData>,
    relocated: BTreeSet<String>,
    workers: Vec<Worker>,
    has_open_request: bool,
    warning: Option<String>,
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
            relocated: BTreeSet::new(),
            workers: Vec::new(),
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
        for worker in &self.workers {
            if !matches!(worker.queue, WorkerQueue::Log(_))
                && let Some(application) = self.applications.get_mut(&worker.application)
            {
                application.expect_change();
            }
        }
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
        let context = ScanContext {
            machine_id: &self.machine_id,
            settings: has_backups.then(BackupSettings::load),
            is_applied,
            has_started: now.monotonic > self.started_at + STARTUP_DELAY,
            now,
        };
        let (mut reports, mut tasks, mut warnings) = (BTreeMap::new(), Vec::new(), BTreeSet::new());
        self.has_open_request = false;
        for (name, application) in &mut self.applications {
            let scan = application.scan(name, &context);
            reports.extend(scan.report.map(|report| (name.clone(), report)));
            warnings.extend(scan.warnings);
            tasks.extend(scan.tasks.into_iter().map(|task| (name.clone(), task)));
            self.has_open_request |= scan.has_open_request;
            self.relocated.extend(scan.is_relocated.then(|| name.clone()));
        }
        tasks.sort_by_key(|(_, due)| due.waiting_since);
        for (application, due) in tasks {
            self.start(application, &due.task, due.queue, now.monotonic);
        }
        self.warning = (!warnings.is_empty()).then(|| Vec::from_iter(warnings).join(". "));
        reports
    }

    fn read_schedule(&mut self, schedule: &ClusterSchedule) {
        if self.schedule_hash == schedule.stamp().hash {
            return;
        }
        self.schedule_hash.clone_from(&schedule.stamp().hash);
        let mut previous = std::mem::take(&mut self.applications);
        for (name, status) in ApplicationStatus::all(schedule.data()) {
            let is_changing = status.is_changing();
            if let Some(data) = status.data {
                let mut application = previous.remove(&name).unwrap_or_default();
                application.follow_schedule(data, is_changing);
                self.applications.insert(name, application);
            }
        }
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
