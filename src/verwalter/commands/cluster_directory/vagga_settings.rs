//! Points vagga's user settings `deploy-to` and `deploy-key` at the cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use common::application::cluster_settings::USER_SETTINGS_FILES;
use common::cli::output::{print_line, print_stderr};
use common::config::YamlDocument;
use common::config::keys::HasConfigSchema;
use common::config::line_editor::YamlLineEditor;
use common::config::write::flow;
use serde_json::json;
use verwalter_node::host::files::{read_optional, write_file};

use crate::inventory::{ClusterInventory, home};

const KEYS: [&str; 3] = ["deploy-to", "deploy-key", "deploy-known-hosts"];
const UNSUPPORTED_LAYOUT: &str = "it is not a plain YAML mapping";

/// Updates the settings, and returns the file's path if it has changed. `previous` has the addresses that the
/// cluster had before. Fails without a change if the settings belong to another cluster.
pub fn update(inventory: &ClusterInventory, previous: &[String]) -> Result<Option<PathBuf>, String> {
    write(inventory, previous, None)
}

/// Replaces the settings of any other cluster.
pub fn switch_to(inventory: &ClusterInventory, directory: &Path) -> Result<Option<PathBuf>, String> {
    write(inventory, &default_destinations(), Some(directory))
}

/// Returns the destinations that apply outside the projects in `site-settings`.
pub fn default_destinations() -> Vec<String> {
    select_file().map_or(Vec::new(), |(_, text)| {
        deploy_to(&YamlDocument::parse("settings", &text))
    })
}

/// Returns whether the default `deploy-to` names a node of this cluster.
pub fn deploys_to(inventory: &ClusterInventory) -> bool {
    inventory.has_any_of(&default_destinations())
}

/// Points `deploy-key` at the owner key if it names `previous`, the cluster's earlier owner key.
pub fn replace_key(inventory: &ClusterInventory, previous: &str) {
    let Ok((path, text)) = select_file() else { return };
    let key = YamlDocument::parse("settings", &text).scalar("deploy_key");
    if previous == inventory.owner_key || key.is_none_or(|(key, _)| key != previous) || !deploys_to(inventory)
    {
        return;
    }
    let value = flow(&json!(inventory.owner_key));
    match save(&path, &text, &with_setting(&text, KEYS[1], &value)) {
        Ok(()) => print_line(&format!("wrote deploy-key to {}", path.display())),
        Err(reason) => print_stderr(&format!(
            "Warning: {} was not changed, because {reason}; set `deploy-key: {value}` there\n",
            path.display()
        )),
    }
}

fn with_setting(text: &str, key: &str, value: &str) -> String {
    let mut editor = YamlLineEditor::new(text);
    editor.set(&[key], &format!("{key}: {value}"));
    editor.to_string()
}

fn write(
    inventory: &ClusterInventory,
    previous: &[String],
    switch_to: Option<&Path>,
) -> Result<Option<PathBuf>, String> {
    let is_switch = switch_to.is_some();
    let (path, text) = select_file()?;
    let addresses = inventory.addresses();
    let values = [flow(&json!(addresses)), flow(&json!(inventory.owner_key))];
    let refuse = |reason: &str| {
        format!(
            "{} was not changed, because {reason}. To deploy to this cluster, run `verwalter clusters use NAME`, or set:\n  {}: {}\n  {}: {}",
            path.display(),
            KEYS[0],
            values[0],
            KEYS[1],
            values[1]
        )
    };
    let before = YamlDocument::parse("settings", &text);
    let current = deploy_to(&before);
    let is_known = |address: &String| addresses.contains(address) || previous.contains(address);
    if !current.is_empty() && !current.iter().any(is_known) {
        return Err(refuse("its deploy-to names another cluster"));
    }
    let key = before.scalar("deploy_key").map(|(key, _)| key);
    if !is_switch && current.is_empty() && key.as_ref().is_some_and(|key| *key != inventory.owner_key) {
        return Err(refuse("its deploy-key is another key"));
    }
    let mut updated = text.clone();
    if current != addresses {
        updated = with_setting(&updated, KEYS[0], &values[0]);
    }
    if key.is_none() || is_switch {
        updated = with_setting(&updated, KEYS[1], &values[1]);
    }
    if let Some(directory) = switch_to.filter(|_| before.scalar("deploy_known_hosts").is_some()) {
        let file = flow(&json!(directory.join("known_hosts").to_string_lossy()));
        updated = with_setting(&updated, KEYS[2], &file);
    }
    if updated == text {
        return Ok(None);
    }
    if deploy_to(&YamlDocument::parse("settings", &updated)) != addresses {
        return Err(refuse(UNSUPPORTED_LAYOUT));
    }
    save(&path, &text, &updated).map_err(|e| refuse(&e))?;
    Ok(Some(path))
}

/// Fails if `updated` differs from `text` in other settings than those of the cluster.
fn save(path: &Path, text: &str, updated: &str) -> Result<(), String> {
    let others = |text| YamlDocument::parse("settings", text).fingerprint(&KEYS);
    let is_empty = text
        .lines()
        .map(str::trim)
        .all(|line| line.is_empty() || line.starts_with('#'));
    if !is_empty && others(text) != others(updated) {
        return Err(UNSUPPORTED_LAYOUT.into());
    }
    // The file may be a symlink into a repository of dotfiles.
    let target = path.canonicalize().unwrap_or_else(|_| path.into());
    let mode = fs::metadata(&target).map_or(0o644, |metadata| metadata.permissions().mode());
    write_file(&target, updated, mode)
}

/// Returns the path and content of the file that already has one of the settings, or else of `~/.vagga.yaml`.
fn select_file() -> Result<(PathBuf, String), String> {
    let mut files = Vec::new();
    for name in USER_SETTINGS_FILES.iter().rev() {
        let path = home()?.join(name);
        let text = read_optional(&path)?.unwrap_or_default();
        files.push((path, text));
    }
    let has_setting = |(_, text): &(PathBuf, String)| {
        let document = YamlDocument::parse("settings", text);
        !deploy_to(&document).is_empty() || document.scalar("deploy_key").is_some()
    };
    Ok(files.swap_remove(files.iter().position(has_setting).unwrap_or(0)))
}

fn deploy_to(document: &YamlDocument) -> Vec<String> {
    let value = document.try_top_level_value("deploy_to", &<Vec<String>>::KIND);
    value.ok().flatten().unwrap_or_default()
}
