//! The host directories for images, volumes and caches, and the locks that protect them.
//!
//! This module reads only the directory entries that a caller requests. Opening the storage therefore takes
//! the same time regardless of the number of images.

mod cache;
mod checkout;
pub mod cross;
mod image;
mod link;
pub mod lock;
mod marker_files;
pub mod metadata;
pub mod migrate;
mod permissions;
pub mod private;
pub mod pulls;
pub mod shared_cache;
pub mod stack;
mod startup;
mod subdir;
pub mod volume_protection;
pub mod volume_seed;

pub use image::{ContainerImage, COMPACTED_PREFIX};
pub use marker_files::IGNORE_FILES;
pub use startup::ImageStartupConfig;
pub use subdir::{foreign_owner, init as init_storage_dir};

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::config::VaggaProject;
use vagga_base::failure::VaggaError;

/// The host directories in which vagga stores a project's images, volumes and caches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectStorage {
    /// The directory `PROJECT/.vagga`.
    pub vagga_dir: PathBuf,
    /// The directory that holds the project's images (`.roots`), volumes (`.volumes`) and temporary writable
    /// image copies (`.transient`). It is either `vagga_dir` or a subdirectory of the `storage-dir` setting.
    pub base: PathBuf,
    /// Prefix of the target path of each `.vagga/NAME` symlink, which points to a container's image. If the
    /// `storage-dir` setting is used, the prefix is `.lnk`, the symlink to the project's storage directory.
    /// Otherwise the prefix is empty.
    pub link_prefix: PathBuf,
    /// The cache directory: `cache-dir` if it is set, otherwise `.cache` in `base`.
    pub cache: PathBuf,
    /// The cache directory for Debian packages. If possible, this directory is shared with the user's other
    /// projects. Otherwise it is the project's regular cache directory.
    pub shared: PathBuf,
    pub stack: stack::Stack,
    /// Whether this is the storage for builds with production secrets. See [`private`].
    pub is_private: bool,
}

impl ProjectStorage {
    /// Locates the project's directories and creates them if necessary. Failures exit with code 121 and
    /// suggest a fix.
    pub fn open(project: &VaggaProject) -> Result<ProjectStorage, VaggaError> {
        ProjectStorage::open_with(project, &|name| std::env::var(name).ok())?.into_target_storage()
    }

    /// Opens the storage like `open`, but reads environment variables (for `storage-subdir-from-env-var`)
    /// through `env`.
    pub fn open_with(
        project: &VaggaProject,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<ProjectStorage, VaggaError> {
        let vagga_dir = project.root.join(".vagga");
        ensure_internal_dir(&vagga_dir)?;
        check_real_dir(&vagga_dir.join(".mnt"))?;
        let (base, link_prefix) = match &project.settings.storage_dir {
            Some(dir) => (
                subdir::find_or_create(project, &vagga_dir, dir, env)?,
                PathBuf::from(".lnk"),
            ),
            None => (vagga_dir.clone(), PathBuf::new()),
        };
        for dir in BTreeSet::from([&vagga_dir, &base]) {
            permissions::restrict_access(dir, &project.root);
        }
        marker_files::write_if_missing(&vagga_dir, &base);
        let cache = match &project.settings.cache_dir {
            Some(dir) if dir.is_dir() => dir.clone(),
            Some(dir) => return Err(missing_cache(dir)),
            None => base.join(".cache"),
        };
        Ok(ProjectStorage {
            stack: stack::Stack::open(project, base.join(".volumes"))?,
            vagga_dir,
            base,
            link_prefix,
            is_private: false,
            shared: shared_cache::user_cache_dir(&project.settings, env).unwrap_or_else(|| cache.clone()),
            cache,
        })
    }

    /// Returns the storage subdirectory `.roots`, which holds all images and running builds. It may not exist
    /// before the first build.
    pub fn roots(&self) -> PathBuf {
        self.base.join(".roots")
    }

    /// Returns the storage subdirectory `.layers`, which holds the layer cache. It may not exist.
    pub fn layers(&self) -> PathBuf {
        self.base.join(".layers")
    }

    /// Returns the directory of one version of a container. `short` is the first 8 hex digits of the version
    /// hash.
    pub fn image_dir(&self, name: &str, short: &str) -> PathBuf {
        self.roots().join(format!("{name}.{short}"))
    }

    /// Returns the storage subdirectory `.home-cache`, which may not exist. Each subdirectory `NAME.UID` in
    /// it holds the `~/.cache` of one user in one container. This directory is never shared between projects.
    pub fn home_caches(&self) -> PathBuf {
        self.base.join(".home-cache")
    }

    /// Returns the directory in which the container `name` is built. If the `versioned-build-dir` setting is
    /// enabled, the caller passes the abbreviated version hash as `short`, and it becomes part of the
    /// directory name.
    pub fn build_dir(&self, name: &str, short: Option<&str>) -> Result<PathBuf, VaggaError> {
        check_container_name(name)?;
        Ok(self.roots().join(match short {
            Some(short) => format!(".tmp.{name}.{short}"),
            None => format!(".tmp.{name}"),
        }))
    }

    /// Creates an internal directory such as `.roots`, `.cache` or `.volumes`. Fails if `path` is a symlink
    /// or a file.
    pub fn create_dir(&self, path: &Path) -> Result<(), VaggaError> {
        ensure_internal_dir(path)?;
        permissions::remove_default_acl(path);
        Ok(())
    }
}

/// Returns whether `dir`, a subdirectory of `storage-dir`, is in use by a project. That is the case if `dir`
/// contains images or a symlink back to the project.
pub fn is_project_dir(dir: &Path) -> bool {
    let images = dir.join(".roots");
    dir.join(".lnk").is_symlink() || (images.is_dir() && !images.is_symlink())
}

/// Rejects a container name that is not a single path component. Such names can come from sources other than
/// `vagga.yaml`: the command line, or the stages of a Dockerfile.
pub fn check_container_name(name: &str) -> Result<(), VaggaError> {
    if matches!(name, "" | "." | "..") || name.contains(['/', '\0']) {
        Err(fail(format!(
            "invalid container name {name:?}: it must not contain `/` or NUL, or be empty, `.` or `..`"
        )))
    } else {
        Ok(())
    }
}

/// Returns `true` if `path` is a directory and not a symlink to one.
pub fn is_real_dir(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|m| m.is_dir())
}

