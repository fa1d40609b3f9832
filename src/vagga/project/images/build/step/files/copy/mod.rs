//! The `!Copy` build step, and the file copying helpers that other steps share.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use common::config::schema::{ABSOLUTE, ConfigValueSchema};
use sys::fs::{
    CopyFilterDecision, CopyPermissionPolicy, DirTreeCopyOptions, DirTreeCopyStats, FileKind,
    FileStatMetadata, FileTimestamp, copy_selected,
};
use sys::path::ConfinedRootDir;
use vagga_base::selection::{
    BuildStepFileFilter, CompiledFileFilter, FilteredDirWalkError, is_transient, walk,
};

use crate::config::VaggaProject;
use crate::dockerfile::release_context::ProductionFile;
use crate::dockerfile::sources::normalize;
use crate::images::build::incremental_copy;
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};
use crate::images::version::strip_work_prefix;
use crate::images::version::tree::{FileAttributesToHash, FileTreeToHash, link_target};

/// Access and modification time given to copied files, so that images do not depend on when the project was
/// checked out.
pub const FIXED_TIME: FileTimestamp = FileTimestamp { sec: 1, nsec: 0 };

/// Schema of the `umask` key, limited to the permission bits that a umask can clear.
const UMASK: ConfigValueSchema = ConfigValueSchema::Mode { max: 0o777 };

keys! {
    /// Copies a file or directory into the container, preserving hard links. With `preserve-permissions`,
    /// extended attributes are preserved too.
    pub struct CopyStep {
        /// File or directory to copy. Project files are under `/work`; other paths refer to the container.
        source: PathBuf,
        /// Destination path in the container.
        path: PathBuf as ABSOLUTE,
        /// User ID that owns the copied files. Defaults to the owner of each source file.
        owner_uid: Option<u32>,
        /// Group ID of the copied files. Defaults to the group of each source file.
        owner_gid: Option<u32>,
        /// Permission bits to clear on the copied files.
        umask: u32 as UMASK = 0o002,
        /// Preserves the original permissions and ignores `umask`.
        preserve_permissions: bool,
        /// Preserves timestamps. Otherwise, all copied files get the same fixed timestamp.
        preserve_times: bool,
        ..filter: BuildStepFileFilter,
    }
}

impl BuildStep for CopyStep {
    /// Adds the step's options to the container's version hash. If the source is in the project directory
    /// (`/work`), also adds the contents of the copied files.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        match strip_work_prefix(&self.source) {
            Some(relative) => self.hash_files(e, relative)?,
            None => self.hash_options(e),
        }
        if self.preserve_times {
            e.field("preserve_times", true);
        }
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        if self.names_production_file(b.project) {
            return self.write_production_files(b);
        }
        let source = self.resolved_source(b)?;
        // A release's own checkout needs no filter, and has the files that earlier steps have generated.
        let top = strip_work_prefix(&source).filter(|_| b.release_checkout.is_none());
        let selection = self.selection(b.project, top).map_err(VaggaError::new)?;
        if let Some(warning) = selection.warning() {
            b.progress.warn(warning);
        }
        let stats = self.copy_files(b, &source, &selection);
        let stats = stats.map_err(|e| {
            let in_project = self.source.is_relative() && b.project.root.join(&self.source).exists();
            let suggested_source = Path::new("/work").join(&self.source);
            if in_project {
                e.with_hint(format!(
                    "the project is mounted at /work; use `source: {}`",
                    suggested_source.display()
                ))
            } else {
                e
            }
        })?;
        warn_about_skipped(b, &stats);
        if self.preserve_times {
            let newest = &mut b.state.newest_preserved_time;
            let mut track_newest_mtime =
                |_: &Path, stat: &FileStatMetadata| -> Result<(), FilteredDirWalkError> {
                    *newest = stat.mtime.sec.max(*newest);
                    Ok(())
                };
            walk(&b.root, &source, &selection, &mut track_newest_mtime)
                .map_err(|e| VaggaError::new(e.to_string()))?;
        }
        self.write_production_files(b)
    }

    /// Returns the implementation revision, which is part of the layer cache key so that layers cached by
    /// older vagga versions are not reused. Those versions did not preserve file timestamps later than the
    /// `source-date-epoch` setting.
    fn revision(&self) -> u32 {
        u32::from(self.preserve_times)
    }

    fn title(&self) -> String {
        self.source.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        strip_work_prefix(&self.source)
            .map(Path::to_path_buf)
            .into_iter()
            .collect()
    }

    fn accepts_symlinks(&self) -> bool {
        true
    }

    fn never_writes_to_project(&self) -> bool {
        !self.path.starts_with("/work")
    }
}

