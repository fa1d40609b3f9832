//! Copies project files into a build, and hard-links those that the container's previous image already has.
//!
//! A changed `COPY` or `!Copy` step then writes and stores only the changed files. Its layer is still
//! complete, so it does not depend on the previous image. That image is not trusted: a file is linked only if
//! its contents and attributes equal those of a new copy.

use std::collections::{BTreeSet, HashSet};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use sys::at;
use sys::fs::{
    copy_selected, read_xattrs, CopyFilterCallback, CopyFilterDecision, DirTreeCopyOptions, DirTreeCopyStats,
    FileCopyMethod, FileKind, FileStatMetadata,
};
use sys::path::ConfinedRootDir;

use super::builder::ImageBuilder;
use crate::config::SetupStep;
use crate::dockerfile::instruction::DockerfileOperation;
use crate::images::layers;

const COMPARE_BUFFER_BYTES: usize = 64 << 10;

/// Returns whether `step` may run after files were linked. Programs such as gzip refuse files with several
/// links. Also, not every step ends with a new layer, so a write to a file could reach the previous image.
pub fn tolerates_hard_links(step: &SetupStep) -> bool {
    match step {
        SetupStep::Instruction(step) => !matches!(step.op, DockerfileOperation::Run(_)),
        SetupStep::Copy(_) | SetupStep::Env(_) | SetupStep::Depends(_) | SetupStep::EnsureDir(_) => true,
        _ => false,
    }
}

/// Copies `source` to `target` in the build's root filesystem, like [`copy_selected`]. If `from` is `None`,
/// the source is in that filesystem too. The caller must not hold a descriptor of it, because it is remounted.
pub fn copy(
    b: &mut ImageBuilder,
    from: Option<&ConfinedRootDir>,
    source: &Path,
    target: &Path,
    options: &DirTreeCopyOptions,
    select: CopyFilterCallback<'_>,
) -> io::Result<DirTreeCopyStats> {
    if let Some(mut unchanged) = UnchangedFileFinder::new(b, target, options) {
        let from = from.unwrap_or(&b.root);
        let stats = copy_selected(from, source, &b.root, target, options, &mut |path, stat| {
            let decision = select(path, stat)?;
            let is_linked = decision.select && unchanged.try_add(&b.root, from, source, path, stat);
            Ok(if is_linked {
                CopyFilterDecision::NONE
            } else {
                decision
            })
        })?;
        if unchanged.files.is_empty() {
            return Ok(stats);
        }
        let linked = match unchanged.copy_up_parents(&b.root) {
            Ok(()) => b
                .edit_upper_dir(|upper| unchanged.link_into(upper))
                .map_err(|e| io::Error::other(e.message))?,
            failed => failed,
        };
        match linked {
            Ok(()) => return Ok(stats),
            // For example, the destination contains a symlink to a directory.
            Err(e) => log::info!("cannot link the unchanged files in {target:?}, so they are copied: {e}"),
        }
    }
    copy_selected(from.unwrap_or(&b.root), source, &b.root, target, options, select)
}

/// Collects the source files that the previous image already contains.
struct UnchangedFileFinder<'a> {
    /// The directory `target` in the previous image.
    previous: ConfinedRootDir,
    target: &'a Path,
    options: &'a DirTreeCopyOptions,
    /// The path of each unchanged file relative to `target`, and its metadata in the previous image.
    files: Vec<(PathBuf, FileStatMetadata)>,
    inodes: HashSet<u64>,
    /// The directories that the copy has created, relative to `target`.
    copied_dirs: HashSet<PathBuf>,
    buffers: [Vec<u8>; 2],
}

impl<'a> UnchangedFileFinder<'a> {
    fn new(b: &ImageBuilder, target: &'a Path, options: &'a DirTreeCopyOptions) -> Option<Self> {
        if !b.may_link_previous_files || options.times.is_none() || !options.skip_xattrs {
            return None;
        }
        let image = ConfinedRootDir::open(b.storage.current_image(&b.name)?.root()).ok()?;
        let previous = image.subroot(target).ok()?;
        // A copy is cheap on a file system with reflinks.
        let method = layers::copy_method(&b.stack.as_ref()?.changes().ok()?);
        (method == FileCopyMethod::HardLink).then(|| UnchangedFileFinder {
            previous,
            target,
            options,
            files: Vec::new(),
            inodes: HashSet::new(),
            copied_dirs: [PathBuf::new()].into(),
            buffers: [vec![0; COMPARE_BUFFER_BYTES], vec![0; COMPARE_BUFFER_BYTES]],
        })
    }

