//! Translates the `volumes` of a Compose service: bind mounts, named and anonymous volumes, and tmpfs mounts.

use std::path::{Component, Path, PathBuf};

use sys::path::ConfinedRootDir;
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::yaml::{GeneratedYamlMappingEntry, GeneratedYamlValue};

use crate::load::tree::ComposeYamlNode;
use crate::variables::ComposeHostInputs;
use crate::{ConfigImportWarning, UP_COMMAND};

/// Returns the entry of a `volumes` list that mounts the Docker daemon's socket, if any.
pub fn find_docker_socket(list: &ComposeYamlNode) -> Option<&ComposeYamlNode> {
    let is_socket =
        |item: &&ComposeYamlNode| parse(item).is_some_and(|mount| mount.source.ends_with("docker.sock"));
    list.list().into_iter().find(is_socket)
}

/// A parsed entry of a Compose service's `volumes` list.
pub struct ComposeMount {
    kind: &'static str,
    pub source: String,
    pub target: String,
    pub read_only: bool,
}

impl ComposeMount {
    /// Returns whether the source is a host path outside the project that the service may depend on.
    pub fn is_host_path(&self) -> bool {
        self.kind == "bind"
            && project_relative(&self.source).is_none()
            && !IGNORED_HOST_FILES.contains(&self.source.as_str())
    }
}

pub fn parse(item: &ComposeYamlNode) -> Option<ComposeMount> {
    item.text()
        .map_or_else(|| parse_long_syntax(item), parse_short_syntax)
}

/// Host files whose bind mounts are dropped silently, because every container already has them or they only
/// set the time zone.
const IGNORED_HOST_FILES: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/etc/resolv.conf"];

/// Translates a service's `volumes` list into entries keyed by mount point. `top_level` is the file's
/// top-level `volumes` section.
pub fn translate(
    project: &ConfinedRootDir,
    list: &ComposeYamlNode,
    service: &str,
    top_level: Option<&ComposeYamlNode>,
    host: &ComposeHostInputs,
    notes: &mut Vec<ConfigImportWarning>,
) -> Vec<GeneratedYamlMappingEntry> {
    let mut entries: Vec<GeneratedYamlMappingEntry> = Vec::new();
    for item in list.list() {
        let mut note = |text: String| {
            notes.push(ConfigImportWarning::new(
                &item.location,
                format!("volumes: {text}"),
            ))
        };
        let Some(mut mount) = parse(item) else {
            note("cannot parse this entry; it was skipped, so write it as SOURCE:/TARGET".into());
            continue;
        };
        if mount.target == "/" {
            note("cannot mount a volume at /; choose a directory".into());
            continue;
        }
        let device = top_level.and_then(|top| project_device(top.get(&mount.source)?));
        if let Some(dir) = device.filter(|dir| mounts_device(project, dir, &mount.source, host)) {
            (mount.kind, mount.source) = ("bind", dir.to_string_lossy().into());
        }
        let value = match mount.kind {
            "tmpfs" => GeneratedYamlValue::tagged("Tmpfs", GeneratedYamlValue::Map(Vec::new())),
            "anonymous" => {
                let name =
                    AnonymousVolumeOwner::service(UP_COMMAND, service).volume_name(Path::new(&mount.target));
                GeneratedYamlValue::tagged("Persistent", GeneratedYamlValue::text(name))
            }
            "volume" => {
                if let Some(warning) = top_level
                    .and_then(|top| top.get(&mount.source))
                    .and_then(unsupported_option_warning)
                {
                    note(format!("{}: {warning}", mount.source));
                }
                let mut name = mount.source.clone();
                if let Some(subpath) = item.get("volume").and_then(|volume| volume.get_text("subpath")) {
                    note(format!(
                        "`subpath` is not supported; {subpath} is a separate volume, not a part of {name}"
                    ));
                    name = format!("{name}.{subpath}");
                }
                let name = GeneratedYamlValue::text(name.replace('/', "-"));
                if mount.read_only {
                    GeneratedYamlValue::tagged_map(
                        "Persistent",
                        vec![("name", name), ("read-only", GeneratedYamlValue::boolean(true))],
                    )
                } else {
                    GeneratedYamlValue::tagged("Persistent", name)
                }
            }
            _ => match bind_source(&mount.source, host) {
                Some(path) => {
                    let tag = if mount.read_only { "BindRO" } else { "BindRW" };
                    GeneratedYamlValue::tagged(tag, GeneratedYamlValue::text(path))
                }
                None if IGNORED_HOST_FILES.contains(&mount.source.as_str()) => continue,
                None if mount.source.starts_with('.') => {
                    note(format!(
                        "{} is outside the project and is not mounted; run \
                             `vagga _import DIR/FILE` from a parent directory that contains it",
                        mount.source
                    ));
                    continue;
                }
                None => {
                    note(format!(
                        "{0} is outside the project and is not mounted; to allow it, add \
                         `external-volumes: {{NAME: {0}}}` to ~/.vagga.yaml",
                        mount.source
                    ));
                    continue;
                }
            },
        };
        entries.retain(|entry| entry.key != mount.target);
        entries.push(GeneratedYamlMappingEntry::new(mount.target, value));
    }
    entries
}

