//! Removes the directories selected for cleaning. Each one is locked, renamed so that it cannot be mistaken
//! for a complete image, and then deleted.
//!
//! Image directories contain files that belong to the user's subordinate UIDs and GIDs (see `/etc/subuid`).
//! Unless vagga runs as root, these files are deleted by a child process in a user namespace that maps all
//! available IDs.

use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

use common::cli::output::{print, replace_line};
use sys::fs::{FileLock, lock, remove_tree};
use sys::process::{self, HelperProcess, NamespaceFlags};
use sys::tty;
use vagga_base::ids;
use vagga_base::sandbox::{ContainerSetupStage, hint_for};

use super::select::PathRemovalCandidate;
use super::{EXIT_REMOVAL_FAILED, VaggaError, io_failure};
use crate::storage::ProjectStorage;

/// Name prefix of directories that are being removed. If this process is killed during a removal, `vagga
/// clean --tmp` deletes them later.
const PENDING_REMOVAL_PREFIX: &str = ".tmp.clean.";

/// Removes files for `vagga clean`, or only prints them in a dry run.
#[derive(Debug, Clone, Copy)]
pub struct StorageCleaner {
    /// Whether to only print the paths, without removing them.
    pub dry_run: bool,
    /// Whether to suppress the messages about removed paths.
    pub quiet: bool,
}

impl StorageCleaner {
    /// Removes every path in `candidates` that is not in use. Paths that are in use are reported and kept.
    pub fn remove(
        &self,
        storage: &ProjectStorage,
        candidates: Vec<PathRemovalCandidate>,
    ) -> Result<(), VaggaError> {
        let mut renamed = Vec::new();
        let mut held = Vec::new();
        let mut removed = Vec::new();
        for candidate in candidates {
            let path = &candidate.path;
            match try_lock_candidate(storage, &candidate).map_err(|e| io_failure(path, &e))? {
                None => log::error!(
                    "skipping {path:?}: it is in use by another process; run the command again when that \
                     process has exited"
                ),
                Some(_) if self.dry_run => would_remove(path),
                Some(locks) => {
                    renamed.extend(rename_for_removal(path).map_err(|e| io_failure(path, &e))?);
                    removed.push(candidate.path);
                    held.push((candidate.locks, locks));
                }
            }
        }
        let (files, locks): (Vec<_>, Vec<_>) = held.into_iter().unzip();
        let _locks = remove_while_locked(locks, || remove_trees(&renamed))?;
        for file in files.iter().flatten() {
            unlink(file).map_err(|e| io_failure(file, &e))?;
        }
        self.report_removed(&removed);
        Ok(())
    }

    /// Prints the removed paths unless `quiet` is set.
    fn report_removed(&self, paths: &[PathBuf]) {
        if self.quiet {
            return;
        }
        for path in paths {
            common::report!("Removed {path:?}");
        }
    }

    /// Removes individual files that the current user owns.
    pub fn remove_files(&self, files: &[PathBuf]) -> Result<(), VaggaError> {
        for file in files {
            if self.dry_run {
                would_remove(file)
            } else {
                unlink(file).map_err(|e| io_failure(file, &e))?
            }
        }
        if let (false, false, Some(first)) = (self.dry_run, self.quiet, files.first()) {
            let dir = first.parent().unwrap_or(first);
            common::report!("Removed {} files from {dir:?}", files.len());
        }
        Ok(())
    }

    /// Removes paths that need no locks, or whose locks the caller already holds.
    pub fn remove_paths(&self, paths: &[PathBuf]) -> Result<(), VaggaError> {
        if self.dry_run {
            paths.iter().for_each(|path| would_remove(path));
            return Ok(());
        }
        // Show progress on a terminal, because removing images can take minutes.
        let show_progress = !self.quiet && tty::is_terminal(io::stderr().as_fd());
        if let Some(path) = paths.first().filter(|_| show_progress) {
            replace_line(&format!("Removing {path:?}..."));
        }
        let removed = remove_trees(paths);
        if show_progress {
            replace_line("");
        }
        removed?;
        self.report_removed(paths);
        Ok(())
    }
}

