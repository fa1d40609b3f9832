//! The keys of a sandbox file that name a bridge, directories and files on the host.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::read_key;
use crate::config::document::read_limited;
use crate::config::keys::HasConfigSchema;
use crate::config::schema::{ABSOLUTE, YamlMappingKeyConstraint};
use crate::config::{ConfigPathConstraint, ConfigValueSchema, YamlDocument};

pub const DEFAULT_HOSTS_FILE: &str = "/etc/hosts";
/// Schema for a map from the volume paths that container files use to the host paths that they stand for.
pub const VOLUME_PATH_MAP: ConfigValueSchema = ConfigValueSchema::Map(
    YamlMappingKeyConstraint::Path(ConfigPathConstraint::Absolute),
    &ABSOLUTE,
);

/// The host paths of a sandbox. Each field is the key of the same name in the sandbox file.
#[derive(Debug, Clone, PartialEq)]
pub struct SandboxHostPaths {
    pub writable_paths: BTreeMap<PathBuf, PathBuf>,
    pub hosts_file: PathBuf,
}

impl SandboxHostPaths {
    /// Reads the sandbox file at `path`.
    pub fn read(path: &Path) -> Result<SandboxHostPaths, String> {
        let name = path.display().to_string();
        let bytes = read_limited(path).map_err(|e| {
            format!(
                "cannot read {name}: {e}; deploy the configuration with `verwalter deploy --configuration`"
            )
        })?;
        let document = YamlDocument::parse_bytes(&name, &bytes);
        Ok(SandboxHostPaths {
            writable_paths: read_key(&document, path, "writable_paths", &VOLUME_PATH_MAP)?
                .unwrap_or_default(),
            hosts_file: read_key(&document, path, "hosts_file", &PathBuf::KIND)?
                .unwrap_or(DEFAULT_HOSTS_FILE.into()),
        })
    }
}

/// The entries `bridge` and `network` of the key `bridged-network`.
#[derive(Debug, Clone, PartialEq)]
pub struct SandboxBridgeConfig {
    pub bridge: String,
    pub network: String,
}

impl SandboxBridgeConfig {
    /// Returns `None` if `document`, the content of the sandbox file at `path`, has no bridged network.
    pub fn read(document: &YamlDocument, path: &Path) -> Result<Option<SandboxBridgeConfig>, String> {
        // The entries are validated separately, because the mapping also has keys that only lithos reads.
        let spellings = ["bridged_network", "bridged-network"].into_iter();
        let mut entries: BTreeMap<_, _> = spellings
            .flat_map(|name| document.top_level_entries(name, &ConfigValueSchema::Text))
            .collect();
        if entries.is_empty() {
            return Ok(None);
        }
        let mut text = |name: &str| {
            let value = entries.remove(name).flatten();
            value.and_then(|value| value.decode().ok()).ok_or_else(|| {
                format!(
                    "{}: bridged-network: `{name}` is missing or is not a string; run `lithos check` for details",
                    path.display()
                )
            })
        };
        Ok(Some(SandboxBridgeConfig {
            bridge: text("bridge")?,
            network: text("network")?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn host_paths_have_defaults_and_must_be_valid() {
        let dir = TestTempDir::new();
        let read = |text: &str| {
            std::fs::write(dir.0.join("shop.yaml"), text).unwrap();
            SandboxHostPaths::read(&dir.0.join("shop.yaml"))
        };
        let paths = read("writable-paths: {/: /srv/data}").unwrap();
        assert_eq!(paths.writable_paths, [("/".into(), "/srv/data".into())].into());
        assert_eq!(paths.hosts_file, Path::new(DEFAULT_HOSTS_FILE));
        assert!(
            read("writable-paths: {/: data}")
                .unwrap_err()
                .contains("shop.yaml: writable_paths")
        );
    }

    #[test]
    fn a_bridged_network_needs_both_entries() {
        let read = |text| SandboxBridgeConfig::read(&YamlDocument::parse("shop", text), "shop.yaml".as_ref());
        let config = read("bridged_network: {bridge: br0, network: 10.1.0.0/16, after-setup-command: [x]}");
        assert_eq!(config.unwrap().unwrap().bridge, "br0");
        assert_eq!(read("allow-root: true"), Ok(None));
        assert!(
            read("bridged-network: {bridge: br0}")
                .unwrap_err()
                .contains("`network` is missing")
        );
    }
}
