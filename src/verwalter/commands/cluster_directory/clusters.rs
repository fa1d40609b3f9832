//! Selects the cluster that a workstation command addresses.
//!
//! Each known cluster is a symlink from `~/.config/verwalter/clusters/NAME` to its directory. The default cluster
//! is the one that vagga addresses in the current directory, which [`ClusterSettings`] selects for both tools.

use std::fs;
use std::path::{Path, PathBuf};

use common::application::cluster_settings::ClusterSettings;
use common::cli::output::print_stderr;
use common::cli::{CliOption, ShellCompletionKind, option};
use sys::fs::replace_symlink;
use verwalter_model::distribution::manifest::is_application_name;

use super::{DEFAULT_DIRECTORY, vagga_settings};
use crate::inventory::{ClusterInventory, InventoryNode, known_clusters, registry};

pub const CLUSTER: CliOption = option(&["--cluster", "--directory"], "DIR")
    .help(
        "Name or directory of the cluster (default: ./cluster, or else the default in `verwalter clusters`)",
    )
    .complete(ShellCompletionKind::Files);

pub fn has_nodes(directory: &Path) -> bool {
    directory.join("nodes.yaml").exists()
}

/// Returns the directory for a value of `--cluster`. The directory may not exist.
pub fn resolve(value: &str) -> PathBuf {
    let path = Path::new(value);
    let is_cluster_directory = has_nodes(path) || path.join("sandboxes").is_dir();
    known_clusters()
        .remove(value)
        .filter(|_| !is_cluster_directory)
        .unwrap_or(path.into())
}

/// Returns the settings with which vagga reaches a cluster from the current directory.
pub fn settings() -> Result<ClusterSettings, String> {
    let current = std::env::current_dir().unwrap_or_default();
    ClusterSettings::select(&current, &|name| std::env::var(name).ok())
}

/// Returns the name and directory of the only known cluster that has one of `destinations`.
fn find(destinations: &[String]) -> Option<(String, PathBuf)> {
    let mut clusters = known_clusters();
    clusters.retain(|_, directory| {
        ClusterInventory::read(directory).is_ok_and(|inventory| inventory.has_any_of(destinations))
    });
    clusters.pop_first().filter(|_| clusters.is_empty())
}

/// Returns the name of the cluster that commands use outside cluster directories and projects with their own settings.
pub fn default_name() -> Option<String> {
    find(&vagga_settings::default_destinations()).map(|(name, _)| name)
}

/// Returns `./cluster`, or the cluster directory that contains the current directory.
fn local_directory() -> Option<PathBuf> {
    if Path::new(DEFAULT_DIRECTORY).is_dir() {
        return Some(DEFAULT_DIRECTORY.into());
    }
    let current = std::env::current_dir().ok()?;
    let is_cluster = |dir: &&Path| has_nodes(dir) && dir.join("sandboxes").is_dir();
    current.ancestors().find(is_cluster).map(PathBuf::from)
}

fn is_other_cluster(directory: &Path, settings: &ClusterSettings) -> bool {
    ClusterInventory::read(directory)
        .is_ok_and(|inventory| !inventory.nodes.is_empty() && !inventory.has_any_of(&settings.destinations))
}

/// Scripts rely on verwalter's preference for a local cluster directory. vagga cannot share it, because a
/// repository must not choose the servers that receive a deployment.
pub fn warn_if_tools_differ(settings: &ClusterSettings) {
    let local =
        local_directory().filter(|local| !settings.is_project_specific && is_other_cluster(local, settings));
    if let Some((local, (name, _))) = local.and_then(|local| Some((local, find(&settings.destinations)?))) {
        print_stderr(&format!(
            "Warning: here, vagga addresses the cluster {name}, but verwalter addresses the one in {}; \
             `verwalter clusters use NAME` switches vagga, and `--cluster {name}` switches verwalter\n",
            local.display()
        ));
    }
}

/// Returns the directory that a command uses without `--cluster`. It may not exist.
pub fn implied_directory() -> Result<PathBuf, String> {
    let Some(local) = local_directory() else {
        let found = find(&settings()?.destinations);
        return Ok(found.map_or(DEFAULT_DIRECTORY.into(), |(_, directory)| directory));
    };
    match settings() {
        Ok(settings) if settings.is_project_specific && is_other_cluster(&local, &settings) => Err(format!(
            "site-settings binds this project to {}, but the directory \"{}\" has another cluster; choose one with --cluster",
            settings.destinations.join(", "),
            local.display()
        )),
        _ => Ok(local),
    }
}

