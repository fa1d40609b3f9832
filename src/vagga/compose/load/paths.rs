//! Converts paths in a Compose file, which are relative to the file's directory, to the project-relative
//! paths of `vagga.yaml`.

use std::path::{Component, Path, PathBuf};

use super::tree::{ComposeYamlNode, ComposeYamlValue};

/// An internal key of `build` that holds the directory of the Compose file. It is separate from `context`, so
/// that an override file without a context does not replace the context of an earlier file.
pub const DEFAULT_CONTEXT_KEY: &str = "x-default-context";

/// Keys whose values start with a host path.
const PATH_KEYS: [&str; 10] = [
    "build",
    "context",
    "device",
    "dockerfile",
    "env_file",
    "file",
    "include",
    "path",
    "source",
    "volumes",
];

/// Makes the absolute paths below `root`, such as `${PWD}/src`, relative. `node` is the value of `key`.
pub fn strip_project_root(node: &mut ComposeYamlNode, key: &str, root: &str) {
    match &mut node.value {
        ComposeYamlValue::Text(path) if PATH_KEYS.contains(&key) => {
            if let Some(rest) = path
                .strip_prefix(root)
                .filter(|rest| rest.is_empty() || rest.starts_with(['/', ':']))
            {
                *path = format!(".{rest}");
            }
        }
        ComposeYamlValue::List(items) => items
            .iter_mut()
            .for_each(|item| strip_project_root(item, key, root)),
        ComposeYamlValue::Map(entries) if !["environment", "args"].contains(&key) => {
            for (key, item) in entries {
                strip_project_root(item, key, root);
            }
        }
        _ => {}
    }
}

/// Resolves `path` against `dir` and returns the project-relative result, or `None` if it is outside the
/// project.
pub fn join(dir: &str, path: &str) -> Option<String> {
    let path = if path.starts_with('/') {
        path.to_string()
    } else {
        format!("./{dir}/{path}")
    };
    Some(project_relative(&path)?.to_string_lossy().into_owned())
}

/// Rewrites all paths in a Compose file, which are relative to `dir`, so that they are relative to the
/// project root.
pub fn rebase(document: &mut ComposeYamlNode, dir: &str) {
    if dir.is_empty() {
        return;
    }
    for section in super::WORKLOAD_SECTIONS {
        for service in document
            .get_mut(section)
            .into_iter()
            .flat_map(ComposeYamlNode::values_mut)
        {
            rebase_service(service, dir);
        }
    }
    let volumes = document
        .get_mut("volumes")
        .into_iter()
        .flat_map(ComposeYamlNode::values_mut);
    for options in volumes.filter_map(|volume| volume.get_mut("driver_opts")) {
        rebase_path_or_key(options, "device", dir);
    }
    for kind in ["secrets", "configs"] {
        for definition in document
            .get_mut(kind)
            .into_iter()
            .flat_map(ComposeYamlNode::values_mut)
        {
            definition
                .get_mut("file")
                .into_iter()
                .for_each(|file| rebase_path(file, dir));
        }
    }
}

fn rebase_service(service: &mut ComposeYamlNode, dir: &str) {
    for step in service
        .get_mut("pre_start")
        .into_iter()
        .flat_map(ComposeYamlNode::list_mut)
    {
        rebase_service(step, dir);
    }
    if let Some(build) = service.get_mut("build") {
        if let (ComposeYamlValue::Map(keys), at) = (&mut build.value, build.location.clone()) {
            keys.push((DEFAULT_CONTEXT_KEY.into(), ComposeYamlNode::from_text(&at, dir)));
        }
        rebase_path_or_key(build, "context", dir);
    }
    for file in service
        .get_mut("env_file")
        .into_iter()
        .flat_map(ComposeYamlNode::list_mut)
    {
        rebase_path_or_key(file, "path", dir);
    }
    for volume in service
        .get_mut("volumes")
        .into_iter()
        .flat_map(ComposeYamlNode::list_mut)
    {
        match volume.text().map(|text| text.starts_with('.')) {
            Some(false) => {}
            Some(true) => rebase_path(volume, dir),
            None if volume.get_text("type") == Some("bind") => rebase_path_or_key(volume, "source", dir),
            None => {}
        }
    }
    let watched = service
        .get_mut("develop")
        .and_then(|develop| develop.get_mut("watch"));
    for watch in watched.into_iter().flat_map(ComposeYamlNode::list_mut) {
        rebase_path_or_key(watch, "path", dir);
    }
}

/// Rewrites a path that is relative to `dir` so that it is relative to the project root. The path is `item`
/// itself if `item` is a string (Compose's short syntax), and otherwise the value of `key` in `item` (long
/// syntax).
fn rebase_path_or_key(item: &mut ComposeYamlNode, key: &str, dir: &str) {
    match item.text() {
        Some(_) => rebase_path(item, dir),
        None => item
            .get_mut(key)
            .into_iter()
            .for_each(|path| rebase_path(path, dir)),
    }
}

fn rebase_path(item: &mut ComposeYamlNode, dir: &str) {
    if let ComposeYamlValue::Text(path) = &mut item.value {
        let is_external = path.starts_with(['/', '~']) || path.contains("://") || path.starts_with("git@");
        if !is_external {
            *path = format!("./{dir}/{path}");
        }
    }
}

/// Returns the parent directory of a project-relative file path.
pub fn parent_dir(file: &str) -> &str {
    file.rsplit_once('/').map_or("", |(dir, _)| dir)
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
