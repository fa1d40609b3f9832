//! Keeps checkouts on the host for `!SubConfig` files that come from Git repositories.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::checkout::{export, wanted};
use super::clone;
use super::program::Program;
use crate::sys::fs::Scratch;
use crate::sys::path::Root;
use crate::vagga::build::step::containers::sub_config::Repository;
use crate::vagga::config::Project;
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::storage::Storage;

/// Checks out a revision and returns its directory. An existing checkout is reused unless `refresh` is set.
/// Runs on the host, as the invoking user.
pub fn keep(project: &Project, storage: &Storage, s: &Repository, refresh: bool) -> Result<PathBuf, Failure> {
    let dir = storage.checkout(s);
    if dir.is_dir() && !refresh {
        return Ok(dir);
    }
    let clones = storage.cache.join("git");
    for dir in [&clones, &storage.checkouts()] {
        fs::create_dir_all(dir).at("create", dir)?;
    }
    let wanted = wanted(project, &s.url, s.revision.as_deref(), s.branch.as_deref())?;
    let program = Program::new(&wanted.source, project.settings.proxy_env_vars);
    let commit = clone::updated(&program, &clones, &wanted)?;
    let parent = storage.checkouts();
    let scratch = Scratch::new(&parent, ".tmp").at("create a temporary directory in", &parent)?;
    let fresh = scratch.path().join("files");
    fs::create_dir(&fresh).at("create", &fresh)?;
    export(&program, &commit, &Root::open(&fresh).at("open", &fresh)?)?;
    // If the process is killed between the removal and the rename, the next build fetches again.
    remove(&dir)?;
    fs::rename(&fresh, &dir).at("rename", &fresh)?;
    Ok(dir)
}

fn remove(dir: &Path) -> Result<(), Failure> {
    match fs::remove_dir_all(dir) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(Failure::io("remove", dir, &e)),
        _ => Ok(()),
    }
}
