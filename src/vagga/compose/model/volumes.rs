//! Turns the mounts, secrets and configs of a Compose service into its volumes.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use common::service::{PersistentVolumeOptions, TmpfsVolumeOptions, VaggaVolumeConfig};
use vagga_base::anonymous_volume::AnonymousVolumeOwner;

use super::limits::parse_size;
use super::mounts::{ComposeMount, MountKind};
use super::secrets::{FileContent, SECRETS_DIR};
use super::spec::SpecReader;
use crate::load::paths::project_relative;
use crate::variables::ComposeHostInputs;
use crate::{ConfigImportWarning, UP_COMMAND};

impl SpecReader<'_> {
    pub fn volumes(&mut self) -> BTreeMap<PathBuf, VaggaVolumeConfig> {
        let item = self.item;
        let service = self.service;
        let mut volumes = BTreeMap::new();
        for mount in &service.mounts {
            if let Some(mount) = self
                .differences
                .in_development(mount.as_ref().map_err(Clone::clone))
            {
                volumes.extend(
                    self.mounted_volume(mount)
                        .map(|volume| (mount.target.clone(), volume)),
                );
            }
        }
        let mut others = self.file_volumes();
        for entry in item.get_list("tmpfs") {
            let Some(text) = entry.text() else { continue };
            let (path, options) = text.split_once(':').unwrap_or((text, ""));
            let size = options.split(',').find_map(|option| option.strip_prefix("size="));
            others.push((path.into(), tmpfs(size, BTreeMap::new())));
        }
        if let Some(size) = item.get_text("shm_size") {
            others.push(("/dev/shm".into(), tmpfs(Some(size), BTreeMap::new())));
        }
        for (point, volume) in others {
            let problem = if !point.is_absolute() {
                format!("path must be absolute: {point:?}; start it with /")
            } else if volumes.keys().any(|other| other.as_os_str() == point.as_os_str()) {
                format!("the mount point {point:?} is defined twice; remove one of the definitions")
            } else {
                volumes.insert(point, volume);
                continue;
            };
            let key = service.key_location("volumes").or(service.key_location("tmpfs"));
            let location = key.unwrap_or(&service.location);
            self.differences
                .errors
                .push(ConfigImportWarning::new(location, problem));
        }
        volumes
    }

    /// Returns the volumes of the secrets and configs. [`super::ComposeService::image_files`] has the other ones.
    fn file_volumes(&mut self) -> Vec<(PathBuf, VaggaVolumeConfig)> {
        let mut volumes = Vec::new();
        // Secrets with inline values go in a tmpfs, so that they are not stored in an image.
        let mut in_memory = BTreeMap::new();
        for file in &self.service.files {
            let Some(file) = self.differences.input(file.as_ref().map_err(Clone::clone)) else {
                continue;
            };
            let text = match &file.content {
                FileContent::ProjectFile(path) => {
                    volumes.push((file.target.clone(), bind(container_path(path), true)));
                    String::new()
                }
                FileContent::Text(text) => text.clone(),
            };
            if let Ok(name) = file.target.strip_prefix(SECRETS_DIR) {
                in_memory.insert(name.to_path_buf(), Some(text));
            }
        }
        if in_memory.values().flatten().any(|text| !text.is_empty()) {
            let leaves_dir = |name: &&PathBuf| name.components().any(|part| part == Component::ParentDir);
            if let Some(name) = in_memory.keys().find(leaves_dir) {
                let error = self.item.warning(format!(
                    "the `target` of a secret must not contain `..`: {name:?}"
                ));
                self.differences.errors.push(error);
            }
            volumes.push((SECRETS_DIR.into(), tmpfs(None, in_memory)));
        }
        volumes
    }

    /// Returns the volume of an entry of `volumes`, unless it is outside the project.
    fn mounted_volume(&mut self, mount: &ComposeMount) -> Option<VaggaVolumeConfig> {
        let notes = &mut self.differences.development;
        let mut note = |key: &str, text: String| {
            let warning = ConfigImportWarning::new(&mount.location, format!("volumes: {text}"));
            let source = Some(mount.source.as_str()).filter(|source| !source.is_empty());
            notes.push(warning.unsupported_with_risk(key, source, key != "nocopy"));
        };
        if mount.starts_empty {
            note(
                "nocopy",
                "`nocopy` is not supported; a new volume gets the image's files".into(),
            );
        }
        match (mount.kind, &mount.volume.device) {
            (_, Some(dir)) if mount.volume.mounts_device => {
                Some(bind(container_path(dir), mount.is_read_only))
            }
            (MountKind::Tmpfs, _) => Some(tmpfs(mount.tmpfs_size.as_deref(), BTreeMap::new())),
            (MountKind::AnonymousVolume, _) => {
                let owner = AnonymousVolumeOwner::service(UP_COMMAND, &self.service.name)
                    .or_prepared(self.service.pre_start_of());
                Some(persistent(owner.volume_name(&mount.target), false))
            }
            (MountKind::NamedVolume, _) => {
                Some(persistent(volume_name(mount, &mut note), mount.is_read_only))
            }
            (MountKind::Bind, _) if mount.is_time_zone() => {
                // Many distributions have no /etc/timezone. A release must not depend on the workstation.
                let is_deployment = self.source.variables.context.host.is_deployment;
                (is_deployment || mount.target.is_file()).then(|| bind(mount.source.clone(), true))
            }
            (MountKind::Bind, _) => {
                let source = bind_source(&mount.source, &self.source.variables.context.host);
                if source.is_none() {
                    note("volumes", outside_project_note(&mount.source));
                }
                source.map(|path| bind(path, mount.is_read_only))
            }
        }
    }
}

