//! Locates the storage root, which has one subdirectory for each checkout.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sys::fs::{FileLock, lock_waiting, read_small};
use sys::user::parse_passwd;

use super::record::is_own;
use super::{VaggaError, fail};
use crate::config::VaggaSettings;

/// The first use of a checkout holds the lock for a moment, which is not worth a message.
const SILENT_WAIT: Duration = Duration::from_secs(3);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);
const LOCATION_HINT: &str = "set XDG_DATA_HOME or the setting storage-dir to a directory of your own";

/// Returns `storage-dir`, or else `vagga` in the user's data directory. The directory may not exist.
pub fn locate(settings: &VaggaSettings, env: &dyn Fn(&str) -> Option<String>) -> Result<PathBuf, VaggaError> {
    if let Some(dir) = &settings.storage_dir {
        return Ok(dir.clone());
    }
    let user = nix::unistd::geteuid();
    // sudo can keep the environment of a user who could not remove root's files.
    let is_usable = |path: &PathBuf| {
        let existing = || path.ancestors().find(|dir| dir.exists());
        path.is_absolute() && (!user.is_root() || existing().is_some_and(is_own))
    };
    let variable = |name: &str| env(name).map(PathBuf::from).filter(is_usable);
    let account_home = || {
        let users = parse_passwd(&read_small("/etc/passwd").ok()?);
        let account = users.into_iter().find(|account| account.uid == user.as_raw())?;
        Some(PathBuf::from(account.home))
    };
    let in_home = || Some(variable("HOME").or_else(account_home)?.join(".local/share"));
    let data_dir = variable("XDG_DATA_HOME").or_else(in_home).ok_or_else(|| {
        fail("cannot store images and volumes, because you have no home directory".into())
            .with_hint(LOCATION_HINT)
    })?;
    Ok(data_dir.join("vagga"))
}

/// Creates the default root. A `storage-dir` must exist, because it may be on a disk that is not mounted.
pub(super) fn create(root: &Path, settings: &VaggaSettings) -> Result<(), VaggaError> {
    if settings.storage_dir.is_some() {
        return root.is_dir().then_some(()).ok_or_else(|| {
            fail(format!("storage-dir {root:?} must exist and be a directory")).with_hint(format!(
                "run `mkdir -p {root:?}`, or change the storage-dir setting"
            ))
        });
    }
    let created = DirBuilder::new().recursive(true).mode(0o700).create(root);
    created.map_err(|e| VaggaError::io("create directory", root, &e).with_hint(LOCATION_HINT))?;
    if !is_own(root) {
        return Err(fail(format!("{root:?} belongs to another user")).with_hint(LOCATION_HINT));
    }
    Ok(())
}

/// Keeps other processes from creating, assigning or removing storage directories. Returns `None` on a network file
/// system that cannot lock a directory.
pub fn lock(root: &Path) -> Option<FileLock> {
    if !root.is_dir() {
        return None;
    }
    let start = Instant::now();
    while start.elapsed() < SILENT_WAIT {
        match sys::fs::lock(&root.join("."), true, false).ok()? {
            Some(held) => return Some(held),
            None => std::thread::sleep(LOCK_RETRY_INTERVAL),
        }
    }
    let report =
        || common::report!("vagga: waiting for another process that moves or removes data in {root:?}");
    lock_waiting(&root.join("."), report).ok()
}
