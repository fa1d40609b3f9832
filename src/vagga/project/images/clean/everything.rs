//! Removes all data of one checkout, of the deleted checkouts, or of all projects.
//!
//! Nothing is removed from a project while a command, a build or a volume initialization uses any part of it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use sys::fs::FileLock;

use super::remove::{StorageCleaner, remove_while_locked, try_lock_candidate};
use super::select::{self, PathRemovalCandidate};
use super::{EXIT_REMOVAL_FAILED, VaggaError, io_failure, list_entries, usage};
use crate::config::VaggaSettings;
use crate::storage::{ProjectStorage, StorageDir, is_project_dir, outlives_checkout, private, root};

/// Files in `.vagga` that users write by hand.
const USER_FILES: [&str; 3] = ["vagga.yaml", "local.yaml", "settings.yaml"];

/// Removes the project's storage directory and its `.vagga` directory. Images that other worktrees use remain.
pub fn remove_project(storage: &ProjectStorage, remover: &StorageCleaner) -> Result<(), VaggaError> {
    let is_separate = storage.base != storage.vagga_dir;
    // A new worktree must not start to use images that are being removed.
    let _root_lock = storage.base.parent().filter(|_| is_separate).and_then(root::lock);
    let is_last = storage.other_checkouts()?.is_empty();
    let locks = try_lock_all(storage, is_last)?.map_err(|busy| {
        VaggaError::new(format!(
            "clean: {busy:?} is in use by another process; nothing was removed"
        ))
        .with_exit(EXIT_REMOVAL_FAILED)
        .with_hint("stop this project's running commands and builds first")
    })?;
    let remove = || {
        if is_separate {
            remove_storage_dir(storage, is_last, remover)?;
        }
        remove_vagga_dir(&storage.vagga_dir, remover)
    };
    remove_while_locked(locks, remove).map(drop)
}

/// Removes the data of one checkout. `is_last` tells whether no other checkout uses its images.
fn remove_storage_dir(
    storage: &ProjectStorage,
    is_last: bool,
    remover: &StorageCleaner,
) -> Result<(), VaggaError> {
    let has_images = storage.base == storage.images;
    if has_images && is_last {
        return remover.remove_paths(std::slice::from_ref(&storage.base));
    }
    let others = storage.images_of_other_checkouts()?;
    let mut own_images = select::old(&list_entries(&storage.roots())?, &others);
    let linked = storage.linked_images()?;
    own_images.retain(|image| image.path.file_name().is_some_and(|name| linked.contains(name)));

    let entries = list_entries(&storage.base)?.into_iter().map(|entry| entry.path);
    let data = match has_images {
        true => Vec::from_iter(entries.filter(|path| !outlives_checkout(path))),
        false => vec![storage.base.clone()],
    };
    let all = storage.cross_storages().into_iter().chain([storage.clone()]);
    let mut links = Vec::from_iter(all.map(|storage| storage.links));
    links.retain(|dir| dir.starts_with(&storage.images) && dir.exists());
    remover.remove_paths(&[links, data].concat())?;

    let images_dir = StorageDir::read(&storage.images)?;
    if is_last && images_dir.is_released() {
        return remover.remove_paths(&[images_dir.path]);
    }
    if has_images && !remover.dry_run {
        images_dir.release()?;
    }
    remover.remove(storage, own_images)
}

/// Returns the storage directories that deleted checkouts have left.
pub fn deleted_checkouts(settings: &VaggaSettings) -> Result<Vec<StorageDir>, VaggaError> {
    let mut dirs = StorageDir::list(&root::locate(settings, &|name| std::env::var(name).ok())?)?;
    dirs.retain(|dir| dir.deleted_checkout().is_some());
    Ok(dirs)
}

/// Implements `clean --deleted`. Removes those of the `confirmed` directories that still have no checkout.
pub fn remove_deleted_checkouts(
    settings: &VaggaSettings,
    confirmed: &[StorageDir],
    dry_run: bool,
) -> Result<(), VaggaError> {
    let remover = StorageCleaner {
        dry_run,
        quiet: false,
    };
    let _root_lock = root::lock(&root::locate(settings, &|name| std::env::var(name).ok())?);
    let mut dirs = deleted_checkouts(settings)?;
    dirs.retain(|dir| confirmed.iter().any(|other| other.path == dir.path));
    for dir in dirs {
        let storage = ProjectStorage::of_deleted_checkout(&dir);
        let is_last = storage.other_checkouts()?.is_empty();
        match try_lock_all(&storage, is_last)? {
            Ok(locks) => drop(remove_while_locked(locks, || {
                remove_storage_dir(&storage, is_last, &remover)
            })?),
            Err(busy) => report_skipped(&dir.path, &busy),
        }
    }
    Ok(())
}

fn report_skipped(dir: &Path, busy: &Path) {
    log::error!(
        "skipping {dir:?}: {busy:?} is in use by another process; run the command again when that process has exited"
    );
}

/// Removes the builds that have read production secrets, for `project` and for deleted checkouts.
pub fn remove_private_storage(project: &Path, remover: &StorageCleaner) -> Result<(), VaggaError> {
    for dir in private::removable_dirs(project) {
        for architecture in list_entries(&dir)?.into_iter().filter(|entry| entry.is_dir) {
            remove_project(&ProjectStorage::in_dir(architecture.path), remover)?;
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
        match try_lock_all(&ProjectStorage::in_dir(base.clone()), true)? {
            Ok(locks) => {
                let path = [base];
                drop(remove_while_locked(locks, || remover.remove_paths(&path))?);
            }
            Err(busy) => report_skipped(&base, &busy),
        }
    }
    let cached = cache_dir.map(list_entries).transpose()?.unwrap_or_default();
    let paths: Vec<PathBuf> = cached.into_iter().map(|e| e.path).collect();
    remover.remove_paths(&paths)
}

/// Returns the subdirectories of `storage_dir` that belong to projects. Such a subdirectory contains a record
/// or images.
pub fn project_dirs(storage_dir: &Path) -> Result<Vec<PathBuf>, VaggaError> {
    Ok(list_entries(storage_dir)?
        .into_iter()
        .filter(|e| e.is_dir && is_project_dir(&e.path))
        .map(|e| e.path)
        .collect())
}

/// Tries to lock the commands and volumes of `storage`, and optionally its images and builds. Returns `Ok(Err(path))`
/// if the item at `path` is in use.
fn try_lock_all(
    storage: &ProjectStorage,
    includes_images: bool,
) -> Result<Result<Vec<FileLock>, PathBuf>, VaggaError> {
    let mut locks = Vec::new();
    let mut candidates = if includes_images {
        image_candidates(storage)?
    } else {
        Vec::new()
    };
    candidates.extend(select::volumes(
        &list_entries(&storage.base.join(".volumes"))?,
        &|_| false,
    ));
    let commands = list_entries(&storage.base.join(".running"))?.into_iter();
    candidates.extend(commands.map(|record| PathRemovalCandidate {
        locks: vec![record.path.clone()],
        path: record.path,
        has_usage_lock: false,
    }));
    for candidate in candidates {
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

/// Returns every build directory and image.
fn image_candidates(storage: &ProjectStorage) -> Result<Vec<PathRemovalCandidate>, VaggaError> {
    let roots = list_entries(&storage.roots())?;
    let mut out = select::temporary(&roots);
    out.extend(select::old(&roots, &BTreeSet::new()));
    for cross in storage.cross_storages() {
        out.extend(image_candidates(&cross)?);
    }
    Ok(out)
}
