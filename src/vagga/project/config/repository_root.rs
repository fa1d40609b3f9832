//! Extends a Compose project to its git repository if a build context lies above the Compose file.

use std::path::{Path, PathBuf};

use vagga_base::DEPLOY_FILE_SUFFIX;
use vagga_compose::ComposeProject;
use vagga_compose::variables::ComposeHostInputs;

use super::load::load_compose;
use super::lookup::{BUILD_MARKERS, has};

/// Returns the root of the repository if a build in `dir` needs it. `selected` has the absolute paths of `-f`.
pub fn find(dir: &Path, selected: &[PathBuf]) -> Option<PathBuf> {
    let root = dir
        .ancestors()
        .find(|dir| has(dir, &[".git"]))
        .filter(|root| *root != dir)?;
    let relative = |path: &Path| Some(path.strip_prefix(root).ok()?.to_str()?.to_owned());
    // The paths in existing volumes and deploy files are relative to `dir`. Such a project gets an error instead.
    if has_project_state(dir) {
        return None;
    }
    let entries = entries(dir);
    // This check spares most projects the loading of their files.
    let mut files = entries
        .iter()
        .filter(|path| has_suffix(path, ".yml") || has_suffix(path, ".yaml"))
        .chain(selected);
    if !files.any(|path| std::fs::read_to_string(path).is_ok_and(|text| text.contains(".."))) {
        return None;
    }
    let default_dir = relative(dir)?;
    let host = ComposeHostInputs {
        default_dir: default_dir.clone(),
        // A required variable must not hide the builds.
        is_deployment: true,
        ..ComposeHostInputs::default()
    };
    let builds_outside = |files: &[String]| {
        // A mistake in a Compose file must not separate the project from its services and volumes.
        let Ok(ComposeProject { services, .. }) = load_compose(root, files, host.clone()) else {
            return has_project_state(root) && (files.is_empty() == selected.is_empty());
        };
        let mut paths = services
            .values()
            .filter_map(|service| service.build.as_ref()?.paths.as_ref().ok());
        paths.any(|(context, dockerfile)| {
            !context.starts_with(&default_dir) || !dockerfile.starts_with(&default_dir)
        })
    };
    let selected = selected
        .iter()
        .map(|path| relative(path))
        .collect::<Option<Vec<_>>>()?;
    (builds_outside(&[]) || !selected.is_empty() && builds_outside(&selected)).then(|| root.into())
}

fn has_project_state(dir: &Path) -> bool {
    has(dir, &BUILD_MARKERS)
        || entries(dir)
            .iter()
            .any(|path| has_suffix(path, DEPLOY_FILE_SUFFIX))
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

fn has_suffix(path: &Path, suffix: &str) -> bool {
    path.to_string_lossy().ends_with(suffix)
}