/// Returns the target of `source` if it is a symlink to a file or directory in the project. Symlinks into the
/// `.vagga` directory, which holds container images, are not followed.
fn project_symlink_target(project: &ConfinedRootDir, source: &Path) -> Option<PathBuf> {
    link_target(project, source).filter(|target| !target.starts_with(".vagga"))
}

impl CopyStep {
    /// Returns the path below the source of the project file `path`, if the step selects it. It need not exist.
    pub fn select<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        let relative = path
            .strip_prefix(normalize(strip_work_prefix(&self.source)?))
            .ok()?;
        let filter = CompiledFileFilter::new(&self.filter).ok()?;
        let mut parents = relative
            .ancestors()
            .skip(1)
            .filter(|dir| dir.file_name().is_some());
        let is_selected = relative.file_name().is_none()
            || parents.all(|dir| filter.decide(&dir.to_string_lossy(), true).descend)
                && filter.decide(&relative.to_string_lossy(), false).select;
        is_selected.then_some(relative)
    }

    /// Returns the filter for the source, whose project path is `top`.
    fn selection(&self, project: &VaggaProject, top: Option<&Path>) -> Result<CompiledFileFilter, String> {
        let filter = CompiledFileFilter::new(&self.filter)?;
        let Some(top) = top.map(normalize) else {
            return Ok(filter);
        };
        let everything = project
            .release
            .restrict(CompiledFileFilter::from_rules(&[])?, &top);
        if !everything.may_select_source(false) {
            return Err(format!(
                "{top:?} is not in the release, which has only tracked files; run `git add`, or list the path under \
                 `include` in the deploy file"
            ));
        }
        Ok(project.release.restrict(filter, &top))
    }

    /// Returns the selected production files, with their paths below the source.
    fn production_files<'a>(&self, project: &'a VaggaProject) -> Vec<(&'a Path, &'a ProductionFile)> {
        let files = project.release.env_files().iter();
        Vec::from_iter(files.filter_map(|(path, file)| Some((self.select(path)?, file))))
    }

    fn names_production_file(&self, project: &VaggaProject) -> bool {
        let files = self.production_files(project);
        files.iter().any(|(relative, _)| relative.file_name().is_none())
    }

    fn write_production_files(&self, b: &ImageBuilder) -> Result<(), VaggaError> {
        for (relative, file) in self.production_files(b.project) {
            let path = PathBuf::from_iter(self.path.iter().chain(relative));
            let text = file.text_for(b.storage.is_private)?;
            let (uid, gid) = (self.owner_uid.unwrap_or(0), self.owner_gid.unwrap_or(0));
            create_parent_dirs(&b.root, &path)?;
            b.root
                .remove_all(&path)
                .and_then(|()| b.root.create(&path, 0o666 & !self.umask)?.write_all(text))
                .and_then(|()| b.root.chown(&path, uid, gid))
                .with_path("write", &path)?;
        }
        Ok(())
    }

    fn copy_files(
        &self,
        b: &mut ImageBuilder,
        source: &Path,
        selection: &CompiledFileFilter,
    ) -> Result<DirTreeCopyStats, VaggaError> {
        b.root.lstat(source).with_path("read", source)?;
        create_parent_dirs(&b.root, &self.path)?;
        let mut select = |path: &Path, stat: &FileStatMetadata| filter_entry(selection, path, stat);
        incremental_copy::copy(b, None, source, &self.path, &self.options(), &mut select)
            .with_path(&format!("copy {source:?} to"), &self.path)
    }

    /// Returns the path in the container to copy from. Like `cp`, follows a source that is a symlink within
    /// the project.
    fn resolved_source(&self, b: &mut ImageBuilder) -> Result<PathBuf, VaggaError> {
        let Some(relative) = strip_work_prefix(&self.source) else {
            return Ok(self.source.clone());
        };
        let project = ConfinedRootDir::open(&b.project.root).with_path("open", &b.project.root)?;
        if let Some(target) = project_symlink_target(&project, relative) {
            return Ok(Path::new("/work").join(target));
        }
        if let Ok(target) = project.read_link(relative) {
            b.progress.warn(&format!(
                "{:?} is copied as a symbolic link because its target {target:?} is not a file in the \
                 project; to copy the contents instead, move the target into the project",
                self.source
            ));
        }
        Ok(self.source.clone())
    }

    fn hash_files(&self, e: &mut VersionHashInputEncoder, relative: &Path) -> Result<(), VersionHashError> {
        for (path, file) in self.production_files(e.project) {
            e.path("production file", path);
            e.field("identity", &file.identity);
        }
        if self.names_production_file(e.project) {
            self.hash_options(e);
            return Ok(());
        }
        let project = e.project_root()?;
        let target = project_symlink_target(&project, relative);
        let selection = self.selection(e.project, target.as_deref().or(Some(relative)));
        let selection = selection.map_err(VersionHashError::failed)?;
        let tree = FileTreeToHash {
            root: &project,
            source: target.as_deref().unwrap_or(relative),
            hashed_path: self.source.clone(),
            uses_digests: false,
            attributes: FileAttributesToHash::ModeAndOwner {
                umask: (!self.preserve_permissions).then_some(self.umask),
                uid: self.owner_uid,
                gid: self.owner_gid,
            },
        };
        tree.hash(e, &selection)?;
        e.path("path", &self.path);
        Ok(())
    }

    fn hash_options(&self, e: &mut VersionHashInputEncoder) {
        e.path("source", &self.source);
        e.path("path", &self.path);
        e.field("preserve_permissions", self.preserve_permissions);
        if !self.preserve_permissions {
            e.opt("owner_uid", &self.owner_uid);
            e.opt("owner_gid", &self.owner_gid);
            e.field("umask", self.umask);
        }
    }

    fn options(&self) -> DirTreeCopyOptions {
        DirTreeCopyOptions {
            mode: if self.preserve_permissions {
                CopyPermissionPolicy::Keep
            } else {
                CopyPermissionPolicy::Umask(self.umask)
            },
            uid: self.owner_uid,
            gid: self.owner_gid,
            ignore_chown_errors: true,
            times: (!self.preserve_times).then_some(FIXED_TIME),
            skip_xattrs: !self.preserve_permissions,
            reject_special_files: true,
            ..DirTreeCopyOptions::default()
        }
    }
}