/// Returns the existing directory that the value of `--cluster`, the current directory or the default selects.
pub fn select(value: Option<&str>) -> Result<PathBuf, String> {
    let directory = value.map_or_else(implied_directory, |value| Ok(resolve(value)))?;
    if directory.is_dir() {
        return Ok(directory);
    }
    let next_step = match Vec::from_iter(known_clusters().into_keys()).join(", ").as_str() {
        "" => "run this command where you ran `verwalter setup`, or pass --cluster DIR".into(),
        names => format!("pass --cluster with a directory or one of these names: {names}"),
    };
    Err(format!(
        "the directory \"{}\" does not exist; {next_step}",
        directory.display()
    ))
}

/// Gives the cluster in `directory` a name, which replaces its previous one.
pub fn add(name: &str, directory: &Path) -> Result<(), String> {
    if !is_application_name(name) {
        return Err(format!(
            "invalid cluster name {name:?}; use lowercase letters, digits, `_`, `.` and `-`"
        ));
    }
    let Some(directory) = directory.canonicalize().ok().filter(|path| has_nodes(path)) else {
        return Err(format!(
            "{} has no nodes.yaml; pass the directory that `verwalter setup` wrote",
            directory.display()
        ));
    };
    if let Some(other) = known_clusters()
        .get(name)
        .filter(|other| **other != directory && has_nodes(other))
    {
        return Err(format!(
            "the name {name} belongs to {}; choose another one",
            other.display()
        ));
    }
    let (registry, previous) = (registry()?, name_of(&directory));
    fs::create_dir_all(&registry)
        .and_then(|()| replace_symlink(&registry.join(name), &directory))
        .map_err(|e| format!("cannot write to {}: {e}", registry.display()))?;
    previous
        .filter(|old| old != name)
        .map_or(Ok(()), |old| remove(&old))
}

pub fn remove(name: &str) -> Result<(), String> {
    directory_of(name)?;
    let link = registry()?.join(name);
    fs::remove_file(&link).map_err(|e| format!("cannot remove {}: {e}", link.display()))
}

pub fn directory_of(name: &str) -> Result<PathBuf, String> {
    known_clusters()
        .remove(name)
        .ok_or_else(|| format!("unknown cluster {name:?}; `verwalter clusters` lists the clusters"))
}

pub fn name_of(directory: &Path) -> Option<String> {
    let directory = directory.canonicalize().ok()?;
    known_clusters()
        .into_iter()
        .find(|(_, other)| *other == directory)
        .map(|(name, _)| name)
}

fn nodes_in(directory: &Path) -> Vec<InventoryNode> {
    ClusterInventory::read(directory).map_or(Vec::new(), |inventory| inventory.nodes)
}

/// Names a new cluster after its directory, or else after one of its nodes. A copy of a known cluster's directory
/// gets no name, because the default cluster would become ambiguous.
pub fn register(directory: &Path) {
    if name_of(directory).is_some() {
        return;
    }
    let nodes = nodes_in(directory);
    let is_shared = |other: &InventoryNode| {
        nodes
            .iter()
            .any(|node| node.name == other.name && node.address == other.address && node.ips == other.ips)
    };
    if let Some((name, original)) = known_clusters()
        .into_iter()
        .find(|(_, other)| nodes_in(other).iter().any(is_shared))
    {
        print_stderr(&format!(
            "note: this cluster is already known as {name}, in {}; to use this directory instead, run \
             `verwalter clusters remove {name}` and `verwalter clusters add {name} {}`\n",
            original.display(),
            directory.display()
        ));
        return;
    }
    let own_name = directory
        .file_name()
        .and_then(|name| name.to_str())
        .filter(|name| *name != DEFAULT_DIRECTORY);
    let mut names = own_name
        .map(String::from)
        .into_iter()
        .chain(nodes.iter().map(|node| node.name.to_lowercase()));
    if !names.any(|name| add(&name, directory).is_ok()) {
        print_stderr(&format!(
            "Warning: cannot choose a name for this cluster; run `verwalter clusters add NAME {}`\n",
            directory.display()
        ));
    }
}
