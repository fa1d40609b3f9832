//! Translates the mounts, secrets and configs of a Compose service into volumes and build steps.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::yaml::{GeneratedYamlMappingEntry as Entry, GeneratedYamlValue as Value};

use super::{UP_COMMAND, accept};
use crate::load::paths::project_relative;
use crate::model::ComposeService;
use crate::model::limits::parse_size;
use crate::model::mounts::{ComposeMount, MountKind};
use crate::model::secrets::{FileContent, SECRETS_DIR};
use crate::variables::ComposeHostInputs;
use crate::{ComposeProject, ConfigImportWarning};

/// The volumes and build steps that provide a service's secrets and configs.
#[derive(Default)]
pub struct PlacedFiles {
    pub volumes: Vec<Entry>,
    pub steps: Vec<Value>,
}

pub fn place_files(service: &ComposeService, notes: &mut Vec<ConfigImportWarning>) -> PlacedFiles {
    let mut placed = PlacedFiles::default();
    // Secrets with inline values go in a tmpfs, so that they are not stored in an image.
    let mut in_memory = Vec::new();
    for file in service.files.iter().filter_map(|file| accept(file, notes)) {
        let target = file.target.display().to_string();
        let secret_name = file
            .target
            .strip_prefix(SECRETS_DIR)
            .ok()
            .map(|name| name.display().to_string());
        match (&file.content, secret_name) {
            (FileContent::ProjectFile(path), secret_name) => {
                in_memory.extend(secret_name.map(|name| (name, String::new())));
                placed
                    .volumes
                    .push(Entry::new(target, bind(container_path(path), true)));
            }
            (FileContent::Text(text), Some(name)) => in_memory.push((name, text.clone())),
            (FileContent::Text(text), None) => placed
                .steps
                .push(Value::tagged("Text", Value::pairs([(target, text.clone())]))),
        }
    }
    if in_memory.iter().any(|(_, text)| !text.is_empty()) {
        let tmpfs = Value::tagged_map("Tmpfs", vec![("files", Value::pairs(in_memory))]);
        placed.volumes.insert(0, Entry::new(SECRETS_DIR, tmpfs));
    }
    placed
}

/// Returns the value of `volumes`. `files` are the volumes of the service's secrets and configs.
pub fn translate(
    project: &ComposeProject,
    service: &ComposeService,
    files: Vec<Entry>,
    notes: &mut Vec<ConfigImportWarning>,
) -> Value {
    let mut entries: Vec<Entry> = Vec::new();
    let mut targets = BTreeSet::new();
    for mount in &service.mounts {
        let Some(mount) = accept(mount, notes) else {
            continue;
        };
        let mut note = |key: &str, text: String| {
            let warning = ConfigImportWarning::new(&mount.location, format!("volumes: {text}"));
            notes.push(warning.unsupported(
                key,
                Some(mount.source.as_str()).filter(|source| !source.is_empty()),
            ));
        };
        if mount.starts_empty {
            note(
                "nocopy",
                "`nocopy` is not supported; a new volume gets the image's files".into(),
            );
        }
        let volume = match (mount.kind, &mount.volume.device) {
            (_, Some(dir)) if mount.volume.mounts_device => bind(container_path(dir), mount.is_read_only),
            (MountKind::Tmpfs, _) => tmpfs(service.tmpfs_sizes.get(&mount.target)),
            (MountKind::AnonymousVolume, _) => {
                let name =
                    AnonymousVolumeOwner::service(UP_COMMAND, &service.name).volume_name(&mount.target);
                Value::tagged("Persistent", Value::text(name))
            }
            (MountKind::NamedVolume, _) => named_volume(mount, &mut note),
            (MountKind::Bind, _) => match bind_source(&mount.source, &project.host) {
                Some(path) => bind(path, mount.is_read_only),
                None => {
                    if !mount.is_ignored_host_file() {
                        note("volumes", outside_project_note(&mount.source));
                    }
                    continue;
                }
            },
        };
        let target = mount.target.display().to_string();
        if !targets.insert(target.clone()) {
            entries.retain(|entry| entry.key != target);
        }
        entries.push(Entry::new(target, volume));
    }
    entries.extend(files);
    entries.extend(
        service
            .tmpfs
            .iter()
            .map(|path| Entry::new(path, tmpfs(service.tmpfs_sizes.get(Path::new(path))))),
    );
    if let Some(size) = &service.shm_size {
        entries.push(Entry::new("/dev/shm", tmpfs(Some(size))));
    }
    Value::Map(entries)
}

fn bind(path: String, is_read_only: bool) -> Value {
    Value::tagged(if is_read_only { "BindRO" } else { "BindRW" }, Value::text(path))
}

fn named_volume(mount: &ComposeMount, note: &mut impl FnMut(&str, String)) -> Value {
    let mut name = mount.source.clone();
    if mount.volume.is_external {
        note(
            "external",
            format!(
                "{name} is not Docker's external volume, but a separate one that starts empty or with the image's files"
            ),
        );
    } else if mount.volume.has_driver_options {
        note(
            "driver_opts",
            format!("{name}: `driver_opts` is not supported; this is an ordinary volume"),
        );
    }
    if let Some(subpath) = &mount.subpath {
        note(
            "subpath",
            format!("`subpath` is not supported; {subpath} is a separate volume, not a part of {name}"),
        );
        name = format!("{name}.{subpath}");
    }
    let name = Value::text(name.replace('/', "-"));
    if mount.is_read_only {
        Value::tagged_map(
            "Persistent",
            vec![("name", name), ("read-only", Value::boolean(true))],
        )
    } else {
        Value::tagged("Persistent", name)
    }
}

fn outside_project_note(source: &str) -> String {
    let next_step = if source.starts_with('.') {
        "run `vagga import DIR/FILE` from a parent directory that contains it".into()
    } else {
        format!("to allow it, add `external-volumes: {{NAME: {source}}}` to ~/.vagga.yaml")
    };
    format!("{source} is outside the project and is not mounted; {next_step}")
}

/// Returns the path for `!BindRW` if `source` is in the project or in one of the user's external volumes.
fn bind_source(source: &str, host: &ComposeHostInputs) -> Option<String> {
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
fn tmpfs(size: Option<&String>) -> Value {
    let text = size
        .and_then(|size| parse_size(size))
        .filter(|bytes| *bytes >= 1.0)
        .map(|bytes| {
            let bytes = bytes as u64;
            let units = [(1 << 30, "Gi"), (1 << 20, "Mi"), (1 << 10, "ki")];
            let exact = units
                .into_iter()
                .find(|(factor, _)| bytes.is_multiple_of(*factor));
            let (factor, unit) = exact.unwrap_or((1, ""));
            format!("{}{unit}", bytes / factor)
        });
    Value::tagged_map(
        "Tmpfs",
        Vec::from_iter(text.map(|text| ("size", Value::text(text)))),
    )
}
