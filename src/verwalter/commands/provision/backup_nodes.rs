//! Reads the backup setup from the nodes, changes its nodes, and installs it over SSH.

use std::collections::BTreeSet;
use std::net::IpAddr;

use common::secrets::{Ed25519PrivateKey, openssh};
use rustc_serialize::hex::ToHex;
use sha2::{Digest, Sha256};
use sys::time::UnixTime;
use verwalter_node::backups::generations::derive_password;
use verwalter_node::backups::settings::{BackupNode, NODE_KEY_FILE, OFF_SITE};
use verwalter_node::cluster_backup::node_files::{ClusterBackupSetup, DISABLED_FILE};
use verwalter_node::cluster_backup::storage::StorageRequest;
use verwalter_node::mesh::MemberList;

use super::server::SetupServer;

impl SetupServer {
    pub fn backup_setup(&self) -> Option<ClusterBackupSetup> {
        serde_json::from_str(self.value("backup-setup")?).ok()
    }

    /// Returns `None` if the file does not exist.
    pub fn backup_file_digest(&self, path: &str) -> Option<&str> {
        self.values("backup-file")
            .find_map(|line| Some(line.strip_suffix(path)?.trim()))
    }

    pub fn has_backup_files(&self, setup: &ClusterBackupSetup) -> bool {
        if setup.serial == 0 && !setup.is_enabled {
            return self.backup_file_digest(DISABLED_FILE).is_some();
        }
        setup.files().into_iter().all(|file| {
            self.backup_file_digest(file.path)
                == file.text.map(|text| Sha256::digest(text).to_hex()).as_deref()
        })
    }

    pub fn install_backup_files(&self, setup: &ClusterBackupSetup) -> Result<(), String> {
        if !self.has_backup_files(setup) {
            self.verwalter("cluster-backup install", &serde_json::json!(setup).to_string())?;
        }
        Ok(())
    }
}

/// Returns the newest setup of any node, or else the default for `servers`.
pub fn read(servers: &[SetupServer]) -> ClusterBackupSetup {
    let nodes = servers.iter().filter(|server| server.is_member());
    let newest = nodes
        .filter_map(SetupServer::backup_setup)
        .max_by_key(|setup| setup.serial);
    newest.unwrap_or_else(|| ClusterBackupSetup {
        is_enabled: servers
            .iter()
            .all(|server| server.backup_file_digest(DISABLED_FILE).is_none()),
        ..ClusterBackupSetup::default()
    })
}

/// The clock orders two changes that were made on different sides of a network partition.
pub fn advance_serial(setup: &mut ClusterBackupSetup) {
    setup.serial = UnixTime::now().as_secs().max(setup.serial.saturating_add(1));
}

/// Adds `servers` to `setup`, or updates their entries.
pub fn record(
    setup: &mut ClusterBackupSetup,
    servers: &[SetupServer],
    list: Option<&MemberList>,
) -> Result<(), String> {
    let mesh = list.filter(|list| list.is_encrypted());
    // A node does not list itself, so two nodes are needed for all cluster addresses.
    let reporters = servers.iter().take(2).filter(|_| mesh.is_none());
    let peers = Vec::from_iter(
        reporters
            .flat_map(SetupServer::mesh_state)
            .flat_map(|state| state.verwalter_peers),
    );
    for server in servers {
        let name = &server.name;
        if name == OFF_SITE {
            return Err(format!(
                "backups reserve the name {OFF_SITE}; rename that server, or pass --backups off"
            ));
        }
        let address = match mesh {
            Some(list) => list.member(name).map(|member| IpAddr::from(member.address)),
            None => {
                let previous = setup.settings.nodes.get(name).map(|node| node.address);
                server
                    .join_addresses()
                    .into_iter()
                    .min_by_key(|ip| (!peers.contains(ip), Some(*ip) != previous))
            }
        };
        let public_key = server.value("backup-key").ok_or_else(|| {
            format!("cannot read {NODE_KEY_FILE} on {name}; delete the file and repeat this command")
        })?;
        let node = BackupNode {
            address: address.unwrap_or([127, 0, 0, 1].into()),
            ssh_port: server.ssh_port(),
            public_key: public_key.into(),
        };
        setup.settings.nodes.insert(name.clone(), node);
        setup.host_keys.insert(
            name.clone(),
            server.values("host-key").map(String::from).collect(),
        );
    }
    Ok(())
}

/// Revokes the key of the node `name` on `servers`, which then send their backups elsewhere.
pub fn revoke(name: &str, servers: &[SetupServer]) -> Result<(), String> {
    let mut setup = read(servers);
    if setup.settings.nodes.contains_key(name) {
        setup.remove_node(name);
        advance_serial(&mut setup);
    }
    let mut nodes = servers
        .iter()
        .filter(|server| setup.settings.nodes.contains_key(&server.name));
    nodes.try_for_each(|server| {
        let installed = server.install_backup_files(&setup);
        installed.map_err(|e| format!("cannot revoke the backup key of {name} on {}: {e}", server.name))
    })
}

/// Creates the off-site repository that belongs to a new secrets key, and saves the cluster there. Only `owner` opens it.
pub fn start_cluster_repository(servers: &[SetupServer], owner: &Ed25519PrivateKey) -> Result<(), String> {
    let mut setup = read(servers);
    let Some(first) = servers
        .first()
        .filter(|_| setup.is_enabled && setup.writable_storage().is_some())
    else {
        return Ok(());
    };
    let mut install = |owners| {
        setup.owners = owners;
        advance_serial(&mut setup);
        servers
            .iter()
            .try_for_each(|server| server.install_backup_files(&setup))
    };
    // After a failure, `setup` finds an owner without access, and creates the repository.
    install(BTreeSet::new())?;
    let request = StorageRequest {
        setup: read(servers),
        owner_password: Some(derive_password(owner)?),
    };
    first.verwalter(
        "cluster-backup test-storage",
        &serde_json::json!(request).to_string(),
    )?;
    first.verwalter("cluster-backup", "")?;
    install([openssh::fingerprint(owner.public())].into())
}
