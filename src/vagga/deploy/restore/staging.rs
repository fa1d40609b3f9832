//! Unpacks a backup on the file systems of its targets, and then renames the volumes into place.
//!
//! Each step runs in a user namespace that has all of the user's subordinate IDs.

use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use sys::fs::{self, FileKind, FileLock};
use sys::path::ConfinedRootDir;
use sys::process::ChildWaitStatus;
use vagga_base::archive::{
    ArchiveEntryWriter, ArchivePart, ArchiveUnpackOptions, UnpackedFileOwnership, unpack_tar_parts,
};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::{ids, sandbox};
use vagga_project::config::VaggaProject;
use vagga_project::storage::ProjectStorage;

use super::targets::{RestoreTarget, volumes_dir};
use crate::plan::project_files::is_placeholder;

const STAGING_DIR: &str = ".tmp._restore";

impl RestoreTarget {
    /// Each volume has its own directory, so that a symlink cannot redirect files into another volume.
    fn staging_dir(&self) -> PathBuf {
        Path::new(STAGING_DIR).join(&self.volume)
    }

    fn staged_path(&self) -> PathBuf {
        self.staging_dir().join(&self.volume)
    }
}

/// Excludes another restore, and keeps `vagga clean` away from the unpacked files.
pub fn lock(project: &VaggaProject, storage: &ProjectStorage) -> Result<FileLock, VaggaError> {
    let path = volumes_dir(project, storage)
        .join(format!("{STAGING_DIR}.lock"))
        .full_path();
    fs::lock(&path, true, false)
        .with_path("lock", &path)?
        .ok_or_else(|| {
            VaggaError::new("another `vagga restore` is running in this project")
                .with_hint("wait until it has finished")
        })
}

/// An archive that `is_addition` changes the files of the previous one.
pub fn unpack(stream: impl Read, targets: &[RestoreTarget], is_addition: bool) -> Result<(), VaggaError> {
    let options = ArchiveUnpackOptions {
        owners: UnpackedFileOwnership::Keep,
        max_bytes: u64::MAX,
        ..ArchiveUnpackOptions::default()
    };
    with_all_ids("cannot unpack the backup, so nothing was changed", || {
        if !is_addition {
            remove_staging_dirs(targets)?;
        }
        let mut parts = Vec::new();
        for target in targets {
            let base = target.base.open()?;
            base.mkdir_all(STAGING_DIR, 0o700)?;
            // A killed restore must not leave production data for `git add`.
            io::Write::write_all(
                &mut base.create(Path::new(STAGING_DIR).join(".gitignore"), 0o644)?,
                b"*\n",
            )?;
            parts.push(ArchivePart {
                name: &target.volume,
                writer: ArchiveEntryWriter::new(&base, &target.staging_dir(), &options)
                    .map_err(io::Error::other)?,
                map_owner: Box::new(|owner| target.owners.apply(owner)),
            });
        }
        unpack_tar_parts(BufReader::new(stream), parts).map_err(io::Error::other)?;
        targets.iter().try_for_each(complete)
    })
}

fn complete(target: &RestoreTarget) -> io::Result<()> {
    let (base, staged) = (target.base.open()?, target.staged_path());
    match base.lstat(&staged).map(|stat| stat.kind()) {
        Ok(FileKind::Dir) if target.is_in_project => {
            // git tracks files such as `.gitkeep`, which production does not have.
            for entry in base.read_dir(&target.path).unwrap_or_default() {
                let (own, copy) = (target.path.join(&entry.name), staged.join(&entry.name));
                if entry.kind == FileKind::File && is_placeholder(&own) {
                    base.remove_all(&copy)?;
                    base.hard_link(own, copy)?;
                }
            }
        }
        Ok(FileKind::Dir) => {}
        Ok(FileKind::File) if target.is_in_project => {}
        _ => {
            return Err(io::Error::other(format!(
                "the archive has no directory {:?}",
                target.volume
            )));
        }
    }
    Ok(nix::unistd::syncfs(
        base.open_read(Path::new(STAGING_DIR).join(".gitignore"))?,
    )?)
}

/// Replaces all targets. After a failure, the previous contents are moved back.
pub fn activate(targets: &[RestoreTarget]) -> Result<(), VaggaError> {
    with_all_ids("cannot replace the volumes", || {
        let mut renamed = Vec::new();
        let result = targets.iter().try_for_each(|target| {
            replace(target, &mut renamed)
                .map_err(|e| io::Error::other(format!("{}: {e}", target.description)))
        });
        if result.is_err() {
            renamed
                .iter()
                .rev()
                .try_for_each(|step| step.base.rename(&step.to, &step.from))?;
        }
        result
    })
}

struct CompletedRename {
    base: ConfinedRootDir,
    from: PathBuf,
    to: PathBuf,
}

fn replace(target: &RestoreTarget, renamed: &mut Vec<CompletedRename>) -> io::Result<()> {
    let mut rename = |from: PathBuf, to: PathBuf| {
        let base = target.base.open()?;
        base.rename(&from, &to)
            .map(|()| renamed.push(CompletedRename { base, from, to }))
    };
    if let Some(parent) = target.path.parent().filter(|parent| parent.file_name().is_some()) {
        target.base.open()?.mkdir_all(parent, 0o755)?;
    }
    match rename(
        target.path.clone(),
        Path::new(STAGING_DIR).join(format!(".old.{}", target.volume)),
    ) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => rename(target.staged_path(), target.path.clone()),
    }
}

/// Deletes an incomplete download, or the previous contents after [`activate`].
pub fn remove(targets: &[RestoreTarget]) -> Result<(), VaggaError> {
    with_all_ids(
        &format!("cannot remove the temporary directory {STAGING_DIR}"),
        || remove_staging_dirs(targets),
    )
}

fn remove_staging_dirs(targets: &[RestoreTarget]) -> io::Result<()> {
    targets
        .iter()
        .try_for_each(|target| target.base.open()?.remove_all(STAGING_DIR))
}

fn with_all_ids(failure: &str, work: impl FnOnce() -> io::Result<()>) -> Result<(), VaggaError> {
    let exit_code = || {
        work()
            .inspect_err(|e| common::report!("vagga: {e}"))
            .is_err()
            .into()
    };
    match sandbox::run(&ids::maximal_maps()?, exit_code)? {
        ChildWaitStatus::Exited(0) => Ok(()),
        _ => Err(VaggaError::new(failure).with_hint("fix the error above, and run the command again")),
    }
}
