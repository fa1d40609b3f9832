//! Reads and merges the user's settings files, `VAGGA_SETTINGS` and the project's settings files. Later
//! sources override earlier ones.

use std::path::{Path, PathBuf};

use common::application::cluster_settings::{
    ClusterSettings, SETTINGS_VARIABLE, USER_SETTINGS_FILES, expand_home,
};
use common::config::YamlDocument;
use common::config::keys::with_defaults;
use common::config::problem::{ConfigDiagnosticList, ConfigErrorStage};
use serde_json::{Map, Value};
use vagga_base::failure::{VaggaError, exit};

use super::VaggaSettings;
use super::load::problems_to_failure;
use super::lookup::warn_about_yml_files;
use super::settings::{KEY_GROUPS, PROJECT_SETTINGS, USER_SETTINGS};

/// Validated values by key, before the sources are merged and decoded.
type RawSettings = Map<String, Value>;

/// The project's settings files, relative to the project root.
const PROJECT_FILES: [&str; 2] = [".vagga.settings.yaml", ".vagga/settings.yaml"];

/// Settings keys whose values from several sources are combined. For other keys, a later source replaces the
/// value.
const ACCUMULATING_KEYS: [&str; 5] = [
    "allow_environ",
    "environ",
    "external_volumes",
    "ignore_unsupported",
    "propagate_environ",
];

/// Reads all settings that apply to the project in `root`.
///
/// If a settings file or `VAGGA_SETTINGS` is invalid, the error has exit code 126 and lists all problems of
/// the first invalid source.
pub fn read(root: &Path, env: &dyn Fn(&str) -> Option<String>) -> Result<VaggaSettings, VaggaError> {
    read_sources(root, env, &PROJECT_FILES)
}

/// Like [`read`], but reads no file of the project.
pub fn read_user(root: &Path, env: &dyn Fn(&str) -> Option<String>) -> Result<VaggaSettings, VaggaError> {
    read_sources(root, env, &[])
}

/// Returns the cluster of the project in `root`, which verwalter selects with the same function.
pub fn read_cluster(root: &Path) -> Result<ClusterSettings, VaggaError> {
    ClusterSettings::select(root, &|name| std::env::var(name).ok())
        .map_err(|problem| VaggaError::new(problem).with_exit(exit::CONFIG))
}

fn read_sources(
    root: &Path,
    env: &dyn Fn(&str) -> Option<String>,
    project_files: &[&str],
) -> Result<VaggaSettings, VaggaError> {
    let home = env("HOME").filter(|home| !home.is_empty()).map(PathBuf::from);
    let mut merged = RawSettings::new();
    if let Some(home) = &home {
        warn_about_yml_files(home, USER_SETTINGS_FILES.get(2..).unwrap_or_default());
    }
    warn_about_yml_files(root, project_files.get(..1).unwrap_or_default());
    for name in USER_SETTINGS_FILES {
        if let Some(path) = home
            .as_ref()
            .map(|home| home.join(name))
            .filter(|path| path.exists())
        {
            merge_user(&mut merged, YamlDocument::read(&path), root, home.as_deref())?;
        }
    }
    if let Some(text) = env(SETTINGS_VARIABLE).filter(|text| !text.is_empty()) {
        merge_user(
            &mut merged,
            YamlDocument::parse("<env:VAGGA_SETTINGS>", &text),
            root,
            home.as_deref(),
        )?;
    }
    // The home directory can itself be a project. Skip files that were already read as user settings.
    let is_user_file = |path: &Path| home.is_some() && is_user_settings_file(home.as_deref(), path);
    for name in project_files {
        let path = root.join(name);
        if path.exists() && !is_user_file(&path) {
            let value = YamlDocument::read(&path).decode(&PROJECT_SETTINGS);
            let value = value.map_err(|problems| problems_to_failure(&explain_forbidden_keys(problems)))?;
            merge(&mut merged, value);
        }
    }
    decode(merged, home.as_deref())
}

