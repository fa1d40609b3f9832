//! Checks that the project paths in a configuration exist and do not lead outside the project. File contents
//! are not read.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::config::document::outside;
use crate::sys::path::{leads_out, Root};
use crate::vagga::config::cross::{Finding, Severity, Trail};
use crate::vagga::config::{Config, MainCommand, Volume};

pub fn findings(config: &Config, root: &Path, list: &mut Vec<Finding>) {
    let Ok(top) = Root::open(root) else {
        return;
    };
    let mut add = |at: Trail, severity, text: String| list.push(at.finding(severity, text));
    for (name, container) in &config.containers {
        let trail = Trail::of("containers", name);
        let steps = container.setup.iter().enumerate();
        let named =
            steps.flat_map(|(n, step)| step.project_files().into_iter().map(move |path| (n, step, path)));
        for (n, step, path) in named {
            let at = trail.to("setup").to(n);
            let whose = format!("!{} of container {name:?}", step.name());
            // Absolute paths and paths with `..` are validated by the step itself.
            let plain = path
                .components()
                .all(|c| matches!(c, Component::Normal(_) | Component::CurDir));
            if is_outside(&top, &path, step.takes_links()) {
                add(at, Severity::Fails, format!("{whose}: {}", outside(&path, root)));
            } else if !path.starts_with(".vagga") && is_outside(&top, &path, false) {
                // The step uses the link itself instead of the file that the user probably means.
                add(
                    at,
                    Severity::Doubtful,
                    format!("{whose}: {}", outside(&path, root)),
                );
            } else if plain && !top.exists(&path) {
                add(
                    at,
                    Severity::Doubtful,
                    format!("{whose}: {path:?} does not exist"),
                );
            }
        }
        if let Some(path) = &container.image_cache_keyring {
            if is_outside(&top, path, false) {
                let text = format!(
                    "`image-cache-keyring` of container {name:?}: {}",
                    outside(path, root)
                );
                add(trail.to("image_cache_keyring"), Severity::Fails, text);
            }
        }
    }
    for (trail, volumes) in volumes(config) {
        for (target, volume) in volumes {
            let (Volume::BindRW(source) | Volume::BindRO(source)) = volume else {
                continue;
            };
            let below = source.strip_prefix("/work");
            if below.is_ok_and(|path| is_outside(&top, path, false)) {
                let at = trail.to("volumes").to(target.display());
                add(
                    at,
                    Severity::Fails,
                    format!("volume {target:?}: {}", outside(source, root)),
                );
            }
        }
    }
}

/// Returns true if symlinks lead from the project path `path` to a location outside the project. With
/// `no_follow`, a symlink in the last component is not followed.
fn is_outside(top: &Root, path: &Path, as_it_is: bool) -> bool {
    let path = match (as_it_is, path.parent()) {
        (true, Some(parent)) => parent,
        _ => path,
    };
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    path.is_relative() && top.open_inside(path).is_err_and(|e| leads_out(&e))
}

/// Returns the volumes of all containers, commands and services, each with the key path of its owner.
fn volumes(config: &Config) -> Vec<(Trail, &BTreeMap<PathBuf, Volume>)> {
    let containers = config.containers.iter();
    let mut all: Vec<_> = containers
        .map(|(name, c)| (Trail::of("containers", name), &c.volumes))
        .collect();
    for (name, command) in &config.commands {
        let trail = Trail::of("commands", name);
        match command {
            MainCommand::Command(info) => all.push((trail, &info.volumes)),
            MainCommand::Supervise(group) => {
                let trail = trail.to("children");
                let children = group.children.iter();
                all.extend(children.map(|(child, c)| (trail.to(child), &c.info().volumes)));
            }
            MainCommand::CapsuleCommand(_) => {}
        }
    }
    all
}
