//! Translates the `volumes` of a Compose service: bind mounts, named and anonymous volumes, and tmpfs mounts.

use std::path::{Component, Path, PathBuf};

use super::item::Item;
use super::UP;
use crate::vagga::import::yaml::{Entry, Yaml};
use crate::vagga::import::Note;
use crate::vagga::storage::VolumeOwner;

/// Returns the entry of a `volumes` list that mounts the Docker daemon's socket, if any.
pub fn socket_of_engine(list: &Item) -> Option<&Item> {
    let source = |item: &Item| match item.text() {
        Some(text) => short(text).map(|mount| mount.source),
        None => long(item).map(|mount| mount.source),
    };
    let is_socket = |item: &&Item| source(item).is_some_and(|source| source.ends_with("docker.sock"));
    list.list().into_iter().find(is_socket)
}

/// A parsed entry of a Compose service's `volumes` list.
struct Mount {
    kind: &'static str,
    source: String,
    target: String,
    read_only: bool,
}

/// Host files whose bind mounts are dropped silently, because every container already has them or they only
/// set the time zone.
const NEEDLESS: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/etc/resolv.conf"];

/// Translates a service's `volumes` list into entries keyed by mount point. `top_level` is the file's
/// top-level `volumes` section.
pub fn translate(list: &Item, service: &str, top: Option<&Item>, notes: &mut Vec<Note>) -> Vec<Entry> {
    let mut all: Vec<Entry> = Vec::new();
    for item in list.list() {
        let mut note = |text: String| notes.push(Note::new(&item.at, format!("volumes: {text}")));
        let mount = match item.text() {
            Some(text) => short(text),
            None => long(item),
        };
        let Some(mount) = mount else {
            note("cannot parse this entry; it was skipped, so add it to `volumes` in vagga.yaml".into());
            continue;
        };
        if mount.target == "/" || Path::new(&mount.target) == Path::new("/work") {
            note(format!(
                "cannot mount a volume at {}, because vagga mounts the project at /work",
                mount.target
            ));
            continue;
        }
        let value = match mount.kind {
            "tmpfs" => Yaml::tagged("Tmpfs", Yaml::Map(Vec::new())),
            "anonymous" => {
                let name = VolumeOwner::service(UP, service).volume_name(Path::new(&mount.target));
                Yaml::tagged("Persistent", Yaml::text(name))
            }
            "volume" => {
                if let Some(odd) = top.and_then(|top| top.get(&mount.source)).and_then(strange) {
                    note(format!("{}: {odd}", mount.source));
                }
                Yaml::tagged("Persistent", Yaml::text(mount.source.replace('/', "-")))
            }
            _ => match inside(&mount.source) {
                Some(path) => {
                    let tag = if mount.read_only { "BindRO" } else { "BindRW" };
                    Yaml::tagged(tag, Yaml::text(mounted(&path)))
                }
                None if NEEDLESS.contains(&mount.source.as_str()) => continue,
                None => {
                    note(format!(
                        "{} is outside the project; add it to `external-volumes` in your settings, then \
                         write `{}: !BindRW /volumes/NAME`",
                        mount.source, mount.target
                    ));
                    continue;
                }
            },
        };
        all.retain(|entry| entry.key != mount.target);
        all.push(Entry::new(mount.target, value));
    }
    all
}

/// Returns a `!Snapshot` volume, which exposes the image's files at a path even if a parent directory is
/// mounted over.
fn of_image(container: &str) -> Yaml {
    Yaml::tagged(
        "Snapshot",
        Yaml::pairs([("container".to_string(), container.to_string())]),
    )
}

/// Translates `develop.watch` into volumes. Compose copies each edit into the container, whereas vagga
/// bind-mounts the directory. Ignored paths keep the image's files.
pub fn watched(develop: &Item, container: &str) -> Vec<Entry> {
    let mut all = Vec::new();
    for watch in develop.get("watch").map(Item::list).unwrap_or_default() {
        let action = watch.text_of("action").unwrap_or_default();
        let source = watch.text_of("path").and_then(inside);
        let target = watch.text_of("target").and_then(absolute);
        let (Some(source), Some(target), true) = (source, target, action.starts_with("sync")) else {
            continue;
        };
        for item in watch.get("ignore").map(Item::list).unwrap_or_default() {
            let below = item
                .text()
                .and_then(inside)
                .filter(|path| !path.to_string_lossy().contains('*'));
            if let Some(below) = below.filter(|path| !path.as_os_str().is_empty()) {
                let below = below
                    .strip_prefix(&source)
                    .map(Path::to_path_buf)
                    .unwrap_or(below);
                let path = Path::new(&target).join(below);
                all.push(Entry::new(path.to_string_lossy(), of_image(container)));
            }
        }
        all.push(Entry::new(
            target,
            Yaml::tagged("BindRW", Yaml::text(mounted(&source))),
        ));
    }
    all
}

/// Returns a warning if a named volume is `external` or has `driver_opts`. vagga supports neither.
fn strange(volume: &Item) -> Option<String> {
    if volume
        .get("external")
        .is_some_and(|e| e.is_true() || !e.entries().is_empty())
    {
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
fn short(text: &str) -> Option<Mount> {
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
    let target = absolute(target)?;
    Some(Mount {
        kind,
        source: source.into(),
        target,
        read_only: mode.split(',').any(|word| word == "ro"),
    })
}

fn long(item: &Item) -> Option<Mount> {
    let source = item
        .text_of("source")
        .or_else(|| item.text_of("src"))
        .unwrap_or_default();
    let kind = match (item.text_of("type")?, source) {
        ("bind", _) => "bind",
        ("tmpfs", _) => "tmpfs",
        ("volume", "") => "anonymous",
        ("volume", _) => "volume",
        _ => return None,
    };
    let target = item.text_of("target").or_else(|| item.text_of("destination"))?;
    Some(Mount {
        kind,
        source: source.into(),
        target: absolute(target)?,
        read_only: item.get("read_only").is_some_and(Item::is_true),
    })
}

fn absolute(target: &str) -> Option<String> {
    let plain: PathBuf = Path::new(target).components().collect();
    plain.is_absolute().then(|| plain.to_string_lossy().into_owned())
}

/// Converts a project-relative path to its location under `/work` in a container.
pub fn mounted(path: &Path) -> String {
    let path = Path::new("/work").join(path);
    path.to_string_lossy().trim_end_matches('/').to_string()
}

/// Normalizes a project-relative path. Returns `None` if the path is outside the project.
pub fn inside(path: &str) -> Option<PathBuf> {
    let mut inside = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::CurDir => {}
            Component::Normal(name) if name != "~" || !inside.as_os_str().is_empty() => inside.push(name),
            Component::ParentDir if inside.pop() => {}
            _ => return None,
        }
    }
    Some(inside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_the_project() {
        let shown = |path| inside(path).map(|p| p.to_string_lossy().into_owned());
        for (path, expected) in [("./a/b", "a/b"), (".", ""), ("a/../b", "b"), ("./~x", "~x")] {
            assert_eq!(shown(path).as_deref(), Some(expected), "{path}");
        }
        for outside in ["..", "../x", "/etc", "~/x", "a/../../b"] {
            assert_eq!(shown(outside), None, "{outside}");
        }
    }
}
