//! The directory beside the data directory into which a restore or a move writes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use common::cli::units;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use sys::fs::{btrfs, remove_tree, space};
use sys::time::UnixTime;
use verwalter_model::distribution::accept::DiskSpaceReserve;

use crate::backups::run::random_id;
use crate::host::data_directory::{DataDirectory, PARTIAL, STAGED, io_error};

const FLUSH_INTERVAL: Duration = Duration::from_millis(250);
/// Available since Linux 5.10.
const MS_NOSYMFOLLOW: MsFlags = MsFlags::from_bits_retain(256);

pub struct StagingDirectory<'a> {
    directory: &'a DataDirectory,
    /// The directory has this path until it is sealed.
    pub partial: PathBuf,
    sealed: PathBuf,
}

/// Returns the part that the names of a partial and of a sealed directory share.
pub fn new_token() -> Result<String, String> {
    Ok(format!("{}-{}", UnixTime::now().as_secs(), random_id()?))
}

pub fn sealed_name(token: &str) -> String {
    format!("{STAGED}-{token}")
}

impl<'a> StagingDirectory<'a> {
    pub fn new(directory: &'a DataDirectory, token: &str) -> Result<StagingDirectory<'a>, String> {
        Ok(StagingDirectory {
            directory,
            partial: directory.version(&format!("{PARTIAL}-{token}"))?,
            sealed: directory.version(&sealed_name(token))?,
        })
    }

    /// Deletes the leftovers of interrupted commands. The caller must hold the lock on the versions.
    pub fn prepare(&self) -> Result<(), String> {
        require_no_mounts(self.directory)?;
        self.directory.create_work_dir()?;
        for path in self
            .directory
            .versions(PARTIAL)
            .iter()
            .map(|name| self.directory.work_dir.join(name))
        {
            remove_tree(&path).map_err(io_error("remove", &path))?;
        }
        Ok(())
    }

    /// Prepares and creates the empty directory for `bytes` of data.
    pub fn create(&self, bytes: u64, reserve: DiskSpaceReserve) -> Result<(), String> {
        self.prepare()?;
        self.require_space(bytes, reserve)?;
        btrfs::create_directory(&self.partial).map_err(io_error("create", &self.partial))
    }

    /// Returns the free space above the reserve, if it exceeds `bytes`.
    pub fn require_space(&self, bytes: u64, reserve: DiskSpaceReserve) -> Result<u64, String> {
        let dir = &self.directory.work_dir;
        let disk = space(dir).map_err(|e| io_error("read", dir)(e.into()))?;
        let usable = disk.available.saturating_sub(reserve.bytes_for(disk.size));
        if usable > bytes {
            return Ok(usable);
        }
        Err(format!(
            "{} has only {} above the node's reserve, which is too little for the data; {}",
            dir.display(),
            units::size(usable),
            self.directory.space_remedy()
        ))
    }

    /// Flushes the files while `write` creates them, so that [`Self::seal`] finds little left to wait for.
    pub fn flush_during<T>(&self, write: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        let (is_writing, has_ended) = mpsc::channel::<()>();
        thread::scope(|scope| {
            let flusher = scope.spawn(move || {
                while has_ended.recv_timeout(FLUSH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    flush(&self.partial)?;
                }
                Ok::<_, String>(())
            });
            let result = write();
            drop(is_writing);
            // The kernel reports a failed write only once, so `seal` would miss it.
            flusher.join().map_err(|_| "the flush has crashed")?.and(result)
        })
    }

    /// Makes the content durable, and marks it as complete.
    pub fn seal(&self) -> Result<(), String> {
        flush(&self.partial)?;
        self.seal_without_flush()
    }

    pub fn seal_without_flush(&self) -> Result<(), String> {
        self.directory.rename(&self.partial, &self.sealed)
    }

    /// A directory that cannot be removed expires later.
    pub fn discard(&self) {
        let _ = fs::rename(&self.sealed, &self.partial);
        let _ = remove_tree(&self.partial);
    }
}

pub fn flush(dir: &Path) -> Result<(), String> {
    File::open(dir)
        .and_then(|file| Ok(nix::unistd::syncfs(&file)?))
        .map_err(io_error("flush", dir))
}

/// A mount point cannot be renamed, and a mount below the data directory would leave together with the old data.
pub fn require_no_mounts(directory: &DataDirectory) -> Result<(), String> {
    let path = directory.path.canonicalize().unwrap_or(directory.path.clone());
    let table = fs::read("/proc/self/mountinfo").map_err(|e| format!("cannot read the mount table: {e}"))?;
    let table = String::from_utf8_lossy(&table);
    match table
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .find(|point| Path::new(point).starts_with(&path))
    {
        Some(point) => Err(format!(
            "cannot replace the data, because {point} is a mount point; mount that disk at {} instead",
            path.with_file_name("").display()
        )),
        None => Ok(()),
    }
}

/// Keeps this process and its children from following symlinks below `dir`. The application controls that tree,
/// and could otherwise make rsync read or write the host's files.
pub fn ignore_symlinks(dir: &Path) -> Result<(), String> {
    let change = |source: Option<&Path>, target: &Path, flags| {
        mount(source, target, None::<&str>, flags, None::<&str>)
    };
    unshare(CloneFlags::CLONE_NEWNS)
        .and_then(|()| change(None, "/".as_ref(), MsFlags::MS_REC | MsFlags::MS_SLAVE))
        .and_then(|()| change(Some(dir), dir, MsFlags::MS_BIND))
        .and_then(|()| {
            change(
                None,
                dir,
                MsFlags::MS_BIND
                    | MsFlags::MS_REMOUNT
                    | MsFlags::MS_NODEV
                    | MsFlags::MS_NOSUID
                    | MS_NOSYMFOLLOW,
            )
        })
        .map_err(|e| format!("cannot mount {} with nosymfollow: {e}", dir.display()))
}
