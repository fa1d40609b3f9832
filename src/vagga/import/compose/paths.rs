//! Converts paths in a Compose file, which are relative to the file's directory, to the project-relative
//! paths of `vagga.yaml`.

use super::item::{Item, Value};
use super::volumes::inside;

/// Resolves `path` against `dir` and returns the project-relative result, or `None` if it is outside the
/// project.
pub fn join(dir: &str, path: &str) -> Option<String> {
    let path = match path.starts_with('/') {
        true => path.to_string(),
        false => format!("./{dir}/{path}"),
    };
    Some(inside(&path)?.to_string_lossy().into_owned())
}

/// Rewrites all paths in a Compose file from relative to `dir` to relative to the project root.
pub fn rebase(whole: &mut Item, dir: &str) {
    if dir.is_empty() {
        return;
    }
    for service in whole.get_mut("services").into_iter().flat_map(Item::values_mut) {
        rebase_service(service, dir);
    }
    for kind in ["secrets", "configs"] {
        for one in whole.get_mut(kind).into_iter().flat_map(Item::values_mut) {
            one.get_mut("file")
                .into_iter()
                .for_each(|file| move_path(file, dir));
        }
    }
}

fn rebase_service(service: &mut Item, dir: &str) {
    if let Some(build) = service.get_mut("build") {
        if let (Value::Map(keys), at) = (&mut build.value, build.at.clone()) {
            if keys.iter().all(|(key, _)| key != "context") {
                keys.push(("context".into(), Item::of_text(&at, ".")));
            }
        }
        move_path_of(build, "context", dir);
    }
    for file in service.get_mut("env_file").into_iter().flat_map(Item::list_mut) {
        move_path_of(file, "path", dir);
    }
    for volume in service.get_mut("volumes").into_iter().flat_map(Item::list_mut) {
        match volume.text().map(|text| text.starts_with('.')) {
            Some(false) => {}
            Some(true) => move_path(volume, dir),
            None if volume.text_of("type") == Some("bind") => move_path_of(volume, "source", dir),
            None => {}
        }
    }
    let watched = service
        .get_mut("develop")
        .and_then(|develop| develop.get_mut("watch"));
    for watch in watched.into_iter().flat_map(Item::list_mut) {
        move_path_of(watch, "path", dir);
    }
}

/// Rebases `item` if it is a string (short syntax), or else the value of its `key` (long syntax).
fn move_path_of(item: &mut Item, key: &str, dir: &str) {
    match item.text() {
        Some(_) => move_path(item, dir),
        None => item
            .get_mut(key)
            .into_iter()
            .for_each(|path| move_path(path, dir)),
    }
}

fn move_path(item: &mut Item, dir: &str) {
    if let Value::Text(path) = &mut item.value {
        let elsewhere = path.starts_with(['/', '~']) || path.contains("://") || path.starts_with("git@");
        if !elsewhere {
            *path = format!("./{dir}/{path}");
        }
    }
}