/// Returns `true` if `path` resolves to one of the user's settings files in `home`.
fn is_user_settings_file(home: Option<&Path>, path: &Path) -> bool {
    let canonical = |path: &Path| std::fs::canonicalize(path).ok();
    let user_files = USER_SETTINGS_FILES
        .iter()
        .filter_map(|name| canonical(&home?.join(name)));
    user_files.into_iter().any(|file| Some(file) == canonical(path))
}

/// Replaces the "unknown key" error with an explanation when a project file contains a key that only the user
/// may set.
fn explain_forbidden_keys(mut problems: ConfigDiagnosticList) -> ConfigDiagnosticList {
    for problem in &mut problems.list {
        if problem.stage != ConfigErrorStage::Validation {
            continue;
        }
        let forbidden = KEY_GROUPS.1.iter().map(|key| key.name.replace('_', "-"));
        for key in forbidden.chain(["site-settings".to_string()]) {
            let dashed = problem.text.replace('_', "-");
            let text = format!("unknown key {key:?}");
            if dashed.starts_with(&text) {
                problem.note = None;
                problem.text = format!(
                    "{key:?} is not allowed in project settings, because it affects the host outside the \
                     project; set it in ~/.vagga.yaml"
                );
            }
        }
    }
    problems
}

fn merge_user(
    merged: &mut RawSettings,
    document: YamlDocument,
    root: &Path,
    home: Option<&Path>,
) -> Result<(), VaggaError> {
    let mut general: RawSettings = document
        .decode(&USER_SETTINGS)
        .map_err(|problems| problems_to_failure(&problems))?;
    let sites = general.remove("site_settings");
    merge(merged, general);
    let is_this_project = |dir: &str| resolve_path(dir, home).is_ok_and(|dir| Path::new(&dir) == root);
    if let Some(Value::Object(sites)) = sites
        && let Some((_, Value::Object(site))) = sites.into_iter().find(|(dir, _)| is_this_project(dir))
    {
        merge(merged, site);
    }
    Ok(())
}

/// Merges the non-null keys of `values` into `merged`. Existing values are replaced, except for
/// `ACCUMULATING_KEYS`.
fn merge(merged: &mut RawSettings, values: RawSettings) {
    for (key, value) in values {
        let accumulates = ACCUMULATING_KEYS.contains(&key.as_str());
        match (merged.get_mut(&key), value) {
            (_, Value::Null) => {}
            (Some(Value::Object(old)), Value::Object(new)) if accumulates => old.extend(new),
            (Some(Value::Array(old)), Value::Array(new)) if accumulates => old.extend(new),
            (_, value) => _ = merged.insert(key, value),
        }
    }
}

fn decode(mut merged: RawSettings, home: Option<&Path>) -> Result<VaggaSettings, VaggaError> {
    let shared = merged.get("shared_cache").cloned();
    for key in [
        "storage_dir",
        "cache_dir",
        "image_cache_keyring",
        "deploy_key",
        "deploy_known_hosts",
    ] {
        let text = merged.get(key).and_then(Value::as_str);
        if let Some(path) = text.map(|text| resolve_path(text, home)) {
            merged.insert(key.into(), path?.into());
        }
    }
    if let Some(Value::Object(volumes)) = merged.get_mut("external_volumes") {
        for path in volumes.values_mut() {
            if let Some(text) = path.as_str() {
                *path = Value::String(resolve_path(text, home)?);
            }
        }
    }
    if shared == Some(Value::Bool(false)) {
        merged.remove("cache_dir");
    }
    with_defaults(merged).map_err(|e| {
        VaggaError::new(format!(
            "cannot merge the settings: {e}; check ~/.vagga.yaml, ~/.config/vagga/settings.yaml, \
             ~/.vagga/settings.yaml, VAGGA_SETTINGS, and the project's .vagga.settings.yaml and \
             .vagga/settings.yaml"
        ))
        .with_exit(exit::CONFIG)
    })
}

fn resolve_path(text: &str, home: Option<&Path>) -> Result<String, VaggaError> {
    match expand_home(text, home).as_deref().and_then(Path::to_str) {
        Some(path) => Ok(path.into()),
        None => Err(VaggaError::new(format!(
            "cannot resolve {text:?} in the settings: HOME is not set; set it, or use an absolute path \
             instead of `~`"
        ))
        .with_exit(exit::CONFIG)),
    }
}
