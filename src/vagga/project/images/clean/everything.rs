//! Implements `vagga clean --everything` for one project, or for all projects in the shared storage
//! directory (the `storage-dir` setting).
//!
//! Nothing is removed from a project while a command, a build or a volume initialization uses any part of it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use sys::fs::FileLock;

use super::remove::{remove_while_locked, try_lock_candidate, StorageCleaner};
use super::select::{self, entries, PathRemovalCandidate};
use super::{io_failure, list_entries, other_project_storage, usage, VaggaError, EXIT_REMOVAL_FAILED};
use crate::storage::{is_project_dir, private, ProjectStorage};

/// Files in `.vagga` that users write by hand.
const USER_FILES: [&str; 3] = ["vagga.yaml", "local.yaml", "settings.yaml"];

/// Removes the project's storage directory and its `.vagga` directory.
pub fn remove_project(storage: &ProjectStorage, remover: &StorageCleaner) -> Result<(), VaggaError> {
    let locks = match try_lock_all(storage)? {
        Ok(locks) => locks,
        Err(busy) => {
            return Err(VaggaError::new(format!(
                "clean: {busy:?} is in use by another process; nothing was removed"
            ))
            .with_exit(EXIT_REMOVAL_FAILED)
            .with_hint("stop this project's running commands and builds first"));
        }
    };
    let remove = || {
        if storage.base != storage.vagga_dir {
            remover.remove_paths(std::slice::from_ref(&storage.base))?;
        }
        remove_vagga_dir(&storage.vagga_dir, remover)
    };
    remove_while_locked(locks, remove).map(drop)
}

/// Removes the builds that have read production secrets, for `project` and for deleted checkouts.
pub fn remove_private_storage(project: &Path, remover: &StorageCleaner) -> Result<(), VaggaError> {
    for dir in private::removable_dirs(project) {
        for architecture in list_entries(&dir)?.into_iter().filter(|entry| entry.is_dir) {
            remove_project(&other_project_storage(architecture.path), remover)?;
        }
        remover.remove_paths(&[dir])?;
    }
    Ok(())
}

/// Removes `.vagga`. If it contains user-written files, keeps those files and the directory.
pub fn remove_vagga_dir(dir: &Path, remover: &StorageCleaner) -> Result<(), VaggaError> {
    let all = list_entries(dir)?;
    let (user_files, generated): (Vec<_>, Vec<_>) = all.into_iter().partition(|e| {
        let is_user_file = |name: &std::ffi::OsStr| USER_FILES.iter().any(|user| name == *user);
        !e.is_dir && e.path.file_name().is_some_and(is_user_file)
    });
    if user_files.is_empty() {
        return remover.remove_paths(&[dir.to_path_buf()]);
    }
    for entry in &user_files {
        log::warn!(
            "keeping {:?}: it was not created by vagga; delete it yourself if you do not need it",
            entry.path
        );
    }
    let paths: Vec<PathBuf> = generated.into_iter().map(|e| e.path).collect();
    remover.remove_paths(&paths)
}

/// Removes all projects from the storage directory and empties the cache directory.
pub fn remove_all_projects(
    storage_dir: &Path,
    cache_dir: Option<&Path>,
    remover: &StorageCleaner,
) -> Result<(), VaggaError> {
    let projects = project_dirs(storage_dir)?;
    for entry in list_entries(storage_dir)? {
        if !projects.contains(&entry.path) {
            log::warn!(
                "keeping {:?}: it is not a directory in which vagga stores the data of a project; delete \
                 it yourself if you do not need it",
                entry.path
            );
        }
    }
    for base in projects {
        match try_lock_all(&other_project_storage(base.clone()))? {
            Ok(locks) => {
                let path = [base];
                drop(remove_while_locked(locks, || remover.remove_paths(&path))?);
            }
            Err(busy) => log::error!(
                "skipping {base:?}: {busy:?} is in use by another process; run the command again when that \
                 process has exited"
            ),
        }
    }
    let cached = cache_dir.map(list_entries).transpose()?.unwrap_or_default();
    let paths: Vec<PathBuf> = cached.into_iter().map(|e| e.path).collect();
    remover.remove_paths(&paths)
}

/// Returns the subdirectories of `storage_dir` that belong to projects. Such a subdirectory contains images
/// or a symlink back to its project.
pub fn project_dirs(storage_dir: &Path) -> Result<Vec<PathBuf>, VaggaError> {
    Ok(list_entries(storage_dir)?
        .into_iter()
        .filter(|e| e.is_dir && is_project_dir(&e.path))
        .map(|e| e.path)
        .collect())
}

/// Tries to lock all images, builds and volumes of `storage`. Returns `Ok(Err(path))` if the item at `path`
/// is in use.
fn try_lock_all(storage: &ProjectStorage) -> Result<Result<Vec<FileLock>, PathBuf>, VaggaError> {
    let mut locks = Vec::new();
    for candidate in lockable_candidates(storage)? {
        match try_lock_candidate(storage, &candidate).map_err(|e| io_failure(&candidate.path, &e))? {
            Some(held) => locks.extend(held),
            None => return Ok(Err(candidate.path)),
        }
    }
    let copies = list_entries(&storage.base.join(".transient"))?;
    let stale = select::transient(&copies, &usage::is_running);
    let running = copies
        .into_iter()
        .find(|e| e.is_dir && stale.iter().all(|c| c.path != e.path));
    Ok(running.map_or(Ok(locks), |e| Err(e.path)))
}

/// Returns every build directory, image and volume that can be locked.
fn lockable_candidates(storage: &ProjectStorage) -> Result<Vec<PathRemovalCandidate>, VaggaError> {
    let roots = list_entries(&storage.roots())?;
    let volumes = storage.base.join(".volumes");
    let volumes = entries(&volumes).map_err(|e| io_failure(&volumes, &e))?;
    let mut out = select::temporary(&roots);
    out.extend(select::old(&roots, &BTreeSet::new()));
    out.extend(select::volumes(&volumes, &|_| false));
    for cross in storage.cross_storages() {
        out.extend(lockable_candidates(&cross)?);
    }
    Ok(out)
}
