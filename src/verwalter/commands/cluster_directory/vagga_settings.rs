//! Points vagga's user settings `deploy-to` and `deploy-key` at the cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use common::config::keys::HasConfigSchema;
use common::config::YamlDocument;
use verwalter_node::host::files::{read_optional, write_file};

use super::yaml_edit::{with_yaml_key, yaml_list, yaml_string};
use crate::inventory::{home, ClusterInventory};
use crate::transport::destination::ssh_destination;

/// vagga's settings files in the home directory, with the highest precedence first.
const FILES: [&str; 3] = [
    ".vagga.yaml",
    ".vagga/settings.yaml",
    ".config/vagga/settings.yaml",
];
const KEYS: [&str; 3] = ["deploy-to", "deploy-key", "deploy-known-hosts"];

/// Updates the settings, and returns the file's path if it has changed. `previous` has the addresses that the
/// cluster had before. Fails without a change if the settings belong to another cluster.
pub fn update(inventory: &ClusterInventory, previous: &[String]) -> Result<Option<PathBuf>, String> {
    write(inventory, previous, None)
}

/// Replaces the settings of any other cluster.
pub fn switch_to(inventory: &ClusterInventory, directory: &Path) -> Result<Option<PathBuf>, String> {
    write(inventory, &current_destinations(), Some(directory))
}

/// Returns the value of a setting that names a file. `name` is written with underscores.
pub fn path_setting(name: &str) -> Option<PathBuf> {
    let (value, _) = YamlDocument::parse("settings", &select_file().ok()?.1).scalar(name)?;
    match value.strip_prefix("~/") {
        Some(relative) => Some(home().ok()?.join(relative)),
        None => Some(value.into()),
    }
}

pub fn current_destinations() -> Vec<String> {
    select_file().map_or(Vec::new(), |(_, text)| {
        deploy_to(&YamlDocument::parse("settings", &text))
    })
}

/// Returns whether `deploy-to` names a node of this cluster.
pub fn deploys_to(inventory: &ClusterInventory) -> bool {
    let mut own = Vec::from_iter(inventory.nodes.iter().map(|node| ssh_destination(&node.ssh)));
    own.extend(inventory.nodes.iter().map(|node| node.address.clone()));
    current_destinations()
        .iter()
        .any(|destination| own.contains(destination))
}

fn write(
    inventory: &ClusterInventory,
    previous: &[String],
    switch_to: Option<&Path>,
) -> Result<Option<PathBuf>, String> {
    let is_switch = switch_to.is_some();
    let (path, text) = select_file()?;
    let addresses = inventory.addresses();
    let values = [yaml_list(&addresses), yaml_string(&inventory.owner_key)];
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
        updated = with_yaml_key(&updated, KEYS[0], &format!(" {}", values[0]));
    }
    if key.is_none() || is_switch {
        updated = with_yaml_key(&updated, KEYS[1], &format!(" {}", values[1]));
    }
    if let Some(directory) = switch_to.filter(|_| before.scalar("deploy_known_hosts").is_some()) {
        let file = yaml_string(&directory.join("known_hosts").to_string_lossy());
        updated = with_yaml_key(&updated, KEYS[2], &format!(" {file}"));
    }
    if updated == text {
        return Ok(None);
    }
    let after = YamlDocument::parse("settings", &updated);
    let is_empty = text
        .lines()
        .map(str::trim)
        .all(|line| line.is_empty() || line.starts_with('#'));
    if deploy_to(&after) != addresses || !is_empty && before.fingerprint(&KEYS) != after.fingerprint(&KEYS) {
        return Err(refuse("it is not a plain YAML mapping"));
    }
    // The file may be a symlink into a repository of dotfiles.
    let target = path.canonicalize().unwrap_or_else(|_| path.clone());
    let mode = fs::metadata(&target).map_or(0o644, |metadata| metadata.permissions().mode());
    write_file(&target, &updated, mode).map_err(|e| refuse(&e))?;
    Ok(Some(path))
}

/// Returns the path and content of the file that already has one of the settings, or else of `~/.vagga.yaml`.
fn select_file() -> Result<(PathBuf, String), String> {
    let mut files = Vec::new();
    for name in FILES {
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
    let addresses = value.ok().flatten().and_then(|value| value.decode().ok());
    addresses.unwrap_or_default()
}