    /// Records the entry `path` of the directory `source` in `from` if it is unchanged. Returns `false` if it
    /// must be copied to `root`.
    fn try_add(
        &mut self,
        root: &ConfinedRootDir,
        from: &ConfinedRootDir,
        source: &Path,
        path: &Path,
        stat: &FileStatMetadata,
    ) -> bool {
        // A directory that the filter does not select is copied together with its first selected entry.
        let dir = if stat.kind() == FileKind::Dir {
            Some(path)
        } else {
            path.parent()
        };
        if dir.is_some_and(|dir| self.copied_dirs.insert(dir.into())) {
            return false;
        }
        // The copy must have the same hard links between its files as the source.
        if stat.kind() != FileKind::File || stat.nlink > 1 {
            return false;
        }
        let Ok(Some(previous)) = self.compare(from, source, path, stat) else {
            return false;
        };
        let existing = root.lstat(self.target.join(path));
        if existing.is_ok_and(|stat| stat.kind() == FileKind::Dir) || !self.inodes.insert(previous.ino) {
            return false;
        }
        self.files.push((path.into(), previous));
        true
    }

    /// Returns the metadata of the previous image's file if a new copy would be identical to it.
    fn compare(
        &mut self,
        from: &ConfinedRootDir,
        source: &Path,
        path: &Path,
        stat: &FileStatMetadata,
    ) -> io::Result<Option<FileStatMetadata>> {
        let mut old_file = self.previous.open_read(path)?;
        let (old, options) = (at::fstat(old_file.as_fd())?, self.options);
        let has_same_attributes = old.size == stat.size
            && Some(old.mtime) == options.times
            && old.permissions() == options.mode.apply(stat)
            && (old.uid, old.gid) == (options.uid.unwrap_or(stat.uid), options.gid.unwrap_or(stat.gid))
            && read_xattrs(old_file.as_fd(), &DirTreeCopyOptions::default())?.is_empty();
        if !has_same_attributes {
            return Ok(None);
        }
        let mut new_file = from.open_read(source.join(path))?;
        for offset in (0..stat.size).step_by(COMPARE_BUFFER_BYTES) {
            let length = (stat.size - offset).min(COMPARE_BUFFER_BYTES as u64) as usize;
            let [old_part, new_part] = self
                .buffers
                .each_mut()
                .map(|buffer| buffer.split_at_mut(length).0);
            old_file.read_exact(old_part)?;
            new_file.read_exact(new_part)?;
            if old_part != new_part {
                return Ok(None);
            }
        }
        Ok(Some(old))
    }

    /// Makes overlayfs create the files' parent directories in the upper directory.
    fn copy_up_parents(&self, root: &ConfinedRootDir) -> io::Result<()> {
        let device = root.stat("/")?.dev;
        for parent in BTreeSet::from_iter(self.files.iter().filter_map(|(path, _)| path.parent())) {
            let dir = root.subroot(self.target.join(parent))?;
            let stat = dir.stat("/")?;
            if stat.dev != device {
                return Err(io::ErrorKind::CrossesDevices.into());
            }
            dir.set_times("/", stat.atime, stat.mtime)?;
        }
        Ok(())
    }

    fn link_into(&self, upper: &ConfinedRootDir) -> io::Result<()> {
        for (path, compared) in &self.files {
            let destination = self.target.join(path);
            let (from, to) = (
                self.previous.resolve_parent(path)?,
                upper.resolve_parent(&destination)?,
            );
            at::hard_link(from.dir(), from.name, to.dir(), to.name)?;
            if !at::stat(to.dir(), to.name)?.same_file(compared) {
                return Err(io::Error::other(format!(
                    "{path:?} is not the file that was compared"
                )));
            }
        }
        Ok(())
    }
}
