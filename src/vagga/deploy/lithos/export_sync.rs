//! Updates an exported base image to another list of layers, and rewrites only the directories that differ.
//!
//! Sizes and times cannot reveal a change, because vagga gives files fixed times. The fingerprint of a directory
//! therefore includes the IDs of the layers that contain it. It also includes the metadata of the directory's
//! entries, which reveals manual edits of the image.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use common::cli::progress::FileProgress;
use sys::fs::{
    CopyFilterDecision, DirTreeCopyOptions, FileCopyMethod, FileKind, FileStatMetadata, copy_selected,
    read_xattrs,
};
use sys::path::ConfinedRootDir;
use vagga_project::images::layers::{merged_entries, merged_subdir};

use super::image_split::{ExportedLayer, roots};
use super::times;

/// The fingerprints of all directories of an image.
pub type ExportedDirFingerprints = BTreeSet<u64>;

/// Makes `export` equal to `layers` without the paths `omitted`. The directories in `previous` are up to date.
/// After an error, `export` is inconsistent and must be emptied.
pub fn sync(
    layers: &[ExportedLayer],
    omitted: &BTreeSet<PathBuf>,
    export: &ConfinedRootDir,
    epoch: i64,
    previous: &ExportedDirFingerprints,
) -> io::Result<ExportedDirFingerprints> {
    let mut synchronizer = ExportSynchronizer {
        layers,
        omitted,
        epoch,
        previous,
        current: BTreeSet::new(),
        progress: FileProgress::start("exporting the image"),
    };
    synchronizer.sync_dir(Path::new("/"), &roots(layers)?, export, false)?;
    Ok(synchronizer.current)
}

pub fn copy_options(method: FileCopyMethod) -> DirTreeCopyOptions {
    DirTreeCopyOptions {
        method,
        overwrite_dir_attributes: true,
        ignore_chown_errors: true,
        ..DirTreeCopyOptions::default()
    }
}

struct ExportSynchronizer<'a> {
    layers: &'a [ExportedLayer],
    omitted: &'a BTreeSet<PathBuf>,
    epoch: i64,
    previous: &'a ExportedDirFingerprints,
    current: ExportedDirFingerprints,
    progress: FileProgress,
}

impl ExportSynchronizer<'_> {
    fn sync_dir(
        &mut self,
        path: &Path,
        dirs: &[ConfinedRootDir],
        export: &ConfinedRootDir,
        is_forced: bool,
    ) -> io::Result<()> {
        let highest = dirs.last().ok_or(io::ErrorKind::NotFound)?;
        let mut entries = merged_entries(dirs)?;
        entries.retain(|name, _| !self.omitted.contains(&path.join(name)));
        let contributes =
            |layer: &&ExportedLayer| dirs.iter().any(|dir| dir.path().starts_with(layer.root.path()));
        let layer_ids: Vec<&str> = self
            .layers
            .iter()
            .filter(contributes)
            .map(|layer| &*layer.id)
            .collect();
        let fingerprint = fingerprint(path, &highest.lstat("/")?, &layer_ids, &entries);
        self.current.insert(fingerprint);
        let has_changed = is_forced || !self.previous.contains(&fingerprint);
        let kept = if has_changed {
            remove_outdated_entries(export, &entries, self.epoch)?
        } else {
            BTreeSet::new()
        };
        for (name, _) in entries.iter().filter(|(_, stat)| stat.kind() == FileKind::Dir) {
            let is_new = has_changed && !kept.contains(name);
            if is_new {
                export.mkdir(name, 0o700)?;
            }
            // The export writes the time of each Python source file into its bytecode.
            let is_forced = is_new || has_changed && name == "__pycache__";
            self.sync_dir(
                &path.join(name),
                &merged_subdir(dirs, name)?,
                &export.subroot(name)?,
                is_forced,
            )?;
        }
        if has_changed {
            entries.retain(|name, stat| stat.kind() != FileKind::Dir && !kept.contains(name));
            dirs.iter()
                .try_for_each(|dir| self.add_missing_files(dir, &entries, export))?;
        }
        Ok(())
    }

    /// Hard-links the `wanted` files that the export leaves unchanged, and copies the other `wanted` files. Also
    /// copies the attributes of the directory itself.
    fn add_missing_files(
        &self,
        image: &ConfinedRootDir,
        wanted: &BTreeMap<OsString, FileStatMetadata>,
        export: &ConfinedRootDir,
    ) -> io::Result<()> {
        let xattrs = |dir: &ConfinedRootDir| read_xattrs(dir.as_fd(), &DirTreeCopyOptions::default());
        if !self.previous.is_empty() && !xattrs(export)?.is_empty() && xattrs(export)? != xattrs(image)? {
            return Err(io::Error::other(format!(
                "the extended attributes of {:?} changed",
                image.path()
            )));
        }
        let has_copies = wanted
            .iter()
            .any(|(name, stat)| times::needs_copy(name.as_ref(), stat, self.epoch));
        for method in
            std::iter::once(FileCopyMethod::HardLink).chain(has_copies.then_some(FileCopyMethod::Copy))
        {
            copy_selected(
                image,
                "/",
                export,
                "/",
                &copy_options(method),
                &mut |path, stat| {
                    let select = wanted
                        .get(path.as_os_str())
                        .is_some_and(|wanted| wanted.same_file(stat))
                        && times::needs_copy(path, stat, self.epoch) == (method == FileCopyMethod::Copy);
                    if select {
                        self.progress.add(1, stat.size);
                    }
                    Ok(CopyFilterDecision {
                        select,
                        descend: false,
                    })
                },
            )?;
        }
        Ok(())
    }
}

/// Removes the entries of `export`, except for subdirectories in `wanted` and hard links to files in `wanted`.
/// Returns the names of the remaining entries.
fn remove_outdated_entries(
    export: &ConfinedRootDir,
    wanted: &BTreeMap<OsString, FileStatMetadata>,
    epoch: i64,
) -> io::Result<BTreeSet<OsString>> {
    let mut kept = BTreeSet::new();
    for entry in export.read_dir("/")? {
        let is_kept = match wanted.get(&entry.name) {
            Some(stat) if stat.kind() == FileKind::Dir => entry.kind == FileKind::Dir,
            Some(stat) => {
                !times::needs_copy(entry.name.as_ref(), stat, epoch)
                    && export.lstat(&entry.name)?.same_file(stat)
            }
            None => false,
        };
        if is_kept {
            kept.insert(entry.name);
        } else {
            export.remove_all(&entry.name)?;
        }
    }
    Ok(kept)
}

/// The hash function may differ between builds of vagga, which only causes one complete export.
fn fingerprint(
    path: &Path,
    dir: &FileStatMetadata,
    layer_ids: &[&str],
    entries: &BTreeMap<OsString, FileStatMetadata>,
) -> u64 {
    let mut hasher = DefaultHasher::new();
    let attributes =
        |stat: &FileStatMetadata| (stat.mode, stat.uid, stat.gid, stat.mtime.sec, stat.mtime.nsec);
    (path, attributes(dir), layer_ids).hash(&mut hasher);
    for (name, stat) in entries {
        (
            name,
            (stat.kind() != FileKind::Dir).then(|| (attributes(stat), stat.size)),
        )
            .hash(&mut hasher);
    }
    hasher.finish()
}
