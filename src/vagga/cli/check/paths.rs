//! Checks that the project paths in a configuration exist and do not lead outside the project. File contents
//! are not read.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use common::config::document::symlink_escape_message;
use sys::path::{ConfinedRootDir, is_escape_error};
use vagga_project::config::references::{ConfigKeyPath, ConfigProblemSeverity, ConfigValidationProblem};
use vagga_project::config::{ProjectConfig, VaggaVolumeConfig};

pub fn lint_paths(config: &ProjectConfig, root: &Path, findings: &mut Vec<ConfigValidationProblem>) {
    let Ok(project_root) = ConfinedRootDir::open(root) else {
        return;
    };
    let mut add =
        |key_path: ConfigKeyPath, severity, text: String| findings.push(key_path.finding(severity, text));
    for (name, container) in &config.containers {
        let trail = ConfigKeyPath::new("containers", name);
        let steps = container.setup.iter().enumerate();
        let step_paths =
            steps.flat_map(|(n, step)| step.project_files().into_iter().map(move |path| (n, step, path)));
        for (n, step, path) in step_paths {
            let key_path = trail.join("setup").join(n);
            let subject = format!("!{} of container {name:?}", step.name());
            // Absolute paths and paths with `..` are validated by the build step itself.
            let is_plain_relative = path
                .components()
                .all(|c| matches!(c, Component::Normal(_) | Component::CurDir));
            if is_outside(&project_root, &path, step.accepts_symlinks()) {
                add(
                    key_path,
                    ConfigProblemSeverity::FailsOnUse,
                    format!("{subject}: {}", symlink_escape_message(&path, root)),
                );
            } else if !path.starts_with(".vagga") && is_outside(&project_root, &path, false) {
                // The path is a symlink to a location outside the project. The build step reads only the
                // symlink itself, but the user probably means its target.
                add(
                    key_path,
                    ConfigProblemSeverity::Suspicious,
                    format!("{subject}: {}", symlink_escape_message(&path, root)),
                );
            } else if is_plain_relative && !project_root.exists(&path) {
                add(
                    key_path,
                    ConfigProblemSeverity::Suspicious,
                    format!("{subject}: {path:?} does not exist; create it or correct the path"),
                );
            }
        }
        if let Some(path) = &container.image_cache_keyring
            && is_outside(&project_root, path, false)
        {
            let text = format!(
                "`image-cache-keyring` of container {name:?}: {}",
                symlink_escape_message(path, root)
            );
            add(
                trail.join("image_cache_keyring"),
                ConfigProblemSeverity::FailsOnUse,
                text,
            );
        }
    }
    for (trail, volumes) in volumes(config) {
        for (target, volume) in volumes {
            let (VaggaVolumeConfig::BindRW(source) | VaggaVolumeConfig::BindRO(source)) = volume else {
                continue;
            };
            let relative = source.strip_prefix("/work");
            if relative.is_ok_and(|path| is_outside(&project_root, path, false)) {
                let key_path = trail.join("volumes").join(target.display());
                add(
                    key_path,
                    ConfigProblemSeverity::FailsOnUse,
                    format!("volume {target:?}: {}", symlink_escape_message(source, root)),
                );
            }
        }
    }
}

/// Returns true if symlinks lead from the project path `path` to a location outside the project. With
/// `no_follow`, a symlink in the last component is not followed.
fn is_outside(project_root: &ConfinedRootDir, path: &Path, no_follow: bool) -> bool {
    let path = match (no_follow, path.parent()) {
        (true, Some(parent)) => parent,
        _ => path,
    };
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    path.is_relative() && project_root.open_inside(path).is_err_and(|e| is_escape_error(&e))
}

/// Returns the volumes of all containers, commands and services. Each map of volumes comes with the
/// configuration key path of the item that defines it.
pub(super) fn volumes(config: &ProjectConfig) -> Vec<(ConfigKeyPath, &BTreeMap<PathBuf, VaggaVolumeConfig>)> {
    let containers = config.containers.iter();
    let mut all: Vec<_> = containers
        .map(|(name, c)| (ConfigKeyPath::new("containers", name), &c.volumes))
        .collect();
    for (name, command) in &config.commands {
        let trail = ConfigKeyPath::new("commands", name);
        all.extend(command.specs().into_iter().map(|(service, spec)| match service {
            Some(service) => (trail.join("children").join(service), &spec.volumes),
            None => (trail.clone(), &spec.volumes),
        }));
    }
    all
}