/// Creates one of vagga's internal directories if it is missing. Fails if `path` is a symlink or a file.
fn ensure_internal_dir(path: &Path) -> Result<(), VaggaError> {
    if check_real_dir(path)? {
        return Ok(());
    }
    match fs::DirBuilder::new().mode(0o755).create(path) {
        Ok(()) => {
            marker_files::tag_if_rebuildable(path);
            Ok(())
        }
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => check_real_dir(path).map(|_| ()),
        Err(e) => Err(path_failure("cannot create directory", path, &e)),
    }
}

/// Converts an I/O error at `path` into a `VaggaError`. If permission was denied, the error's hint names the
/// owner of the directory.
fn path_failure(action: &str, path: &Path, e: &io::Error) -> VaggaError {
    let failure = fail(format!("{action} {path:?}: {e}"));
    let existing_ancestor = path
        .ancestors()
        .find_map(|dir| Some((dir, fs::metadata(dir).ok()?.uid())));
    let current_uid = nix::unistd::geteuid().as_raw();
    match existing_ancestor
        .filter(|(_, owner)| e.kind() == io::ErrorKind::PermissionDenied && *owner != current_uid)
    {
        Some((dir, owner)) => failure.with_hint(ownership_hint(dir, owner, current_uid)),
        None => failure,
    }
}

fn ownership_hint(dir: &Path, owner: u32, current_uid: u32) -> String {
    let project = dir
        .ancestors()
        .find(|ancestor| ancestor.ends_with(".vagga"))
        .and_then(Path::parent);
    let is_own_project = fs::metadata(project.unwrap_or(dir)).is_ok_and(|m| m.uid() == current_uid);
    match owner {
        0 => {
            format!(
                "{dir:?} belongs to user 0 (root), probably because of sudo or docker; run: sudo chown -R \
                 {current_uid} {dir:?}"
            )
        }
        _ if is_own_project => {
            format!("{dir:?} belongs to user {owner}; run: sudo chown -R {current_uid} {dir:?}")
        }
        _ => format!("{dir:?} belongs to user {owner}; run vagga as that user, or work in your own clone"),
    }
}

