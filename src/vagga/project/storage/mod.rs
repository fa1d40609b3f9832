//! The host directories for images, volumes and caches, and the locks that protect them.
//!
//! Each checkout has a *storage directory* in the storage root, which is `~/.local/share/vagga` or `storage-dir`. It
//! holds the checkout's volumes and services. The worktrees of a repository keep their images, layers and caches
//! together, in the storage directory of the first one. The checkout itself has only symlinks, in `.vagga`.

mod cache;
mod checkout;
pub mod cross;
mod image;
mod links;
pub mod lock;
mod marker_files;
pub mod masking;
pub mod metadata;
pub mod migrate;
mod open;
pub mod other_directory;
mod permissions;
pub mod private;
pub mod pulls;
mod record;
pub mod root;
pub mod shared_cache;
pub mod stack;
mod startup;
mod subdir;
pub mod volume_seed;

pub use image::{COMPACTED_PREFIX, ContainerImage};
pub use record::StorageDir;
pub use startup::ImageStartupConfig;
pub use subdir::init as init_storage_dir;

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use vagga_base::failure::VaggaError;
use vagga_base::platform::CROSS_DIR_PREFIX;

pub const VAGGA_DIR: &str = ".vagga";
pub const VOLUMES_DIR: &str = ".volumes";

/// The host directories in which vagga stores a project's images, volumes and caches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectStorage {
    /// The directory `PROJECT/.vagga`. It has links to the storage, and a few small files.
    pub vagga_dir: PathBuf,
    /// The checkout's storage directory, with its volumes (`.volumes`) and the files of its services.
    pub base: PathBuf,
    /// The storage directory with the images (`.roots`) and layers (`.layers`). Other worktrees may use it too.
    pub images: PathBuf,
    /// The directory with a symlink to the current image of each container.
    pub links: PathBuf,
    /// The cache directory: `cache-dir` if it is set, otherwise `.cache` in `images`.
    pub cache: PathBuf,
    /// The cache directory for Debian packages. If possible, this directory is shared with the user's other
    /// projects. Otherwise it is the project's regular cache directory.
    pub shared: PathBuf,
    pub stack: stack::Stack,
    /// Whether this is the storage for builds with production secrets. See [`private`].
    pub is_private: bool,
    /// The layer cache from which a private storage imports.
    pub public_layers: Option<PathBuf>,
}

impl ProjectStorage {
    /// Returns a storage that keeps everything in `dir`.
    pub fn in_dir(dir: PathBuf) -> ProjectStorage {
        ProjectStorage {
            vagga_dir: dir.clone(),
            base: dir.clone(),
            links: dir.clone(),
            cache: dir.join(".cache"),
            shared: dir.join(".cache"),
            images: dir,
            stack: stack::Stack::default(),
            is_private: false,
            public_layers: None,
        }
    }

    /// Returns the storage subdirectory `.roots`, which holds all images and running builds. It may not exist
    /// before the first build.
    pub fn roots(&self) -> PathBuf {
        self.images.join(".roots")
    }

    /// Returns the storage subdirectory `.layers`, which holds the layer cache. It may not exist.
    pub fn layers(&self) -> PathBuf {
        self.images.join(".layers")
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

/// Returns whether `dir`, a subdirectory of the storage root, is a storage directory.
pub fn is_project_dir(dir: &Path) -> bool {
    dir.join(record::RECORD_FILE).is_file() || migrate::is_unrecorded_storage_dir(dir)
}

/// Returns whether the worktrees of a repository share this entry of a storage directory.
fn is_image_entry(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    matches!(&*name, ".roots" | ".layers" | ".cache" | ".git-readers") || name.starts_with(CROSS_DIR_PREFIX)
}

/// Returns whether other worktrees still need this entry after the storage directory's own checkout is gone.
pub fn outlives_checkout(path: &Path) -> bool {
    is_image_entry(path) || path.ends_with(links::CHECKOUTS_DIR) || path.ends_with(record::RECORD_FILE)
}

/// Returns whether both paths resolve to the same directory.
fn same_dir(a: &Path, b: &Path) -> bool {
    a == b
        || matches!((fs::metadata(a), fs::metadata(b)), (Ok(a), Ok(b))
            if a.dev() == b.dev() && a.ino() == b.ino())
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
        .find(|ancestor| ancestor.ends_with(VAGGA_DIR))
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
    fn linked_vagga_dir_is_refused() {
        let t = TestTempDir::new();
        let p = project(&t, VaggaSettings::default());
        symlink("/tmp", p.root.join(".vagga")).unwrap();
        let e = ProjectStorage::open(&p).unwrap_err();
        assert_eq!(e.exit, exit::LAUNCHER);
        assert!(e.report().contains("remove it with `rm"), "{e}");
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
        let storage = ProjectStorage::open(&p).unwrap();
        for name in [".roots", ".layers", ".cache", ".home-cache"] {
            symlink(&pictures, storage.images.join(name)).unwrap();
        }
        fs::remove_dir_all(&storage.vagga_dir).unwrap();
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
