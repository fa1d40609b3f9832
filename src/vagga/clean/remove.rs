//! Removing what was selected: locks first, then a name that cannot be taken for a whole image, then the
//! tree.
//!
//! Trees of containers hold files of subordinate ids, which only a process in the user namespace of the
//! maximal map may remove; root may do it directly.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use super::select::Candidate;
use super::{failed, Failure, FAILED};
use crate::cli::output::{print, replace_line};
use crate::sys::fs::{lock, remove_tree, Lock};
use crate::sys::process::{self, Child, Fork, Namespaces, Status, WaitOptions};
use crate::sys::tty;
use crate::vagga::ids::{self, IdMaps};
use crate::vagga::sandbox::{hint_for, Stage};
use crate::vagga::storage::Storage;

/// Prefix of directories on their way out; `--tmp` takes them if this process does not live to remove them.
const DOOMED: &str = ".tmp.clean.";

/// Exit code of the process that removes files when it was not allowed to.
const DENIED: u8 = 2;

/// Removes, or only prints.
#[derive(Debug, Clone, Copy)]
pub struct Remover {
    /// Print and touch nothing.
    pub dry_run: bool,
    /// Do not print what has been removed.
    pub quiet: bool,
}

impl Remover {
    /// Removes every candidate that is not in use; the others are reported and stay.
    pub fn remove(&self, storage: &Storage, candidates: Vec<Candidate>) -> Result<(), Failure> {
        let mut doomed = Vec::new();
        let mut held = Vec::new();
        let mut gone = Vec::new();
        for candidate in candidates {
            let path = &candidate.path;
            match take(storage, &candidate).map_err(|e| failed(path, &e))? {
                None => log::error!(
                    "skipping {path:?}: it is in use by another process; run the command again when that \
                     process has exited"
                ),
                Some(_) if self.dry_run => would_remove(path),
                Some(locks) => {
                    doomed.extend(rename(path).map_err(|e| failed(path, &e))?);
                    gone.push(candidate.path);
                    held.push((candidate.locks, locks));
                }
            }
        }
        let (files, locks): (Vec<_>, Vec<_>) = held.into_iter().unzip();
        let _locks = remove_held(locks, || remove_trees(&doomed))?;
        for file in files.iter().flatten() {
            unlink(file).map_err(|e| failed(file, &e))?;
        }
        self.tell(&gone);
        Ok(())
    }

    /// Says what is gone.
    fn tell(&self, paths: &[PathBuf]) {
        for path in paths.iter().filter(|_| !self.quiet) {
            crate::tell!("Removed {path:?}");
        }
    }

    /// Removes files of our own.
    pub fn remove_files(&self, files: &[PathBuf]) -> Result<(), Failure> {
        for file in files {
            match self.dry_run {
                true => would_remove(file),
                false => unlink(file).map_err(|e| failed(file, &e))?,
            }
        }
        if let (false, false, Some(first)) = (self.dry_run, self.quiet, files.first()) {
            let dir = first.parent().unwrap_or(first);
            crate::tell!("Removed {} files from {dir:?}", files.len());
        }
        Ok(())
    }

    /// Removes paths that need no locks (any more).
    pub fn remove_paths(&self, paths: &[PathBuf]) -> Result<(), Failure> {
        if self.dry_run {
            paths.iter().for_each(|path| would_remove(path));
            return Ok(());
        }
        // With images it may take minutes.
        let is_watched = !self.quiet && tty::is_terminal(io::stderr().as_fd());
        if let Some(path) = paths.first().filter(|_| is_watched) {
            replace_line(&format!("Removing {path:?}..."));
        }
        let removed = remove_trees(paths);
        if is_watched {
            replace_line("");
        }
        removed?;
        self.tell(paths);
        Ok(())
    }
}

/// The documented line of a dry run.
fn would_remove(path: &Path) {
    let _ = print(&format!("Would remove {path:?}\n"));
}

