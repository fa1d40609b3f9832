//! The `!Build` build step, which copies or mounts files from another container's image.

use std::io;
use std::path::{Path, PathBuf};

use common::config::schema::ABSOLUTE;
use sys::fs::{DirTreeCopyOptions, FileKind};
use sys::path::ConfinedRootDir;
use vagga_base::selection::CompiledFileFilter;

use crate::images::build::mounts::{BuildMountSource, BuildTimeMount};
use crate::images::build::step::files::copy::{FIXED_TIME, copy, create_parent_dirs, warn_about_skipped};
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};
use crate::images::version::tree::{FileAttributesToHash, FileTreeToHash};

keys! {
    /// Copies or mounts files from another container, which is built first (a multi-stage build).
    pub struct CopyFromContainerStep {
        /// Name of the source container.
        container: String,
        /// File or directory in the source container.
        source: PathBuf as ABSOLUTE = "/",
        /// Destination path in this container.
        path: Option<PathBuf> as ABSOLUTE,
        /// Mounts the source at this path until the build ends, instead of copying it.
        temporary_mount: Option<PathBuf> as ABSOLUTE,
        /// Glob patterns of the files to copy. A leading `!` excludes files. Without rules, everything is
        /// copied.
        rules: Vec<String>,
        /// Computes the version hash from the copied files instead of the source container's build steps.
        content_hash: bool,
    }
}

impl BuildStep for CopyFromContainerStep {
    /// Adds the build steps of the source container to the version hash. With the `content-hash` option, adds
    /// the files that are taken from its image instead.
    ///
    /// The options `source` and `path` are normally not hashed, so that existing images keep their versions.
    /// If the step has file selection `rules`, then `source`, `path` and `rules` are all hashed. Nothing else
    /// would distinguish two steps that select different files from the same container.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        if self.content_hash {
            return self.hash_files(e);
        }
        e.container_steps(&self.container)?;
        if !self.rules.is_empty() {
            e.path("source", &self.source);
            e.opt_path("path", &self.path);
            e.list("rules", &self.rules);
        }
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let image = b.image(&self.container)?;
        let _image_guard = b.storage.use_image(&image);
        let path = image.root();
        let from = ConfinedRootDir::open(&path).with_path("open", &path)?;
        match (&self.path, &self.temporary_mount) {
            (Some(target), _) => self.copy_from(b, &from, target),
            (None, Some(target)) => self.mount_at(b, target),
            (None, None) => Err(VaggaError::new(
                "!Build requires either `path` (to copy the files) or `temporary-mount` (to mount them)",
            )),
        }
    }

    fn title(&self) -> String {
        self.container.clone()
    }
}

impl CopyFromContainerStep {
    fn hash_files(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        if self.temporary_mount.is_some() && self.path.is_none() {
            return Err(VersionHashError::failed(
                "`content-hash` is not supported with `temporary-mount`; remove it, or copy the files with \
                 `path` instead",
            ));
        }
        let (version, root) = e.image(&self.container)?;
        let hashed_path = Path::new("/vagga/base/.roots").join(version).join("root");
        let relative_source = self.source.strip_prefix("/").unwrap_or(&self.source);
        let selection = CompiledFileFilter::from_rules(&self.rules).map_err(VersionHashError::failed)?;
        let tree = FileTreeToHash {
            root: &root,
            source: &self.source,
            hashed_path: if relative_source.as_os_str().is_empty() {
                hashed_path
            } else {
                hashed_path.join(relative_source)
            },
            uses_digests: false,
            attributes: FileAttributesToHash::ModeAndOwner {
                umask: None,
                uid: None,
                gid: None,
            },
        };
        tree.hash(e, &selection)?;
        e.opt_path("path", &self.path);
        Ok(())
    }

    fn copy_from(
        &self,
        b: &mut ImageBuilder,
        from: &ConfinedRootDir,
        target: &Path,
    ) -> Result<(), VaggaError> {
        let selection = CompiledFileFilter::from_rules(&self.rules).map_err(VaggaError::new)?;
        if let Some(warning) = selection.warning() {
            b.progress.warn(warning);
        }
        let options = DirTreeCopyOptions {
            ignore_chown_errors: true,
            times: Some(FIXED_TIME),
            ..DirTreeCopyOptions::default()
        };
        let stats = copy(from, &self.source, &b.root, target, &options, &selection)?;
        warn_about_skipped(b, &stats);
        Ok(())
    }

    fn mount_at(&self, b: &mut ImageBuilder, target: &Path) -> Result<(), VaggaError> {
        if !self.rules.is_empty() {
            return Err(VaggaError::new(
                "`rules` are not supported with `temporary-mount`; remove them, or copy the files with \
                 `path` instead",
            ));
        }
        if self.content_hash {
            return Err(VaggaError::new(
                "`content-hash` is not supported with `temporary-mount`; remove it, or copy the files with \
                 `path` instead",
            ));
        }
        create_parent_dirs(&b.root, target)?;
        match b.root.mkdir(target, 0o755) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                if b.root.stat(target).with_path("read", target)?.kind() != FileKind::Dir {
                    return Err(VaggaError::new(format!(
                        "{target:?} exists but is not a directory; choose another `temporary-mount` \
                         path, or remove the file in an earlier step"
                    )));
                }
            }
            result => {
                result.with_path("create directory", target)?;
                b.created_mount_points.push(target.to_path_buf());
            }
        }
        b.add_mount(BuildTimeMount {
            mount_point: target.to_path_buf(),
            source: BuildMountSource::Image {
                container: self.container.clone(),
                source: self.source.clone(),
            },
        })
    }
}
