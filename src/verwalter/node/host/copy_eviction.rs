//! Stops and erases a copy when production needs the disk space.
//!
//! The node does not wait for the leader or for a graceful exit, because the copy may be filling the disk. A marker
//! keeps the copy stopped until its next refill.

use std::fs::OpenOptions;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use common::config::write::to_yaml;
use common::daemon::executable;
use common::lithos_config::ProcessesFileConfig;
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::sandboxes;
use sys::fs::{remove_tree, space};
use sys::time::UnixTime;
use sys::{host_program, pidfd};
use verwalter_model::distribution::accept::DiskSpaceReserve;

use super::daemon_dirs::VerwalterDaemonDirs;
use super::data_directory::{self, DataDirectory, io_error};
use super::files::write_file;
use super::{containers, spare_space};

/// The file is empty, so that it needs no block of a full disk.
const MARKER_FILE: &str = "evicted";
/// This file is in memory.
const EMPTY_PROCESSES_FILE: &str = "/run/verwalter-no-processes.yaml";

impl DataDirectory {
    fn eviction_marker(&self) -> PathBuf {
        self.work_dir.join(MARKER_FILE)
    }

    pub fn is_evicted(&self) -> bool {
        self.eviction_marker().exists()
    }

    pub fn can_be_evicted(&self) -> bool {
        self.has_copied_data() && !(self.is_evicted() && data_directory::volumes(&self.path).is_empty())
    }

    pub fn end_eviction(&self) -> Result<(), String> {
        let marker = self.eviction_marker();
        remove_tree(&marker).map_err(io_error("remove", &marker))
    }

    /// Each step can fail on a full disk, and the later steps free space, so all of them run.
    pub fn evict_copy(&self) -> Result<(), String> {
        let (name, marker) = (&self.application, self.eviction_marker());
        common::report!("stopping and erasing the copy {name}, because production needs the disk space");
        let mark = || {
            OpenOptions::new()
                .append(true)
                .create(true)
                .open(&marker)
                .map(drop)
        };
        // The marker comes first, so that the leader learns the cause together with the exits.
        let marked = mark();
        kill_containers(name);
        let stopped = remove_processes(name);
        // lithos may have restarted a service meanwhile.
        kill_containers(name);
        let discarded = self.discard_copied_volumes();
        for path in self.expired_versions(UnixTime::now()) {
            remove_tree(&path).map_err(io_error("remove", &path))?;
        }
        marked.or_else(|_| mark()).map_err(io_error("create", &marker))?;
        stopped.and(discarded)
    }

    /// Evicts the other copies on this directory's disk, so that a restore has their space.
    pub fn evict_other_copies(&self) -> Result<(), String> {
        let files = sandboxes::list(&LithosDirectories::of_this_host().sandboxes).unwrap_or_default();
        for other in files.iter().filter_map(|file| DataDirectory::of(&file.name).ok()) {
            let is_neighbor = other.path != self.path && other.path.parent() == self.path.parent();
            if is_neighbor && other.can_be_evicted() {
                other.evict_copy()?;
            }
        }
        Ok(())
    }

    /// Returns the bytes that the volumes of copies may still use. The result is not positive if production needs the
    /// space on their disk, or on that of the containers' temporary files. Copies leave twice the reserve free, so they
    /// stop before backups and images do.
    pub fn space_for_copies(&self, reserve: DiskSpaceReserve) -> Result<i128, String> {
        let usable = |dir: &Path| {
            let disk = space(dir).map_err(|e| io_error("read", dir)(e.into()))?;
            let reserved = reserve.bytes_for(disk.size) + reserve.headroom_for(disk.size);
            Ok(i128::from(disk.available) - i128::from(reserved))
        };
        // lithos creates the directory when a container first needs it.
        match usable(&LithosDirectories::of_this_host().scratch) {
            Ok(missing @ ..=0) => Ok(missing),
            _ => usable(&self.work_dir),
        }
    }
}

/// lithos then stops the containers, and deletes their temporary files.
fn remove_processes(application: &str) -> Result<(), String> {
    spare_space::release_if_disk_is_full(&VerwalterDaemonDirs::of_this_node()?.storage);
    write_file(
        EMPTY_PROCESSES_FILE.as_ref(),
        &to_yaml(&ProcessesFileConfig::new())?,
        0o644,
    )?;
    let output = host_program::command(executable::sibling("lithos")?)
        .args(["switch", application, EMPTY_PROCESSES_FILE])
        .output()
        .map_err(|e| format!("cannot run lithos switch: {e}"))?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr);
    Err(format!("cannot stop {application}: {}", reason.trim_end()))
}

fn kill_containers(application: &str) {
    for pid in containers::all_pids() {
        // The descriptor comes before the check, so that a reused PID cannot receive the signal.
        let is_member = |_: &_| containers::instance_of(pid, application).is_some();
        if let Some(process) = pidfd::open(pid as i32).ok().filter(is_member) {
            let _ = pidfd::send_signal(process.as_fd(), libc::SIGKILL);
        }
    }
}
