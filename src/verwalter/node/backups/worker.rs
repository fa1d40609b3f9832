//! The process in which the daemon takes a snapshot, serves one destination, follows PostgreSQL's log or deletes
//! expired directories.

use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::fs::{FileLock, lock, remove_tree};
use sys::time::UnixTime;
use verwalter_model::application::data::DataStatus;
use verwalter_model::distribution::accept::DiskSpaceReserve;

use super::destination::ApplicationCopies;
use super::lock::BackupLock;
use super::run::{BackupRun, remove_snapshot};
use super::settings::BackupSettings;
use super::state::{BackupState, runtime_file};
use super::wal::follower;
use crate::host::data_directory::{DataDirectory, io_error};
use crate::progress::begin_phase;

/// The arguments are the application and a [`WorkerTask`] as JSON.
pub const PROCESS_NAME: &str = "verwalter-backup";
/// A command whose connection was lost keeps its lock until sshd notices that.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkerTask {
    BackUp {
        status: Box<DataStatus>,
        /// Whether a leader has confirmed the schedule that has `status`.
        is_confirmed: bool,
    },
    Serve {
        destination: String,
        status: Box<DataStatus>,
    },
    Clean {
        removes_snapshot: bool,
    },
    EvictCopy,
    FollowLog {
        status: Box<DataStatus>,
    },
}

impl WorkerTask {
    pub fn request_id(&self) -> Option<&str> {
        match self {
            WorkerTask::BackUp { status, .. } => Some(&status.snapshot_request.as_ref()?.id),
            _ => None,
        }
    }
}

pub fn main(reserve: DiskSpaceReserve) -> i32 {
    let [application, task] = [1, 2].map(|index| std::env::args().nth(index).unwrap_or_default());
    let result = run(&application, &task, reserve);
    i32::from(
        result
            .map_err(|reason| common::report!("backup of {application}: {reason}"))
            .is_err(),
    )
}

fn run(application: &str, task: &str, reserve: DiskSpaceReserve) -> Result<(), String> {
    let task: WorkerTask = serde_json::from_str(task).map_err(|e| format!("invalid task: {e}"))?;
    let directory = DataDirectory::of(application)?;
    let mut lock = BackupLock::of_snapshot(application)?;
    let is_requested = task.request_id().is_some();
    match task {
        WorkerTask::BackUp { status, is_confirmed } => {
            // Routine work waits only for uploads, because the data may have moved by the time that another holder
            // is done. It also leaves the first upload of a snapshot alone, which might otherwise never finish.
            let may_wait = is_requested
                || lock.try_lock(false)? && BackupState::load(&directory).unstored_backup().is_none();
            if may_wait {
                lock.wait(&mut || Ok(()))?;
            } else if !lock.try_lock(true)? {
                return Ok(());
            }
            let mut run = BackupRun::open(directory, *status, reserve, lock)?;
            run.advances_checkpoint = is_confirmed;
            run.run_unattended()
        }
        WorkerTask::Serve { destination, status } => {
            sys::inheritance::lower_priority();
            ApplicationCopies::new(&directory, &status, &BackupSettings::load()?, reserve).serve(&destination)
        }
        WorkerTask::FollowLog { status } => follower::run(directory, *status, reserve),
        WorkerTask::EvictCopy => directory.evict_copy(),
        WorkerTask::Clean { .. } if !lock.try_lock(true)? => Ok(()),
        WorkerTask::Clean {
            removes_snapshot: true,
        } if BackupState::load(&directory).needs_snapshot_dir(&directory, UnixTime::now()) => Ok(()),
        WorkerTask::Clean {
            removes_snapshot: true,
        } => remove_snapshot(&directory, &lock),
        WorkerTask::Clean {
            removes_snapshot: false,
        } => {
            let _versions = lock_versions(application)?;
            directory
                .expired_versions(UnixTime::now())
                .iter()
                .try_for_each(|path| remove_tree(path).map_err(io_error("remove", path)))
        }
    }
}

/// Excludes other processes from the versions of the data directory.
pub fn lock_versions(application: &str) -> Result<FileLock, String> {
    let path = runtime_file(application, "versions.lock")?;
    for second in 0..LOCK_TIMEOUT.as_secs() {
        if let Some(held) = lock(&path, true, false).map_err(io_error("lock", &path))? {
            return Ok(held);
        } else if second == 0 {
            begin_phase(format!("waiting for another restore or move of {application}"));
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    Err(format!(
        "another restore or move of {application} is running; wait for its end"
    ))
}