/// Returns the project directory in which the `driver_opts` of a named volume store its files.
pub fn project_device(volume: &ComposeYamlNode) -> Option<PathBuf> {
    let options = volume.get("driver_opts")?;
    let is_bind = options.get_text("o")?.split(',').any(|option| option == "bind");
    project_relative(options.get_text("device")?).filter(|_| is_bind)
}

/// Returns whether the project directory `device` is mounted for the volume `name`. An empty directory needs the
/// image's files, which only a volume gets. An existing local volume may have data, so it stays in use.
fn mounts_device(project: &ConfinedRootDir, device: &Path, name: &str, host: &ComposeHostInputs) -> bool {
    let is_local_volume = |dir: &&str| project.path().join(dir).join(name).exists();
    project.read_dir(device).is_ok_and(|entries| !entries.is_empty())
        && (host.is_deployment
            || ![".vagga/.volumes", ".vagga/.lnk/.volumes"]
                .iter()
                .any(is_local_volume))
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
        normalize_absolute(Path::new("/volumes").join(name).join(rest).to_str()?)
    })
}

/// Returns the names of the `external` volumes in the file's top-level `volumes` section.
pub fn external_names(top_level: Option<&ComposeYamlNode>) -> Vec<String> {
    let volumes = top_level.into_iter().flat_map(ComposeYamlNode::entries);
    let external = volumes.filter(|(_, volume)| is_external(volume));
    external.map(|(name, _)| name.clone()).collect()
}

pub fn is_external(volume: &ComposeYamlNode) -> bool {
    volume
        .get("external")
        .is_some_and(|value| value.is_true() || !value.entries().is_empty())
}

/// Returns a warning if a named volume is `external` or has `driver_opts`.
fn unsupported_option_warning(volume: &ComposeYamlNode) -> Option<String> {
    if is_external(volume) {
        return Some(
            "external volumes are not imported; this volume starts empty or with the image's files".into(),
        );
    }
    let options = volume
        .get("driver_opts")
        .filter(|options| !options.entries().is_empty());
    options.map(|_| "`driver_opts` is not supported; this volume is a directory in .vagga".into())
}

/// Parses the short volume syntax, `[SOURCE:]TARGET[:MODE]`.
fn parse_short_syntax(text: &str) -> Option<ComposeMount> {
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, mode) = match parts[..] {
        [target] => ("", target, ""),
        [source, target] => (source, target, ""),
        [source, target, mode] => (source, target, mode),
        _ => return None,
    };
    let kind = match source.chars().next() {
        None => "anonymous",
        Some('.' | '/' | '~') => "bind",
        Some(_) => "volume",
    };
    let target = normalize_absolute(target)?;
    Some(ComposeMount {
        kind,
        source: source.into(),
        target,
        read_only: mode.split(',').any(|word| word == "ro"),
    })
}

fn parse_long_syntax(item: &ComposeYamlNode) -> Option<ComposeMount> {
    let source = item
        .get_text("source")
        .or_else(|| item.get_text("src"))
        .unwrap_or_default();
    let kind = match (item.get_text("type")?, source) {
        ("bind", _) => "bind",
        ("tmpfs", _) => "tmpfs",
        ("volume", "") => "anonymous",
        ("volume", _) => "volume",
        _ => return None,
    };
    let target = item.get_text("target").or_else(|| item.get_text("destination"))?;
    Some(ComposeMount {
        kind,
        source: source.into(),
        target: normalize_absolute(target)?,
        read_only: item.get("read_only").is_some_and(ComposeYamlNode::is_true),
    })
}

fn normalize_absolute(target: &str) -> Option<String> {
    let normalized: PathBuf = Path::new(target).components().collect();
    normalized
        .is_absolute()
        .then(|| normalized.to_string_lossy().into_owned())
}

/// Converts a project-relative path to its path in a container, where the project is mounted at `/work`.
pub fn container_path(path: &Path) -> String {
    let path = Path::new("/work").join(path);
    path.to_string_lossy().trim_end_matches('/').to_string()
}

/// Normalizes a project-relative path. Returns `None` if the path is outside the project.
pub fn project_relative(path: &str) -> Option<PathBuf> {
    let mut normalized = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::CurDir => {}
            Component::Normal(name) if name != "~" || !normalized.as_os_str().is_empty() => {
                normalized.push(name)
            }
            Component::ParentDir if normalized.pop() => {}
            _ => return None,
        }
    }
    Some(normalized)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_project_paths_and_rejects_others() {
        let normalize = |path| project_relative(path).map(|p| p.to_string_lossy().into_owned());
        for (path, expected) in [("./a/b", "a/b"), (".", ""), ("a/../b", "b"), ("./~x", "~x")] {
            assert_eq!(normalize(path).as_deref(), Some(expected), "{path}");
        }
        for outside in ["..", "../x", "/etc", "~/x", "a/../../b"] {
            assert_eq!(normalize(outside), None, "{outside}");
        }
    }
}
