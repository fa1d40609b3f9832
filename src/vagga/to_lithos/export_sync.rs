//! Updates an export from one build of a container to another, and rewrites only the directories that differ.
//!
//! Sizes and times cannot reveal a change, because vagga gives files fixed times. The fingerprint of a directory
//! therefore includes the IDs of the layers that contain it. It also includes the metadata of the directory's
//! entries, which reveals manual edits of the image.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use super::times;
use crate::sys::fs::{
    copy_selected, read_xattrs, CopyFilterDecision, DirTreeCopyOptions, FileCopyMethod, FileKind,
    FileStatMetadata,
};
use crate::sys::path::ConfinedRootDir;

/// The fingerprints of all directories of an image.
pub type ExportedDirFingerprints = BTreeSet<u64>;

/// A layer's ID, and one of its directories.
pub type IdentifiedLayerDir<'a> = (&'a str, ConfinedRootDir);

/// Makes `export` equal to `image`, which consists of `layers`. The directories in `previous` are up to date.
/// After an error, `export` is inconsistent and must be emptied.
pub fn sync(
    image: &ConfinedRootDir,
    layers: &[IdentifiedLayerDir],
    export: &ConfinedRootDir,
    epoch: i64,
    previous: &ExportedDirFingerprints,
) -> io::Result<ExportedDirFingerprints> {
    let mut synchronizer = ExportSynchronizer {
        epoch,
        previous,
        current: BTreeSet::new(),
    };
    synchronizer.sync_dir(Path::new("/"), image, layers, export, false)?;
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
    epoch: i64,
    previous: &'a ExportedDirFingerprints,
    current: ExportedDirFingerprints,
}

impl ExportSynchronizer<'_> {
    fn sync_dir(
        &mut self,
        path: &Path,
        image: &ConfinedRootDir,
        layers: &[IdentifiedLayerDir],
        export: &ConfinedRootDir,
        is_forced: bool,
    ) -> io::Result<()> {
        let mut entries = BTreeMap::new();
        for entry in image.read_dir("/")? {
            let stat = image.lstat(&entry.name)?;
            entries.insert(entry.name, stat);
        }
        let fingerprint = fingerprint(path, &image.lstat("/")?, layers, &entries);
        self.current.insert(fingerprint);
        let has_changed = is_forced || !self.previous.contains(&fingerprint);
        if has_changed {
            remove_outdated_entries(export, &entries, self.epoch)?;
        }
        for (name, _) in entries.iter().filter(|(_, stat)| stat.kind() == FileKind::Dir) {
            let is_new = has_changed && !export.exists(name);
            if is_new {
                export.mkdir(name, 0o700)?;
            }
            let mut sublayers = Vec::new();
            for (id, dir) in layers {
                if dir.lstat(name).is_ok_and(|stat| stat.kind() == FileKind::Dir) {
                    sublayers.push((*id, dir.subroot(name)?));
                }
            }
            // The export writes the time of each Python source file into its bytecode.
            let is_forced = is_new || has_changed && name == "__pycache__";
            self.sync_dir(
                &path.join(name),
                &image.subroot(name)?,
                &sublayers,
                &export.subroot(name)?,
                is_forced,
            )?;
        }
        if has_changed {
            self.add_missing_files(image, export)?;
        }
        Ok(())
    }

    /// Hard-links the files that the export leaves unchanged, and copies the others. Also copies the attributes
    /// of the directory itself.
    fn add_missing_files(&self, image: &ConfinedRootDir, export: &ConfinedRootDir) -> io::Result<()> {
        let xattrs = |dir: &ConfinedRootDir| read_xattrs(dir.as_fd(), &DirTreeCopyOptions::default());
        if !self.previous.is_empty() && !xattrs(export)?.is_empty() && xattrs(export)? != xattrs(image)? {
            return Err(io::Error::other(format!(
                "the extended attributes of {:?} changed",
                image.path()
            )));
        }
        for method in [FileCopyMethod::HardLink, FileCopyMethod::Copy] {
            copy_selected(
                image,
                "/",
                export,
                "/",
                &copy_options(method),
                &mut |path, stat| {
                    let is_copied =
                        stat.kind() != FileKind::File || times::may_change(path, stat.mtime, self.epoch);
                    Ok(CopyFilterDecision {
                        select: is_copied == (method == FileCopyMethod::Copy) && !export.exists(path),
                        descend: false,
                    })
                },
            )?;
        }
        Ok(())
    }
}

/// Removes the entries of `export`, except for subdirectories in `wanted` and hard links to files in `wanted`.
fn remove_outdated_entries(
    export: &ConfinedRootDir,
    wanted: &BTreeMap<OsString, FileStatMetadata>,
    epoch: i64,
) -> io::Result<()> {
    for entry in export.read_dir("/")? {
        let is_kept = match wanted.get(&entry.name) {
            Some(stat) if stat.kind() == FileKind::Dir => entry.kind == FileKind::Dir,
            Some(stat) => {
                !times::may_change(entry.name.as_ref(), stat.mtime, epoch)
                    && export.lstat(&entry.name)?.same_file(stat)
            }
            None => false,
        };
        if !is_kept {
            export.remove_all(&entry.name)?;
        }
    }
    Ok(())
}

/// The hash function may differ between builds of vagga, which only causes one complete export.
fn fingerprint(
    path: &Path,
    dir: &FileStatMetadata,
    layers: &[IdentifiedLayerDir],
    entries: &BTreeMap<OsString, FileStatMetadata>,
) -> u64 {
    let mut hasher = DefaultHasher::new();
    let attributes =
        |stat: &FileStatMetadata| (stat.mode, stat.uid, stat.gid, stat.mtime.sec, stat.mtime.nsec);
    (path, attributes(dir)).hash(&mut hasher);
    layers.iter().for_each(|(id, _)| id.hash(&mut hasher));
    for (name, stat) in entries {
        (
            name,
            (stat.kind() != FileKind::Dir).then(|| (attributes(stat), stat.size)),
        )
            .hash(&mut hasher);
    }
    hasher.finish()
}
