//! The mounts of a deployed process, and their entries in the container file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use common::lithos_config::checkout::FileTree;
use common::lithos_config::container::{
    CheckoutConfig, FileVolumeConfig, ImageVolumeConfig, LithosVolumeConfig, PersistentVolumeConfig,
    ScratchVolumeConfig,
};
use vagga_project::config::{ServiceSpec, VaggaVolumeConfig};

use super::translate::escape_variable_syntax;
use crate::secret_reference;

/// lithos hides `/.lithos`, so a service sees only the project files that it mounts.
const PROJECT_COPIES_DIR: &str = "/.lithos/project";
/// The copies of checkouts are separate, because the others can contain mount points and placeholders.
const CHECKOUT_COPIES_DIR: &str = "/.lithos/checkout";

/// The mounts of a process by mount point.
pub type ReleaseMounts = BTreeMap<PathBuf, ReleaseMount>;

/// A mount in production. Only a `Volume` keeps changes after a release has replaced the instance.
#[derive(Clone)]
pub enum ReleaseMount {
    Volume(ReleaseVolume),
    ProjectFiles {
        copy: ProjectCopy,
        is_writable: bool,
    },
    /// A writable view of the image's own directory at the mount point.
    ImageFiles,
    /// An empty directory on disk.
    Scratch,
    /// A file with the value of the secret variable `id`.
    SecretFile {
        id: String,
        is_private: bool,
    },
    /// The production version of the project file `path`, which consists of the secret variables `ids`.
    EnvFile {
        path: String,
        ids: Vec<String>,
    },
    /// A volume that is exported as by `to_lithos`, such as a tmpfs.
    Unchanged(VaggaVolumeConfig),
}

#[derive(Clone)]
pub struct ReleaseVolume {
    /// The volume's name, optionally followed by `/` and a path in that volume.
    pub path: String,
    /// The owner of a new volume without a seed.
    pub owner: FileOwner,
    pub seed: Option<VolumeSeed>,
    pub is_read_only: bool,
    pub checkout: Option<Box<CheckoutMount>>,
}

/// Makes a volume a checkout, or a directory of one. The image has the files of the whole checkout in both cases.
#[derive(Clone)]
pub struct CheckoutMount {
    /// The volume path of the whole checkout.
    pub volume: String,
    pub copy: ProjectCopy,
    pub files: Rc<FileTree>,
    pub revision: String,
    /// The mounted directory of the checkout.
    pub subdir: PathBuf,
    pub is_pinned: bool,
    /// The paths in the checkout that a read-only mount needs for other mounts, and whether each is a file.
    pub mount_points: BTreeMap<PathBuf, bool>,
    /// For a job, the mount point of each service whose files a new checkout must have.
    pub writers: BTreeMap<String, PathBuf>,
}

impl CheckoutMount {
    pub fn is_whole(&self) -> bool {
        self.subdir.as_os_str().is_empty()
    }

    fn to_config(&self) -> CheckoutConfig {
        let escaped = |path: &Path| PathBuf::from(escape_variable_syntax(&path.to_string_lossy()));
        let mount_points = |are_files: bool| {
            let points = self
                .mount_points
                .iter()
                .filter(|(_, is_file)| **is_file == are_files);
            points.map(|(path, _)| escaped(path)).collect()
        };
        CheckoutConfig {
            path: format!("/{}", self.volume).into(),
            source: self.copy.image_path(),
            revision: self.revision.clone(),
            pin: self.is_pinned,
            mount_dirs: mount_points(false),
            mount_files: mount_points(true),
            inherit_from: self
                .writers
                .iter()
                .map(|(name, point)| (name.clone(), escaped(point)))
                .collect(),
        }
    }
}

/// The initial contents of an empty volume.
#[derive(Clone)]
pub enum VolumeSeed {
    /// The image's directory at the mount point.
    Image,
    Project(ProjectCopy),
}

/// A copy of a project file or directory in the image. It is empty if the release has no files at `source`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProjectCopy {
    pub source: PathBuf,
    pub owner: FileOwner,
    pub is_file: bool,
    pub is_checkout: bool,
}

impl ProjectCopy {
    pub fn image_path(&self) -> PathBuf {
        let dir = match self.is_checkout {
            true => CHECKOUT_COPIES_DIR.into(),
            false => format!("{PROJECT_COPIES_DIR}/{}.{}", self.owner.uid, self.owner.gid),
        };
        Path::new(&dir).iter().chain(&self.source).collect()
    }
}

