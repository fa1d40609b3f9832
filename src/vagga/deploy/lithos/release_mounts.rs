//! The mounts of a deployed process, and their entries in the container file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use vagga_base::yaml::GeneratedYamlValue;
use vagga_project::config::{ContainerCommandConfig, VaggaVolumeConfig};

use super::translate::escape_variable_syntax;
use crate::secret_reference;

/// lithos hides `/.lithos`, so a service sees only the project files that it mounts.
const PROJECT_COPIES_DIR: &str = "/.lithos/project";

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
}

impl ProjectCopy {
    pub fn image_path(&self) -> PathBuf {
        let dir = format!("{PROJECT_COPIES_DIR}/{}.{}", self.owner.uid, self.owner.gid);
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
            _ => None,
        }
    }

    pub(super) fn is_file(&self) -> bool {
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
