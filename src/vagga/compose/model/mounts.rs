//! The `volumes` of a Compose service: bind mounts, named and anonymous volumes, and tmpfs mounts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use common::service::TIME_ZONE_FILES;

use super::ModelSource;
use crate::Checked;
use crate::load::paths::project_relative;
use crate::load::tree::ComposeYamlNode;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountKind {
    Bind,
    NamedVolume,
    AnonymousVolume,
    Tmpfs,
}

/// An entry of a Compose service's `volumes`.
#[derive(Debug)]
pub struct ComposeMount {
    pub location: Rc<str>,
    pub kind: MountKind,
    /// The path of a bind mount, or the name of a volume.
    pub source: String,
    pub target: PathBuf,
    pub is_read_only: bool,
    /// Whether `nocopy` keeps the image's files out of a new volume.
    pub starts_empty: bool,
    pub subpath: Option<String>,
    pub tmpfs_size: Option<String>,
    /// The top-level definition of a named volume.
    pub volume: VolumeDefinition,
}

#[derive(Debug, Default)]
pub struct VolumeDefinition {
    pub is_external: bool,
    pub has_driver_options: bool,
    /// The project directory in which `driver_opts` store the volume's files.
    pub device: Option<PathBuf>,
    /// Whether `device` is mounted in place of the volume.
    pub mounts_device: bool,
}

impl ComposeMount {
    pub(super) fn read(source: &ModelSource, entry: &ComposeYamlNode) -> Checked<ComposeMount> {
        let mut mount = parse(entry)?;
        if let Some(volume) = definition(source, &mount) {
            let device = project_device(volume);
            mount.volume = VolumeDefinition {
                is_external: is_external(volume),
                has_driver_options: !volume.get_entries("driver_opts").is_empty(),
                mounts_device: device
                    .as_ref()
                    .is_some_and(|dir| mounts_device(source, dir, &mount.source)),
                device,
            };
        }
        Ok(mount)
    }

    /// Returns whether the mount gives the service the host's time zone.
    pub(super) fn is_time_zone(&self) -> bool {
        TIME_ZONE_FILES.contains(&self.source.as_str()) && self.target == Path::new(&self.source)
    }

    /// Returns the source if it is a host path outside the project that the service may depend on.
    pub fn host_path(&self) -> Option<PathBuf> {
        let is_outside = self.kind == MountKind::Bind && project_relative(&self.source).is_none();
        (is_outside && !self.is_time_zone()).then(|| Path::new(&self.source).components().collect())
    }
}

fn definition<'a>(source: &ModelSource<'a>, mount: &ComposeMount) -> Option<&'a ComposeYamlNode> {
    source.document.get("volumes")?.get(&mount.source)
}

/// Returns the project directory in which the `driver_opts` of a named volume store its files.
pub(super) fn project_device(volume: &ComposeYamlNode) -> Option<PathBuf> {
    let options = volume.get("driver_opts")?;
    let is_bind = options.get_text("o")?.split(',').any(|option| option == "bind");
    if !is_bind {
        return None;
    }
    project_relative(options.get_text("device")?)
}

/// Returns whether the project directory `device` is mounted for the volume `name`. An empty directory needs the
/// image's files, which only a volume gets. An existing local volume may have data, so it stays in use.
fn mounts_device(source: &ModelSource, device: &Path, name: &str) -> bool {
    let names = [name.into(), format!("{}@{name}", source.project_name)];
    let is_local_volume = |dir: &&str| {
        names
            .iter()
            .any(|name| source.root.path().join(dir).join(name).exists())
    };
    let has_local_volume = || {
        [".vagga/.volumes", ".vagga/.lnk/.volumes"]
            .iter()
            .any(is_local_volume)
    };
    source
        .root
        .read_dir(device)
        .is_ok_and(|entries| !entries.is_empty())
        && (source.variables.context.host.is_deployment || !has_local_volume())
}

/// Returns the value of `ComposeProject::volume_names`.
pub(super) fn shared_volume_names(document: &ComposeYamlNode, project: &str) -> BTreeMap<String, String> {
    let shared_name = |(key, volume): &(String, ComposeYamlNode)| {
        let own = volume.get("name").or(volume.get_nested("external.name"));
        let own = own
            .and_then(ComposeYamlNode::text)
            .filter(|name| !name.is_empty());
        let name = own.or(is_external(volume).then_some(key))?;
        (name != format!("{project}_{key}")).then(|| (key.clone(), name.replace('/', "-")))
    };
    document
        .get_entries("volumes")
        .iter()
        .filter_map(shared_name)
        .collect()
}

pub(super) fn is_external(volume: &ComposeYamlNode) -> bool {
    volume
        .get("external")
        .is_some_and(|value| value.is_true() || !value.entries().is_empty())
}

fn parse(entry: &ComposeYamlNode) -> Checked<ComposeMount> {
    let parsed = match entry.text() {
        Some(text) => parse_short_syntax(entry, text),
        None => parse_long_syntax(entry),
    };
    match parsed {
        None => Err(entry.warning(
            "volumes: cannot use this entry; write SOURCE:/TARGET, or choose the type bind, volume or tmpfs",
        )),
        Some(mount) if mount.target == Path::new("/") => {
            Err(entry.warning("volumes: cannot mount a volume at /; choose a directory"))
        }
        Some(mount) => Ok(mount),
    }
}

/// Parses `[SOURCE:]TARGET[:MODE]`.
fn parse_short_syntax(entry: &ComposeYamlNode, text: &str) -> Option<ComposeMount> {
    let (source, target, mode) = match Vec::from_iter(text.split(':'))[..] {
        [target] => ("", target, ""),
        [source, target] => (source, target, ""),
        [source, target, mode] => (source, target, mode),
        _ => return None,
    };
    Some(ComposeMount {
        location: entry.location.clone(),
        kind: match source.chars().next() {
            None => MountKind::AnonymousVolume,
            Some('.' | '/' | '~') => MountKind::Bind,
            Some(_) => MountKind::NamedVolume,
        },
        source: source.into(),
        target: normalize_absolute(target)?,
        is_read_only: mode.split(',').any(|word| word == "ro"),
        starts_empty: mode.contains("nocopy"),
        subpath: None,
        tmpfs_size: None,
        volume: VolumeDefinition::default(),
    })
}

fn parse_long_syntax(entry: &ComposeYamlNode) -> Option<ComposeMount> {
    let source = entry.get_text("source").unwrap_or_default();
    Some(ComposeMount {
        location: entry.location.clone(),
        kind: match (entry.get_text("type")?, source) {
            ("bind", _) => MountKind::Bind,
            ("tmpfs", _) => MountKind::Tmpfs,
            ("volume", "") => MountKind::AnonymousVolume,
            ("volume", _) => MountKind::NamedVolume,
            _ => return None,
        },
        source: source.into(),
        target: normalize_absolute(entry.get_text("target")?)?,
        is_read_only: entry.has_flag("read_only"),
        starts_empty: entry.has_flag("volume.nocopy"),
        subpath: entry
            .get("volume")
            .and_then(|volume| volume.get_string("subpath")),
        tmpfs_size: entry.get("tmpfs").and_then(|tmpfs| tmpfs.get_string("size")),
        volume: VolumeDefinition::default(),
    })
}

fn normalize_absolute(target: &str) -> Option<PathBuf> {
    let normalized: PathBuf = Path::new(target).components().collect();
    normalized.is_absolute().then_some(normalized)
}
