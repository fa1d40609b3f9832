//! The `!Build` build step.

use std::io;
use std::path::{Path, PathBuf};

use crate::config::schema::ABSOLUTE;
use crate::sys::fs::{CopyOptions, Kind};
use crate::sys::path::Root;
use crate::vagga::build::mounts::{MountSource, Mounted};
use crate::vagga::build::step::files::copy::{copy, make_parent, report, FIXED_TIME};
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, IoContext, VersionError};
use crate::vagga::selection::Selection;
use crate::vagga::version::tree::{Attributes, Tree};

keys! {
    /// Copies or mounts files from another container, which is built first (a multi-stage build).
    pub struct Build {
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

impl BuildStep for Build {
    /// Hashes the source container's steps or, with `content-hash`, the files that are taken from its image.
    ///
    /// For compatibility with existing hashes, `source` and `path` are normally not hashed. They are hashed
    /// together with `rules` if there are any, because nothing else distinguishes two selections from the
    /// same container.
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        if self.content_hash {
            return self.hash_files(e);
        }
        e.steps_of(&self.container)?;
        if !self.rules.is_empty() {
            e.path("source", &self.source);
            e.opt_path("path", &self.path);
            e.list("rules", &self.rules);
        }
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        let image = b.image(&self.container)?;
        let _held = b.storage.use_image(&image);
        let path = image.root();
        let from = Root::open(&path).at("open", &path)?;
        match (&self.path, &self.temporary_mount) {
            (Some(target), _) => self.copy_from(b, &from, target),
            (None, Some(target)) => self.mount_at(b, target),
            (None, None) => Err(Failure::new(
                "!Build requires either `path` (to copy the files) or `temporary-mount` (to mount them)",
            )),
        }
    }

    fn title(&self) -> String {
        self.container.clone()
    }

    fn container(&self) -> Option<&str> {
        Some(&self.container)
    }
}

impl Build {
    fn hash_files(&self, e: &mut Encoder) -> Result<(), VersionError> {
        if self.temporary_mount.is_some() && self.path.is_none() {
            return Err(VersionError::failed(
                "`content-hash` is not supported with `temporary-mount`; remove it, or copy the files with \
                 `path` instead",
            ));
        }
        let (version, root) = e.image(&self.container)?;
        let shown = Path::new("/vagga/base/.roots").join(version).join("root");
        let below = self.source.strip_prefix("/").unwrap_or(&self.source);
        let selection = Selection::from_rules(&self.rules).map_err(VersionError::failed)?;
        let tree = Tree {
            root: &root,
            source: &self.source,
            shown: match below.as_os_str().is_empty() {
                true => shown,
                false => shown.join(below),
            },
            attributes: Attributes::Result {
                umask: None,
                uid: None,
                gid: None,
            },
        };
        tree.hash(e, &selection)?;
        e.opt_path("path", &self.path);
        Ok(())
    }

    fn copy_from(&self, b: &mut Builder, from: &Root, target: &Path) -> Result<(), Failure> {
        let selection = Selection::from_rules(&self.rules).map_err(Failure::new)?;
        if let Some(warning) = selection.warning() {
            b.progress.warn(warning);
        }
        let options = CopyOptions {
            tolerate_owner: true,
            times: Some(FIXED_TIME),
            ..CopyOptions::default()
        };
        let stats = copy(from, &self.source, &b.root, target, &options, &selection)?;
        report(b, &stats);
        Ok(())
    }

    fn mount_at(&self, b: &mut Builder, target: &Path) -> Result<(), Failure> {
        if !self.rules.is_empty() {
            return Err(Failure::new(
                "`rules` are not supported with `temporary-mount`; remove them, or copy the files with \
                 `path` instead",
            ));
        }
        if self.content_hash {
            return Err(Failure::new(
                "`content-hash` is not supported with `temporary-mount`; remove it, or copy the files with \
                 `path` instead",
            ));
        }
        make_parent(&b.root, target)?;
        match b.root.mkdir(target, 0o755) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                if b.root.stat(target).at("read", target)?.kind() != Kind::Dir {
                    return Err(Failure::new(format!(
                        "{target:?} exists but is not a directory; choose another `temporary-mount` \
                         path, or remove the file in an earlier step"
                    )));
                }
            }
            done => {
                done.at("create directory", target)?;
                b.made.push(target.to_path_buf());
            }
        }
        b.mount_again(Mounted {
            at: target.to_path_buf(),
            source: MountSource::Image {
                container: self.container.clone(),
                source: self.source.clone(),
            },
        })
    }
}
