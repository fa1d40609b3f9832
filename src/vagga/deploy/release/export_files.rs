//! Adds project files and mount points to the top image of a release.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use common::service::RootfsWriteMode;
use sys::fs::{CopyFilterDecision, CopyPermissionPolicy, DirTreeCopyOptions, FileKind, copy_selected};
use sys::path::ConfinedRootDir;
use vagga_base::selection::ProjectFileSelection;
use vagga_project::images::build::step::files::copy::FIXED_TIME;

use crate::lithos::image_split::SplitImage;
use crate::lithos::release_mounts::{FileOwner, ReleaseMount, enclosing_mount};
use crate::plan::process::PlannedReleaseProcess;

/// A top image that is being written by the container's root user.
pub struct ReleaseImageFiles<'a> {
    pub project: &'a ConfinedRootDir,
    pub selection: &'a ProjectFileSelection,
    pub split: &'a SplitImage,
    pub top: &'a ConfinedRootDir,
    /// Whether root must own all files, because the user has no subordinate IDs.
    pub has_single_id: bool,
}

impl ReleaseImageFiles<'_> {
    /// Adds everything that the mounts of `processes` need.
    pub fn add(&self, processes: &[&PlannedReleaseProcess]) -> io::Result<()> {
        for (target, source) in BTreeSet::from_iter(processes.iter().flat_map(|process| &process.merged_dirs))
        {
            self.copy(source, target, FileOwner::ROOT)?;
        }
        let mounts = processes.iter().flat_map(|process| process.mounts.values());
        for copy in BTreeSet::from_iter(mounts.filter_map(ReleaseMount::project_copy)) {
            let target = copy.image_path();
            self.copy(&copy.source, &target, copy.owner)?;
            self.create_empty(&target, copy.is_file)?;
            if !self.has_single_id {
                self.top.chown(&target, copy.owner.uid, copy.owner.gid)?;
            }
        }
        let mount_points = BTreeSet::from_iter(processes.iter().copied().flat_map(read_only_mount_points));
        mount_points
            .iter()
            .try_for_each(|(path, is_file)| self.create_empty(path, *is_file))
    }

    /// Creates an empty file or directory, unless the image has `path`.
    pub fn create_empty(&self, path: &Path, is_file: bool) -> io::Result<()> {
        self.split.copy_up(self.top, path)?;
        if !is_file {
            return self.top.mkdir_all(path, 0o755);
        }
        if !self.top.exists(path) {
            self.top.mkdir_all(path.parent().unwrap_or(path), 0o755)?;
            self.top.create(path, 0o644)?;
        }
        Ok(())
    }

    /// Copies the selected files at or below `source` to `target`. The copies do not depend on the owners, umask
    /// and modification times of the checkout.
    fn copy(&self, source: &Path, target: &Path, owner: FileOwner) -> io::Result<()> {
        if !self.selection.reaches(source) {
            return Ok(());
        }
        // If the files cannot belong to the service's user, their mode must let that user write.
        let (owner, umask) = match self.has_single_id && owner != FileOwner::ROOT {
            true => (FileOwner::ROOT, 0),
            false => (owner, 0o022),
        };
        let options = DirTreeCopyOptions {
            mode: CopyPermissionPolicy::Umask(umask),
            uid: Some(owner.uid),
            gid: Some(owner.gid),
            times: Some(FIXED_TIME),
            skip_xattrs: true,
            ..DirTreeCopyOptions::default()
        };
        self.split.copy_up(self.top, target)?;
        self.top.mkdir_all(target.parent().unwrap_or(target), 0o755)?;
        let absolute = Path::new("/").join(source);
        copy_selected(
            self.project,
            absolute,
            self.top,
            target,
            &options,
            &mut |relative, stat| {
                let path = source.join(relative);
                let descend = stat.kind() == FileKind::Dir && self.selection.reaches(&path);
                if descend {
                    self.split.copy_up(self.top, &target.join(relative))?;
                }
                Ok(CopyFilterDecision {
                    select: self.selection.contains(&path),
                    descend,
                })
            },
        )
        .map(drop)
    }
}

/// Returns the image paths of the mount points that lithos cannot create, and whether each is a file.
fn read_only_mount_points(process: &PlannedReleaseProcess) -> Vec<(PathBuf, bool)> {
    let mounts = &process.mounts;
    let image_path = |point: &Path| match enclosing_mount(mounts, point.parent()?) {
        Some((
            above,
            ReleaseMount::ProjectFiles {
                copy,
                is_writable: false,
            },
        )) => Some(copy.image_path().join(point.strip_prefix(above).ok()?)),
        None if process.info.write_mode == RootfsWriteMode::read_only => Some(point.into()),
        _ => None,
    };
    mounts
        .iter()
        .filter_map(|(point, mount)| Some((image_path(point)?, mount.is_file())))
        .collect()
}