fn bind(path: String, is_read_only: bool) -> VaggaVolumeConfig {
    match is_read_only {
        true => VaggaVolumeConfig::BindRO(path.into()),
        false => VaggaVolumeConfig::BindRW(path.into()),
    }
}

fn persistent(name: String, read_only: bool) -> VaggaVolumeConfig {
    VaggaVolumeConfig::Persistent(PersistentVolumeOptions {
        name,
        read_only,
        ..PersistentVolumeOptions::default()
    })
}

fn volume_name(mount: &ComposeMount, note: &mut impl FnMut(&str, String)) -> String {
    let mut name = mount.source.clone();
    if mount.volume.is_external {
        let text = format!(
            "{name} is not Docker's external volume, but a separate one that starts empty or with the image's files"
        );
        note("external", text);
    } else if mount.volume.has_driver_options {
        let text = format!("{name}: `driver_opts` is not supported; this is an ordinary volume");
        note("driver_opts", text);
    }
    if let Some(subpath) = &mount.subpath {
        let text =
            format!("`subpath` is not supported; {subpath} is a separate volume, not a part of {name}");
        note("subpath", text);
        name = format!("{name}.{subpath}");
    }
    name.replace('/', "-")
}

pub(super) fn outside_project_note(source: &str) -> String {
    let next_step = if source.starts_with('.') {
        "run `vagga import DIR/FILE` from a parent directory that contains it".into()
    } else {
        format!("to allow it, add `external-volumes: {{NAME: {source}}}` to ~/.vagga.yaml")
    };
    format!("{source} is outside the project and is not mounted; {next_step}")
}

/// Returns the path for `!BindRW` if `source` is in the project or in one of the user's external volumes.
pub(super) fn bind_source(source: &str, host: &ComposeHostInputs) -> Option<String> {
    if let Some(path) = project_relative(source) {
        return Some(container_path(&path));
    }
    let path = match Path::new(source).strip_prefix("~") {
        Ok(rest) => host.home.as_ref()?.join(rest),
        Err(_) => source.into(),
    };
    host.external_volumes.iter().find_map(|(name, dir)| {
        let rest = project_relative(path.strip_prefix(dir).ok()?.to_str()?)?;
        let path = Path::new("/volumes").join(name).join(rest);
        Some(PathBuf::from_iter(path.components()).to_str()?.into())
    })
}

/// Converts a project-relative path to its path in a container, where the project is mounted at `/work`.
fn container_path(path: &Path) -> String {
    let path = Path::new("/work").join(path);
    path.to_string_lossy().trim_end_matches('/').to_string()
}

/// Returns a tmpfs with a Compose `size` such as `64m` or `1.5gb`.
fn tmpfs(size: Option<&str>, files: BTreeMap<PathBuf, Option<String>>) -> VaggaVolumeConfig {
    let bytes = size.and_then(parse_size).map(|bytes| bytes as u64);
    VaggaVolumeConfig::Tmpfs(TmpfsVolumeOptions {
        size: bytes.filter(|bytes| *bytes > 0),
        mode: 0o1777,
        subdirs: BTreeMap::new(),
        files,
    })
}
