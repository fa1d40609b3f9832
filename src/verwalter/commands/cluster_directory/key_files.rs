//! Reads and edits the deploy key files in the cluster directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use common::config::keys::HasConfigSchema;
use common::config::write::to_yaml;
use common::secrets::openssh;
use verwalter_model::distribution::accept::DeployKeyConfig;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::distribution::revocation::key_name;

use super::apply::PendingClusterFile;

pub const KEYS_DIR: &str = "keys";

pub fn path(directory: &Path, name: &str) -> PathBuf {
    directory.join(KEYS_DIR).join(format!("{name}.yaml"))
}

pub fn read_all(directory: &Path) -> Result<BTreeMap<String, DeployKeyConfig>, String> {
    let keys = read_each(directory).into_iter();
    keys.map(|(name, key)| Ok((name, key?))).collect()
}

/// Returns the key or the error of each file.
pub fn read_each(directory: &Path) -> BTreeMap<String, Result<DeployKeyConfig, String>> {
    let mut keys = BTreeMap::new();
    for file in directory
        .join(KEYS_DIR)
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
    {
        if let Some(name) = key_name(&file.path()) {
            let key = common::config::load(&file.path(), &DeployKeyConfig::KIND);
            keys.insert(name.into(), key.map_err(|problems| problems.first_line()));
        }
    }
    keys
}

/// Adds `applications` to the file of the public key at `source`. Without a `name`, a new file is named after `source`.
pub fn grant(
    directory: &Path,
    source: &Path,
    name: Option<&str>,
    applications: &[String],
) -> Result<PendingClusterFile, String> {
    let fail = |reason: &dyn std::fmt::Display| format!("cannot add the key {}: {reason}", source.display());
    let content = std::fs::read_to_string(source).map_err(|e| fail(&e))?;
    if content.contains("PRIVATE KEY") {
        return Err(fail(&"this is a private key; pass its .pub file"));
    }
    let stem = source
        .file_stem()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase();
    grant_key(directory, &content, name, &stem, applications).map_err(|reason| fail(&reason))
}

/// Like [`grant`], for the `content` of a `.pub` file. Without a `name`, a new file gets `default_name`.
pub fn grant_key(
    directory: &Path,
    content: &str,
    name: Option<&str>,
    default_name: &str,
    applications: &[String],
) -> Result<PendingClusterFile, String> {
    let key = openssh::parse_public_key(content).map_err(|e| e.to_string())?;
    // Nodes use only the first file that has a key, so a known key must stay in its file.
    let known = read_all(directory)?
        .into_iter()
        .find(|(_, known)| openssh::parse_public_key(&known.key) == Ok(key));
    let (mut file, mut granted) = match known {
        Some((known, _)) if name.is_some_and(|name| name != known) => {
            return Err(format!("it already has the name {known}; omit --name"));
        }
        Some((name, known)) => (
            PendingClusterFile::read(path(directory, &name))?,
            known.applications,
        ),
        None => {
            let name = name.unwrap_or(default_name);
            if !is_application_name(name) || path(directory, name).exists() {
                return Err(format!(
                    "the key name {name:?} is invalid or belongs to another key; choose one with `verwalter keys add --name`"
                ));
            }
            let config = DeployKeyConfig {
                key: content.lines().next().unwrap_or_default().trim().into(),
                ..DeployKeyConfig::default()
            };
            (
                PendingClusterFile::new(path(directory, name), Some(to_yaml(&config)?)),
                Vec::new(),
            )
        }
    };
    for application in applications {
        if !granted.contains(application) {
            granted.push(application.clone());
        }
    }
    file.set(&["applications"], granted)?;
    file.adds_key = true;
    Ok(file)
}
