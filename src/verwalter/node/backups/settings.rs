//! The files with which `verwalter setup` enables backups on a node. Only root can read the secrets among them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

use serde_derive::{Deserialize, Serialize};
pub use verwalter_model::application::data::OFF_SITE;

use super::generations;

pub const SETTINGS_DIR: &str = "/etc/verwalter-backup";
/// A node without this file takes no backups.
pub const SETTINGS_FILE: &str = "/etc/verwalter-backup/settings.json";
/// The password of the first generation of repositories.
pub const PASSWORD_FILE: &str = "/etc/verwalter-backup/password";
/// The SSH key with which this node logs in to the nodes, including itself.
pub const NODE_KEY_FILE: &str = "/etc/verwalter-backup/node-key";
/// The SSH key for off-site SFTP storage.
pub const OFF_SITE_KEY_FILE: &str = "/etc/verwalter-backup/off-site-key";
/// The host keys of the nodes by node name, and those of the SFTP storage as [`OFF_SITE`].
pub const KNOWN_HOSTS_FILE: &str = "/etc/verwalter-backup/known_hosts";

/// This user has only SFTP access, with [`STORAGE_DIR`] as its root directory.
pub const STORAGE_USER: &str = "verwalter-backup";
pub const STORAGE_DIR: &str = "/var/lib/verwalter-backup";
/// The subdirectory of [`STORAGE_DIR`] that [`STORAGE_USER`] owns. It has one repository per application.
pub const REPOSITORIES_DIR: &str = "repositories";

const COPIES_ON_NODES: usize = 2;

/// The content of [`SETTINGS_FILE`], which is the same on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct BackupSettings {
    pub nodes: BTreeMap<String, BackupNode>,
    pub off_site: Option<OffSiteStorage>,
    /// The passwords of the generations after the first, which are derived from this node's secrets keys.
    #[serde(skip)]
    pub later_passwords: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BackupNode {
    pub address: IpAddr,
    pub ssh_port: u16,
    /// The public part of the node's [`NODE_KEY_FILE`]: its type and its base64 text.
    pub public_key: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OffSiteStorage {
    pub location: OffSiteLocation,
    /// A rebuilt cluster only reads, so that a rehearsal cannot prune the backups of production.
    pub is_read_only: bool,
}

/// A directory that has one repository per application.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OffSiteLocation {
    S3 {
        /// As for restic, such as `s3:HOST/BUCKET`.
        url: String,
        /// The credentials, such as `AWS_ACCESS_KEY_ID`.
        environment: BTreeMap<String, String>,
    },
    Sftp {
        user: String,
        host: String,
        port: u16,
        path: String,
    },
}

impl BackupSettings {
    pub fn are_installed() -> bool {
        Path::new(SETTINGS_FILE).exists()
    }

    pub fn load() -> Result<BackupSettings, String> {
        let settings = match std::fs::read(SETTINGS_FILE) {
            Err(e) if e.kind() == ErrorKind::NotFound => {
                return Err(
                    "backups are not enabled on this node; run `verwalter setup --backups on`".into(),
                );
            }
            Err(e) => Err(e.to_string()),
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| e.to_string()),
        };
        let explain = |e| format!("cannot read {SETTINGS_FILE}: {e}; run `verwalter setup` to replace it");
        Ok(BackupSettings {
            later_passwords: generations::later_passwords()?,
            ..settings.map_err(explain)?
        })
    }

    /// Returns a text that changes when `destination` is reinstalled or replaced, or gets new repositories.
    pub fn identity(&self, destination: &str) -> String {
        let place = generations::place(destination);
        match place == destination {
            true => generations::path(self.later_passwords.len(), &self.identity_of_place(place)),
            false => self.identity_of_place(place),
        }
    }

    fn identity_of_place(&self, destination: &str) -> String {
        match (
            self.nodes.get(destination),
            self.off_site.as_ref().map(|storage| &storage.location),
        ) {
            (Some(node), _) => node.public_key.clone(),
            (_, Some(OffSiteLocation::S3 { url, .. })) => url.clone(),
            (
                _,
                Some(OffSiteLocation::Sftp {
                    user,
                    host,
                    port,
                    path,
                }),
            ) => format!("{user}@{host}:{port}:{path}"),
            (None, None) => String::new(),
        }
    }

    pub fn writes_off_site(&self) -> bool {
        self.off_site
            .as_ref()
            .is_some_and(|storage| !storage.is_read_only)
    }

    /// Returns the destinations of the backups that `data_node` takes: the next two nodes by name, and the
    /// off-site storage. A single server uses its own disk.
    pub fn destinations(&self, data_node: &str) -> Vec<String> {
        let mut names = Vec::from_iter(self.nodes.keys().cloned());
        names.retain(|name| name != data_node || self.nodes.len() == 1);
        names.sort_by_key(|name| name.as_str() < data_node);
        names.truncate(COPIES_ON_NODES);
        names.extend(self.writes_off_site().then(|| OFF_SITE.into()));
        names
    }
}

impl BackupNode {
    /// Returns the options with which `ssh` or `sftp` logs in to this node, whose name is `name`.
    pub fn ssh_options(&self, name: &str, user: &str) -> Vec<String> {
        ssh_options(
            name,
            &self.address.to_string(),
            self.ssh_port,
            user,
            NODE_KEY_FILE,
        )
    }
}

/// The options name the host, so the destination on the command line only appears in messages.
pub fn ssh_options(alias: &str, host: &str, port: u16, user: &str, key_file: &str) -> Vec<String> {
    let options = format!(
        "-Fnone -oHostName={host} -oPort={port} -oUser={user} -oHostKeyAlias={alias} -oIdentityFile={key_file} \
         -oIdentitiesOnly=yes -oUserKnownHostsFile={KNOWN_HOSTS_FILE} -oGlobalKnownHostsFile=none \
         -oStrictHostKeyChecking=yes -oUpdateHostKeys=no -oBatchMode=yes -oLogLevel=ERROR -oConnectTimeout=10 \
         -oServerAliveInterval=10 -oKexAlgorithms=^curve25519-sha256 -oCiphers=^aes128-gcm@openssh.com"
    );
    options.split(' ').map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_go_to_two_other_nodes_where_they_exist() {
        let node = BackupNode {
            address: [10, 0, 0, 1].into(),
            ssh_port: 22,
            public_key: String::new(),
        };
        for (nodes, expected) in [("c", "c"), ("a c", "a"), ("a b c d", "d a"), ("a c d e f", "d e")] {
            let nodes = nodes.split(' ').map(|name| (name.into(), node.clone())).collect();
            assert_eq!(
                BackupSettings {
                    nodes,
                    ..BackupSettings::default()
                }
                .destinations("c")
                .join(" "),
                expected
            );
        }
    }
}
