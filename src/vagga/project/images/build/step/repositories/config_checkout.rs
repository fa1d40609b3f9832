//! Maintains Git checkouts on the host for `!SubConfig` build steps, which load a vagga configuration file
//! from a Git repository.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use sys::fs::LockedTempDir;
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::checkout::{checkout_request, export};
use super::clone;
use super::git_command::GitCommandRunner;
use crate::config::VaggaProject;
use crate::images::build::step::containers::sub_config::SubConfigRepository;
use crate::storage::ProjectStorage;

/// Checks out a revision and returns its directory. An existing checkout is reused unless `refresh` is set.
/// Runs on the host, as the invoking user.
pub fn ensure_checkout(
    project: &VaggaProject,
    storage: &ProjectStorage,
    repository: &SubConfigRepository,
    refresh: bool,
) -> Result<PathBuf, VaggaError> {
    let dir = storage.checkout(repository);
    if dir.is_dir() && !refresh {
        return Ok(dir);
    }
    let clones = storage.cache.join("git");
    for dir in [&clones, &storage.checkouts()] {
        fs::create_dir_all(dir).with_path("create", dir)?;
    }
    let request = checkout_request(
        project,
        &repository.url,
        repository.revision.as_deref(),
        repository.branch.as_deref(),
    )?;
    let program = GitCommandRunner::new(&request.source, project.settings.proxy_env_vars);
    let commit = clone::fetch_commit(&program, &clones, &request)?;
    let parent = storage.checkouts();
    let scratch =
        LockedTempDir::new(&parent, ".tmp").with_path("create a temporary directory in", &parent)?;
    let new_checkout = scratch.path().join("files");
    fs::create_dir(&new_checkout).with_path("create", &new_checkout)?;
    export(
        &program,
        &commit,
        &ConfinedRootDir::open(&new_checkout).with_path("open", &new_checkout)?,
    )?;
    // The removal and the rename need not be atomic. If the process is killed between them, the next build
    // fetches the repository again.
    remove(&dir)?;
    fs::rename(&new_checkout, &dir).with_path("rename", &new_checkout)?;
    Ok(dir)
}

fn remove(dir: &Path) -> Result<(), VaggaError> {
    match fs::remove_dir_all(dir) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(VaggaError::io("remove", dir, &e)),
        _ => Ok(()),
    }
}
