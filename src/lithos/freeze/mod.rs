//! Freezes the containers that mount a sandbox's volumes, on behalf of `lithos snapshot`.
//!
//! Only `lithos_tree` freezes, so a client that is killed or stopped cannot prolong the pause. Both sides thaw when
//! the other one fails. The protocol consists of JSON lines on a Unix socket:
//!
//! 1. The client listens on `RUNTIME/freeze/SANDBOX.sock` and signals the supervisor, which connects.
//! 2. The client sends a [`FreezeRequest`], and the supervisor responds with [`FreezeResponse::Frozen`].
//! 3. The client closes its sending side. The supervisor thaws and responds with [`FreezeResponse::Thawed`].
//!
//! Only that last response proves that the containers stayed frozen. The supervisor can end the freeze with another
//! response at any time.

pub mod mounts;

use std::fs::DirBuilder;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::at;
use sys::cgroup::CgroupManager;
use sys::fs::{FileLock, lock};
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;

use self::mounts::FileSystemSubtree;

/// Notifies a container's init process of a freeze in its sandbox. The signal is sent during the freeze, so it is
/// pending when a frozen process resumes.
pub const RESUME_SIGNAL: i32 = libc::SIGURG;
pub const DIRECTORY: &str = "freeze";
pub const SOCKET_SUFFIX: &str = ".sock";
pub const NO_FREEZER: &str = "no cgroup freezer is available; mount cgroup2 or the v1 freezer controller and remove \
                          `cgroup-name: null` from the master file, or keep the volumes in a btrfs subvolume";

#[derive(Debug, Serialize, Deserialize)]
pub struct FreezeRequest {
    /// The containers that mount any part of these directories are frozen.
    pub volumes: Vec<FileSystemSubtree>,
    pub max_pause: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum FreezeResponse {
    Frozen {
        at: UnixTime,
        containers: usize,
    },
    Thawed {
        pause: Duration,
    },
    /// Nothing was frozen, because a container is starting or stopping.
    Busy,
    /// The supervisor thawed early, in order to reload or to stop a container.
    Interrupted,
    Expired,
    Failed(String),
}

/// Waits until `sandbox` is not frozen, and prevents a freeze for as long as the returned lock exists.
pub fn lock_for_container_start(runtime: &Path, sandbox: &str) -> io::Result<Option<FileLock>> {
    lock(
        &start_lock_path(&create_directory(runtime)?, sandbox),
        false,
        true,
    )
}

/// Thaws the containers whose names start with `prefix`.
pub fn thaw_containers(cgroups: &CgroupManager, prefix: &str) {
    let (names, _) = cgroups.scopes().unwrap_or_default();
    for name in names.iter().filter(|name| name.starts_with(prefix)) {
        cgroups.thaw(name);
    }
}

pub fn start_lock_path(dir: &Path, sandbox: &str) -> PathBuf {
    dir.join(format!("{sandbox}.starts"))
}

pub fn create_directory(runtime: &Path) -> io::Result<PathBuf> {
    let dir = runtime.join(DIRECTORY);
    match DirBuilder::new().mode(0o700).create(&dir) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
        _ => Ok(dir),
    }
}

/// The path goes through `/proc`, because a socket address has only 108 bytes.
pub fn socket_path(dir: &ConfinedRootDir, sandbox: &str) -> PathBuf {
    Path::new(&at::proc_fd_path(dir.as_fd())).join(format!("{sandbox}{SOCKET_SUFFIX}"))
}

/// Ignores errors, because the next read detects a closed connection.
pub fn send(mut stream: &UnixStream, message: &impl serde::Serialize) {
    if let Ok(line) = serde_json::to_string(message) {
        let _ = stream.write_all(format!("{line}\n").as_bytes());
    }
}