/// Returns `true` if `path` is a directory and `false` if it does not exist. Fails for a symlink or a file.
fn check_real_dir(path: &Path) -> Result<bool, VaggaError> {
    match fs::symlink_metadata(path) {
        Ok(m) if m.is_dir() => Ok(true),
        Ok(m) => {
            let kind = if m.is_symlink() { "symlink" } else { "file" };
            Err(
                fail(format!("{path:?} must be a directory, but it is a {kind}")).with_hint(format!(
                    "remove it with `rm {path:?}`; to store images elsewhere, use the storage-dir setting"
                )),
            )
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(path_failure("cannot read", path, &e)),
    }
}

fn missing_cache(dir: &Path) -> VaggaError {
    fail(format!("cache-dir {dir:?} must exist and be a directory"))
        .with_hint(format!("run `mkdir -p {dir:?}`, or change the cache-dir setting"))
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use sys::testing::TestTempDir;
    use vagga_base::failure::exit;

    use super::*;
    use crate::config::VaggaSettings;
    use crate::testing::project;

    #[test]
    fn plain_project_keeps_everything_below_dot_vagga() {
        let t = TestTempDir::new();
        let p = project(&t, VaggaSettings::default());
        let s = ProjectStorage::open(&p).unwrap();
        assert_eq!(s.base, p.root.join(".vagga"));
        assert_eq!(s.cache, p.root.join(".vagga/.cache"));
        assert_eq!(
            s.image_dir("v3.15", "0123abcd"),
            p.root.join(".vagga/.roots/v3.15.0123abcd")
        );
    }

    #[test]
    fn linked_vagga_dir_is_refused() {
        let t = TestTempDir::new();
        let p = project(&t, VaggaSettings::default());
        symlink("/tmp", p.root.join(".vagga")).unwrap();
        let e = ProjectStorage::open(&p).unwrap_err();
        assert_eq!(e.exit, exit::LAUNCHER);
        assert!(e.report().contains("remove it with `rm"), "{e}");
    }

    #[test]
    fn file_in_place_of_mnt_is_refused() {
        let t = TestTempDir::new();
        let p = project(&t, VaggaSettings::default());
        fs::create_dir(p.root.join(".vagga")).unwrap();
        fs::write(p.root.join(".vagga/.mnt"), "").unwrap();
        assert!(ProjectStorage::open(&p).unwrap_err().to_string().contains(".mnt"));
    }

    #[test]
    fn cache_dir_must_exist() {
        let t = TestTempDir::new();
        let dir = t.0.join("cache");
        let p = project(
            &t,
            VaggaSettings {
                cache_dir: Some(dir.clone()),
                ..VaggaSettings::default()
            },
        );
        let e = ProjectStorage::open(&p).unwrap_err();
        assert!(
            e.message.contains("must exist") && e.message.contains("cache-dir"),
            "{e}"
        );
        fs::create_dir(&dir).unwrap();
        assert_eq!(ProjectStorage::open(&p).unwrap().cache, dir);
    }

    #[test]
    fn container_names_cannot_leave_the_storage() {
        let t = TestTempDir::new();
        let s = ProjectStorage::open(&project(&t, VaggaSettings::default())).unwrap();
        for name in ["x/../../../pictures", "/etc", "..", ""] {
            let image = ContainerImage {
                name: name.into(),
                dir: s.roots().join("x.00000001"),
            };
            for error in [
                s.build_dir(name, None).unwrap_err(),
                s.set_current(&image).unwrap_err(),
            ] {
                assert!(
                    error.message.contains("invalid container name"),
                    "{name}: {error}"
                );
            }
        }
    }

    #[test]
    fn no_backup_tag_is_written_through_a_link() {
        let t = TestTempDir::new();
        let p = project(&t, VaggaSettings::default());
        let pictures = t.0.join("pictures");
        fs::create_dir(&pictures).unwrap();
        fs::create_dir(p.root.join(".vagga")).unwrap();
        for name in [".roots", ".layers", ".cache", ".home-cache"] {
            symlink(&pictures, p.root.join(".vagga").join(name)).unwrap();
        }
        ProjectStorage::open(&p).unwrap();
        assert_eq!(fs::read_dir(&pictures).unwrap().count(), 0);
    }

    #[test]
    fn chown_is_suggested_only_in_the_users_own_project() {
        let t = TestTempDir::new();
        let dir = t.0.join(".vagga/.roots");
        let project_owner = fs::metadata(&t.0).unwrap().uid();
        assert!(ownership_hint(&dir, 4711, project_owner).contains("chown"));
        assert!(!ownership_hint(&dir, 4711, project_owner + 1).contains("chown"));
    }
}