/// A user and a group inside a container.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileOwner {
    pub uid: u32,
    pub gid: u32,
}

impl FileOwner {
    pub const ROOT: FileOwner = FileOwner { uid: 0, gid: 0 };

    pub fn of(info: &ServiceSpec) -> FileOwner {
        FileOwner {
            uid: info.user_id,
            gid: info.group_id,
        }
    }
}

/// Returns the innermost mount that contains `path`.
pub fn enclosing_mount<'a>(
    mounts: &'a ReleaseMounts,
    path: &Path,
) -> Option<(&'a PathBuf, &'a ReleaseMount)> {
    path.ancestors().find_map(|above| mounts.get_key_value(above))
}

impl ReleaseMount {
    /// Returns the project files that the image needs for this mount.
    pub fn project_copy(&self) -> Option<&ProjectCopy> {
        match self {
            ReleaseMount::ProjectFiles { copy, .. }
            | ReleaseMount::Volume(ReleaseVolume {
                seed: Some(VolumeSeed::Project(copy)),
                ..
            }) => Some(copy),
            _ => self.checkout().map(|checkout| &checkout.copy),
        }
    }

    pub fn checkout(&self) -> Option<&CheckoutMount> {
        match self {
            ReleaseMount::Volume(volume) => volume.checkout.as_deref(),
            _ => None,
        }
    }

    /// Returns the project path whose tracked files each release provides at the mount point.
    pub fn code_source(&self) -> Option<PathBuf> {
        match self {
            ReleaseMount::ProjectFiles { copy, .. } => Some(copy.source.clone()),
            _ => self
                .checkout()
                .map(|checkout| checkout.copy.source.iter().chain(&checkout.subdir).collect()),
        }
    }

    pub fn is_file(&self) -> bool {
        matches!(
            self,
            ReleaseMount::SecretFile { .. } | ReleaseMount::EnvFile { .. }
        ) || self.project_copy().is_some_and(|copy| copy.is_file)
    }

    /// Returns the entry of `volumes` for this mount at `point`. `translate` handles an `Unchanged` volume.
    pub(super) fn to_volume(
        &self,
        point: &Path,
        translate: impl FnOnce(&VaggaVolumeConfig) -> Option<LithosVolumeConfig>,
    ) -> Option<LithosVolumeConfig> {
        let path = self.project_copy().map_or(point.into(), ProjectCopy::image_path);
        let secret_file = |ids: &[String], mode, writable| {
            let markers = String::from_iter(ids.iter().map(|id| secret_reference::marker(id)));
            let content = escape_variable_syntax(&markers);
            LithosVolumeConfig::File(FileVolumeConfig {
                content,
                mode,
                user: None,
                group: None,
                writable,
            })
        };
        Some(match self {
            ReleaseMount::Unchanged(volume) => translate(volume)?,
            ReleaseMount::ProjectFiles { is_writable, .. } => LithosVolumeConfig::Image(ImageVolumeConfig {
                path,
                writable: *is_writable,
            }),
            ReleaseMount::ImageFiles => LithosVolumeConfig::Image(ImageVolumeConfig { path, writable: true }),
            ReleaseMount::Scratch => LithosVolumeConfig::Scratch(ScratchVolumeConfig { mode: 0o1777 }),
            // Entry points read secrets both before and after they switch users, but OpenSSH refuses a readable key.
            ReleaseMount::SecretFile { id, is_private } => {
                let mode = if *is_private { 0o600 } else { 0o444 };
                secret_file(std::slice::from_ref(id), mode, false)
            }
            // Entry points often run `chown -R` on the directory of the code.
            ReleaseMount::EnvFile { ids, .. } => secret_file(ids, 0o644, true),
            ReleaseMount::Volume(volume) => LithosVolumeConfig::Persistent(PersistentVolumeConfig {
                seed: volume.seed.as_ref().map(|_| path),
                checkout: volume.checkout.as_deref().map(CheckoutMount::to_config),
                read_only: volume.is_read_only,
                own_parents: volume.path.contains('/'),
                ..created_volume(&volume.path, volume.owner)
            }),
        })
    }
}

/// Returns a `!Persistent` volume that lithos creates at its first use.
pub(super) fn created_volume(name: &str, owner: FileOwner) -> PersistentVolumeConfig {
    PersistentVolumeConfig {
        path: format!("/{name}").into(),
        mkdir: true,
        mode: 0o755,
        user: Some(owner.uid),
        group: Some(owner.gid),
        ..PersistentVolumeConfig::default()
    }
}