/// Copies the files under `source` that match `selection` to `target`.
pub fn copy(
    from: &ConfinedRootDir,
    source: &Path,
    to: &ConfinedRootDir,
    target: &Path,
    options: &DirTreeCopyOptions,
    selection: &CompiledFileFilter,
) -> Result<DirTreeCopyStats, VaggaError> {
    from.lstat(source).with_path("read", source)?;
    create_parent_dirs(to, target)?;
    let mut select = |path: &Path, stat: &FileStatMetadata| filter_entry(selection, path, stat);
    copy_selected(from, source, to, target, options, &mut select)
        .map_err(|e| VaggaError::io(&format!("copy {source:?} to"), target, &e))
}

/// Creates the missing parent directories of `target`.
pub fn create_parent_dirs(root: &ConfinedRootDir, target: &Path) -> Result<(), VaggaError> {
    let Some(parent) = target.parent() else {
        return Ok(());
    };
    match root.stat(parent) {
        Ok(stat) if stat.kind() == FileKind::Dir => Ok(()),
        Ok(_) => Err(VaggaError::new(format!(
            "cannot create {target:?}: {parent:?} is not a directory; choose another destination, or remove \
             that file in an earlier step"
        ))),
        Err(_) => root
            .mkdir_all(parent, 0o755)
            .with_path("create directory", parent),
    }
}

fn filter_entry(
    selection: &CompiledFileFilter,
    path: &Path,
    stat: &FileStatMetadata,
) -> io::Result<CopyFilterDecision> {
    let Some(text) = path.to_str() else {
        let message = format!("the file name {path:?} is not valid UTF-8; rename the file");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    };
    if is_transient(path, stat) {
        return Ok(CopyFilterDecision::NONE);
    }
    let decision = selection.decide(text, stat.kind() == FileKind::Dir);
    Ok(CopyFilterDecision {
        select: decision.select,
        descend: decision.descend,
    })
}

/// Warns about file owners, device nodes and extended attributes that could not be copied.
pub fn warn_about_skipped(b: &mut ImageBuilder, stats: &DirTreeCopyStats) {
    let losses = [
        (
            stats.skipped_owners,
            "file owners could not be set",
            "if the owners matter, add their IDs to the container's `uids` and `gids` in vagga.yaml",
        ),
        (
            stats.skipped_devices,
            "device nodes could not be created",
            "no action is usually needed, because containers get their own /dev",
        ),
        (
            stats.skipped_xattrs,
            "extended attributes could not be set",
            "no action is needed unless a program relies on them, for example for file capabilities",
        ),
    ];
    for (count, description, advice) in losses {
        if count > 0 {
            b.progress.warn(&format!(
                "{count} {description} while copying files into the image; {advice}"
            ));
        }
    }
}

#[cfg(test)]
mod tests;
