//! The backup setup of a cluster, and the files that each node derives from it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use common::application::seal::SEALED_NODE_FILE;
use serde_derive::{Deserialize, Serialize};
use serde_json::json;

use crate::backups::settings::{
    BackupSettings, KNOWN_HOSTS_FILE, OFF_SITE, OFF_SITE_KEY_FILE, OffSiteStorage, PASSWORD_FILE,
    SETTINGS_FILE,
};
use crate::host::files::{read_optional, remove_path, write_file};

pub const AUTHORIZED_KEYS_FILE: &str = "/etc/verwalter-backup/authorized_keys";
/// Keeps `verwalter setup` from enabling backups by default.
pub const DISABLED_FILE: &str = "/etc/verwalter-backup/disabled";
pub const SETUP_FILE: &str = "/etc/verwalter-backup/setup.json";

/// Every node stores this value, so `verwalter setup` can keep the entries of unreachable nodes, and can repair
/// any node from another one.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterBackupSetup {
    /// The highest number wins over the copy of a node that has missed a change. Zero means never installed.
    pub serial: u64,
    pub is_enabled: bool,
    pub settings: BackupSettings,
    /// Empty until backups are first enabled.
    pub password: String,
    /// The SSH host keys of each destination.
    pub host_keys: BTreeMap<String, Vec<String>>,
    /// The private key for SFTP storage.
    pub off_site_key: Option<String>,
    /// The fingerprints of the owner keys that open the cluster's off-site repository.
    pub owners: BTreeSet<String>,
    /// Set if the cluster was rebuilt while the old one still responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seal: Option<RebuildSeal>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct RebuildSeal {
    /// The old cluster's heartbeat, which is withheld because it would hide an outage of production.
    pub heartbeat_url: Option<String>,
}

pub struct BackupSetupFile {
    pub path: &'static str,
    /// `None` if the file must not exist.
    pub text: Option<String>,
    pub mode: u32,
}

impl ClusterBackupSetup {
    pub fn remove_node(&mut self, name: &str) {
        self.settings.nodes.remove(name);
        self.host_keys.remove(name);
    }

    pub fn remove_off_site_storage(&mut self) {
        (self.settings.off_site, self.off_site_key) = (None, None);
        self.host_keys.remove(OFF_SITE);
        self.owners.clear();
    }

    pub fn writable_storage(&self) -> Option<&OffSiteStorage> {
        self.settings
            .off_site
            .as_ref()
            .filter(|storage| !storage.is_read_only)
    }

    /// The settings come last, because the daemon starts to take backups once they exist.
    pub fn files(&self) -> Vec<BackupSetupFile> {
        let file = |path, text, mode| BackupSetupFile { path, text, mode };
        let if_enabled = |text| self.is_enabled.then_some(text);
        let nodes = self.settings.nodes.values();
        let authorized_keys = nodes.map(|node| format!("restrict {}\n", node.public_key));
        let known_hosts = self
            .host_keys
            .iter()
            .flat_map(|(name, keys)| keys.iter().map(move |key| format!("{name} {key}\n")));
        let mut files = vec![
            file(SETUP_FILE, Some(format!("{}\n", json!(self))), 0o600),
            file(SEALED_NODE_FILE, self.seal.as_ref().map(|_| String::new()), 0o644),
            file(PASSWORD_FILE, Some(format!("{}\n", self.password)), 0o600),
            file(OFF_SITE_KEY_FILE, self.off_site_key.clone(), 0o600),
            file(KNOWN_HOSTS_FILE, Some(known_hosts.collect()), 0o644),
            // sshd reads this file as the user who logs in.
            file(AUTHORIZED_KEYS_FILE, if_enabled(authorized_keys.collect()), 0o644),
            file(DISABLED_FILE, (!self.is_enabled).then(String::new), 0o644),
            file(
                SETTINGS_FILE,
                if_enabled(format!("{:#}\n", json!(self.settings))),
                0o600,
            ),
        ];
        files.retain(|file| file.path != PASSWORD_FILE || !self.password.is_empty());
        files
    }

    /// Writes the files on this node.
    pub fn install(&self) -> Result<(), String> {
        let existing = read_optional(Path::new(PASSWORD_FILE))?.unwrap_or_default();
        if !self.password.is_empty() && !["", &self.password].contains(&existing.trim()) {
            return Err(format!(
                "{PASSWORD_FILE} differs from the cluster's backup password; move the file away, and keep it for \
                 the backups that were made with it"
            ));
        }
        for BackupSetupFile { path, text, mode } in self.files() {
            match text {
                Some(text) if std::fs::read(path).is_ok_and(|old| old == text.as_bytes()) => {}
                Some(text) => write_file(Path::new(path), &text, mode)?,
                None => remove_path(Path::new(path))?,
            }
        }
        Ok(())
    }
}
