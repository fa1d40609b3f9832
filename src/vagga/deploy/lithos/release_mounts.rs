//! The mounts of a deployed process, and their entries in the container file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use common::lithos_config::checkout::FileTree;
use vagga_base::yaml::GeneratedYamlValue;
use vagga_project::config::{ContainerCommandConfig, VaggaVolumeConfig};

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

    fn to_yaml(&self) -> GeneratedYamlValue {
        let text = |path: &Path| escape_variable_syntax(&path.to_string_lossy());
        let mount_points = |are_files: bool| {
            let points = self
                .mount_points
                .iter()
                .filter(|(_, is_file)| **is_file == are_files);
            GeneratedYamlValue::texts(points.map(|(path, _)| text(path)))
        };
        let writers = self
            .writers
            .iter()
            .map(|(name, point)| (name.clone(), text(point)));
        let keys = [
            ("path", GeneratedYamlValue::Text(format!("/{}", self.volume))),
            (
                "source",
                GeneratedYamlValue::text(self.copy.image_path().to_string_lossy()),
            ),
            ("revision", GeneratedYamlValue::text(&self.revision)),
            ("pin", GeneratedYamlValue::boolean(self.is_pinned)),
            ("mount-dirs", mount_points(false)),
            ("mount-files", mount_points(true)),
            ("inherit-from", GeneratedYamlValue::pairs(writers)),
        ];
        GeneratedYamlValue::map(keys.into_iter().filter(|(_, value)| !value.is_empty()))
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

    pub fn of(info: &ContainerCommandConfig) -> FileOwner {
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
    pub(super) fn project_copy(&self) -> Option<&ProjectCopy> {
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
    pub(super) fn to_yaml(
        &self,
        point: &Path,
        translate: impl FnOnce(&VaggaVolumeConfig) -> Option<GeneratedYamlValue>,
    ) -> Option<GeneratedYamlValue> {
        let source = self.project_copy().map_or(point.into(), ProjectCopy::image_path);
        let source = GeneratedYamlValue::text(source.to_string_lossy());
        let flag = |key, value| (key, GeneratedYamlValue::boolean(value));
        let mode = |mode| ("mode", GeneratedYamlValue::octal(mode));
        let (tag, keys) = match self {
            ReleaseMount::Unchanged(volume) => return translate(volume),
            ReleaseMount::ProjectFiles { is_writable, .. } => {
                ("Image", vec![("path", source), flag("writable", *is_writable)])
            }
            ReleaseMount::ImageFiles => ("Image", vec![("path", source), flag("writable", true)]),
            ReleaseMount::Scratch => ("Scratch", vec![mode(0o1777)]),
            ReleaseMount::SecretFile { id } => {
                let content = escape_variable_syntax(&secret_reference::marker(id));
                // Entry points read secrets both before and after they switch users.
                (
                    "File",
                    vec![("content", GeneratedYamlValue::Text(content)), mode(0o444)],
                )
            }
            ReleaseMount::EnvFile { ids, .. } => {
                let markers = String::from_iter(ids.iter().map(|id| secret_reference::marker(id)));
                let content = GeneratedYamlValue::Text(escape_variable_syntax(&markers));
                // Entry points often run `chown -R` on the directory of the code.
                (
                    "File",
                    vec![("content", content), mode(0o644), flag("writable", true)],
                )
            }
            ReleaseMount::Volume(volume) => {
                let mut keys = persistent_keys(&volume.path, volume.owner);
                keys.extend(volume.seed.as_ref().map(|_| ("seed", source)));
                keys.extend(
                    volume
                        .checkout
                        .iter()
                        .map(|checkout| ("checkout", checkout.to_yaml())),
                );
                let flags = [
                    ("read-only", volume.is_read_only),
                    ("own-parents", volume.path.contains('/')),
                ];
                keys.extend(
                    flags
                        .into_iter()
                        .filter(|(_, is_set)| *is_set)
                        .map(|(key, _)| flag(key, true)),
                );
                ("Persistent", keys)
            }
        };
        Some(GeneratedYamlValue::tagged_map(tag, keys))
    }
}

/// Returns the keys of a `!Persistent` volume that lithos creates at its first use.
pub(super) fn persistent_keys(name: &str, owner: FileOwner) -> Vec<(&'static str, GeneratedYamlValue)> {
    vec![
        ("path", GeneratedYamlValue::Text(format!("/{name}"))),
        ("mkdir", GeneratedYamlValue::boolean(true)),
        ("mode", GeneratedYamlValue::octal(0o755)),
        ("user", GeneratedYamlValue::number(owner.uid.into())),
        ("group", GeneratedYamlValue::number(owner.gid.into())),
    ]
}