/// Takes all locks of the candidate; `None` = another process holds one. No lock file is created.
pub fn take(storage: &Storage, candidate: &Candidate) -> io::Result<Option<Vec<Lock>>> {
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
    if candidate.has_users {
        match storage.lock_unused(&candidate.path) {
            Ok(Some(held)) => out.push(held),
            Ok(None) => return Ok(None),
            // Another cleaning was faster.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
    }
    Ok(Some(out))
}

/// Gives a directory a temporary name, so that an interrupted removal leaves nothing that looks whole. `None`
/// when it is gone already.
fn rename(path: &Path) -> io::Result<Option<PathBuf>> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with(".tmp") {
        return Ok(Some(path.to_path_buf()));
    }
    let doomed = path.with_file_name(format!("{DOOMED}{name}.{}", std::process::id()));
    match fs::rename(path, &doomed) {
        Ok(()) => Ok(Some(doomed)),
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

/// Removes trees with files that are open, since they are locked; returns the locks.
///
/// Network file systems keep such a file in its directory under another name until it is closed. Then the locks go
/// first, and there are none to return.
pub fn remove_held<T>(locks: T, remove: impl Fn() -> Result<(), Failure>) -> Result<Option<T>, Failure> {
    match remove() {
        Ok(()) => Ok(Some(locks)),
        Err(_) => {
            drop(locks);
            remove().map(|()| None)
        }
    }
}

/// Removes trees, whichever users own the files in them. What is missing is fine.
pub fn remove_trees(paths: &[PathBuf]) -> Result<(), Failure> {
    if paths.is_empty() {
        return Ok(());
    }
    if nix::unistd::geteuid().is_root() {
        return directly(paths).map_err(|e| message(e.to_string()));
    }
    let maps = ids::maximal()?;
    let pipes = process::pipe().and_then(|go| Ok((go, process::pipe()?)));
    let ((go_read, go), (report, report_write)) = pipes.map_err(|e| message(e.to_string()))?;
    match process::fork(Namespaces::USER) {
        Ok(Fork::Child) => {
            drop((go, report));
            process::exit_now(as_child(paths, File::from(go_read), File::from(report_write)))
        }
        Ok(Fork::Parent(child)) => {
            drop((go_read, report_write));
            as_parent(&maps, &child, File::from(go), File::from(report))
        }
        // Without user namespaces nothing was ever built with foreign ids by this user.
        Err(e) => directly(paths).map_err(|why| {
            let failure = message(why.to_string());
            match hint_for(Stage::Clone, &e) {
                Some(hint) => failure.with_hint(hint),
                None => failure,
            }
        }),
    }
}

/// Installs the maps, gives the start signal, waits for the outcome.
fn as_parent(maps: &IdMaps, child: &Child, mut go: File, mut report: File) -> Result<(), Failure> {
    let io = |e: io::Error| message(e.to_string());
    let written = maps.write(child.pid);
    if written.is_ok() {
        go.write_all(b"g").map_err(io)?;
    }
    drop(go);
    let mut text = String::new();
    report.read_to_string(&mut text).map_err(io)?;
    let status = process::wait(Some(child.pid), WaitOptions::default()).map_err(io)?;
    written?;
    match status {
        Some((_, Status::Exited(0))) => Ok(()),
        _ if text.is_empty() => Err(message(
            "the process that removes files exited unexpectedly; some files may remain, so run \
                 the command again"
                .to_string(),
        )),
        Some((_, Status::Exited(DENIED))) => Err(message(text).with_hint(
            "only root can remove files owned by subordinate IDs that you no longer have; use `sudo rm \
             -r`, or restore your entry in /etc/subuid",
        )),
        _ => Err(message(text)),
    }
}

/// In the new user namespace; returns the exit code.
fn as_child(paths: &[PathBuf], mut go: File, mut report: File) -> i32 {
    let result = process::set_parent_death_signal(libc::SIGKILL)
        .and_then(|()| go.read_exact(&mut [0]))
        .and_then(|()| process::set_ids(0, 0, None))
        .and_then(|()| directly(paths));
    match result {
        Ok(()) => 0,
        Err(e) => {
            let _ = report.write_all(e.to_string().as_bytes());
            match e.kind() {
                io::ErrorKind::PermissionDenied => DENIED.into(),
                _ => 1,
            }
        }
    }
}

fn directly(paths: &[PathBuf]) -> io::Result<()> {
    for path in paths {
        match remove_tree(path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                return Err(io::Error::new(e.kind(), format!("cannot remove {path:?}: {e}")))
            }
            _ => {}
        }
    }
    Ok(())
}

fn message(text: String) -> Failure {
    Failure::new(format!("_clean: {text}")).with_exit(FAILED)
}