/// Prints the dry-run message for `path`. The format of the message is part of the user documentation.
fn would_remove(path: &Path) {
    let _ = print(&format!("Would remove {path:?}\n"));
}

/// Acquires all locks of `candidate`. Returns `None` if another process holds one of them. Never creates a
/// lock file.
pub fn try_lock_candidate(
    storage: &ProjectStorage,
    candidate: &PathRemovalCandidate,
) -> io::Result<Option<Vec<FileLock>>> {
    let mut out = Vec::new();
    for path in &candidate.locks {
        if !path.is_file() || path.is_symlink() {
            continue;
        }
        match lock(path, true, false)? {
            Some(held) => out.push(held),
            None => return Ok(None),
        }
    }
    if candidate.has_usage_lock {
        match storage.lock_unused(&candidate.path) {
            Ok(Some(held)) => out.push(held),
            Ok(None) => return Ok(None),
            // A concurrent `clean` has already removed the directory.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
    }
    Ok(Some(out))
}

/// Renames a directory to a temporary name, so that an interrupted removal leaves nothing that looks
/// complete. Returns `None` if the directory no longer exists.
fn rename_for_removal(path: &Path) -> io::Result<Option<PathBuf>> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with(".tmp") {
        return Ok(Some(path.to_path_buf()));
    }
    let temp_path = path.with_file_name(format!("{PENDING_REMOVAL_PREFIX}{name}.{}", std::process::id()));
    match fs::rename(path, &temp_path) {
        Ok(()) => Ok(Some(temp_path)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

fn unlink(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Calls `remove` while holding `locks`, and returns the locks. The lock files may be inside the directories
/// that `remove` deletes.
///
/// On a network file system, a deleted file that is still open stays in its directory under another name, so
/// the directory cannot be removed. If `remove` fails, this function therefore releases the locks, calls
/// `remove` again and returns `None`.
pub fn remove_while_locked<T>(
    locks: T,
    remove: impl Fn() -> Result<(), VaggaError>,
) -> Result<Option<T>, VaggaError> {
    match remove() {
        Ok(()) => Ok(Some(locks)),
        Err(_) => {
            drop(locks);
            remove().map(|()| None)
        }
    }
}

/// Removes directory trees, including files that belong to the user's subordinate UIDs and GIDs. Missing
/// paths are ignored.
pub fn remove_trees(paths: &[PathBuf]) -> Result<(), VaggaError> {
    if paths.is_empty() {
        return Ok(());
    }
    if nix::unistd::geteuid().is_root() {
        return remove_directly(paths).map_err(|e| removal_failure(e.to_string()));
    }
    let maps = ids::maximal_maps()?;
    let remove = || process::set_ids(0, 0, None).and_then(|()| remove_directly(paths));
    match HelperProcess::start(NamespaceFlags::USER, |_| remove()) {
        Ok(helper) => {
            maps.write(helper.pid())?;
            helper.finish().map_err(|e| match e.kind() {
                io::ErrorKind::PermissionDenied => removal_failure(e.to_string()).with_hint(
                    "the files probably belong to container user IDs that /etc/subuid no longer assigns to you; \
                     remove them with `sudo rm -r`",
                ),
                _ => removal_failure(e.to_string()),
            })
        }
        // A user namespace cannot be created, so remove the files directly. Without user namespaces, the user
        // cannot have created any files that belong to subordinate IDs.
        Err(e) => remove_directly(paths).map_err(|remove_error| {
            let failure = removal_failure(remove_error.to_string());
            match hint_for(ContainerSetupStage::Clone, &e) {
                Some(hint) => failure.with_hint(hint),
                None => failure,
            }
        }),
    }
}

fn remove_directly(paths: &[PathBuf]) -> io::Result<()> {
    for path in paths {
        match remove_tree(path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                return Err(io::Error::new(e.kind(), format!("cannot remove {path:?}: {e}")));
            }
            _ => {}
        }
    }
    Ok(())
}

fn removal_failure(text: String) -> VaggaError {
    VaggaError::new(format!("clean: {text}")).with_exit(EXIT_REMOVAL_FAILED)
}
