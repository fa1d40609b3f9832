//! The steps of `verwalter setup --restore-from` that precede the creation of the new cluster, and those of `--unseal`.

use common::application::seal::SEALED_NODE_FILE;
use common::cli::output::print_line;
use common::lithos_config::sandboxes;
use common::secrets::openssh;
use serde_json::json;
use verwalter_node::backups::generations::derive_password;
use verwalter_node::cluster_backup::storage::StorageRequest;
use verwalter_node::host::files::remove_path;

use super::ClusterSetup;
use crate::cluster_directory::vagga_settings;
use crate::provision::off_site::OffSiteAccess;
use crate::provision::rebuild::{PREVIOUS_FILES_DIR, has_download, is_finished};
use crate::provision::server::SetupServer;
use crate::provision::{backup_nodes, monitoring};

/// Returns whether `servers` include a cluster that was rebuilt from `source` and has never written to it.
fn is_rebuilt_from(source: &OffSiteAccess, servers: &[SetupServer]) -> bool {
    let setup = backup_nodes::read(servers);
    source.is_used_by(&setup) && setup.writable_storage().is_none() && servers.iter().any(has_download)
}

impl ClusterSetup {
    /// A new cluster in the directory of a lost one would start its applications with empty volumes. Without
    /// applications, the recorded nodes may also come from an interrupted first run.
    pub(super) fn refuse_lost_cluster(&self) -> Result<(), String> {
        let files = sandboxes::list(&self.directory.join("sandboxes")).unwrap_or_default();
        if self.servers[0].is_member() || self.inventory.nodes.is_empty() || files.is_empty() {
            return Ok(());
        }
        let directory = self.directory.display();
        let servers =
            Vec::from_iter(self.servers.iter().map(|server| server.ssh.destination.as_str())).join(" ");
        Err(format!(
            "the cluster in \"{directory}\" is lost, because all its servers are empty; nothing was changed\n\
             To rebuild it from its off-site storage, run: verwalter setup --directory {directory} --restore-from URL {servers}\n\
             To start again with empty volumes, delete {directory}/nodes.yaml, and run: \
             verwalter setup --directory {directory} {servers}"
        ))
    }

    /// Drops the nodes of the lost cluster from the inventory, and describes the changes to the workstation.
    pub(super) fn forget_lost_nodes(&mut self, source: &OffSiteAccess) -> Result<Vec<String>, String> {
        self.inventory.load_owner_key()?;
        let (nodes, directory) = (&self.inventory.nodes, self.directory.display());
        if nodes.is_empty() {
            return Ok(Vec::new());
        }
        let names = Vec::from_iter(nodes.iter().map(|node| node.name.as_str())).join(", ");
        print_line(&format!("checking the nodes of {directory}: {names}"));
        let reachable = nodes.iter().flat_map(|node| SetupServer::probe(&node.ssh));
        let members = Vec::from_iter(reachable.filter(SetupServer::is_member));
        if is_rebuilt_from(source, &members) {
            return Ok(Vec::new());
        } else if let Some(node) = members.first() {
            return Err(format!(
                "{} is still a node of the cluster in \"{directory}\", so nothing was changed; replace lost nodes with \
                 `verwalter recover` and `verwalter nodes add`, or rehearse with --directory NEW_DIR. If that \
                 cluster is new and has no data, reinstall its servers and repeat this command",
                node.name
            ));
        }
        let mut changes = vec![
            format!("forget the lost nodes in {directory}/nodes.yaml: {names}"),
            format!("move configuration that differs from the backup to {directory}/{PREVIOUS_FILES_DIR}"),
        ];
        if vagga_settings::deploys_to(&self.inventory) {
            changes.push("make the new cluster the default for vagga and verwalter; to rehearse, pass --directory NEW_DIR".into());
        }
        self.inventory.nodes.clear();
        Ok(changes)
    }

    pub(super) fn plan_rebuild(&self, source: &OffSiteAccess) -> Result<Vec<String>, String> {
        if !self.failed.is_empty() {
            return Err(self.failure_message());
        }
        let (first, url) = (&self.servers[0], &source.url);
        if first.is_member() && !is_rebuilt_from(source, &self.servers) {
            return Err(format!(
                "{} already belongs to a cluster, so nothing was changed; a rebuild needs empty servers",
                first.name
            ));
        }
        if !first.is_member() || !self.servers.iter().any(is_finished) {
            return Ok(vec![
                format!(
                    "restore the keys, configuration, volumes and releases from {url}, without writing to it"
                ),
                "start the applications with their secrets and scheduled commands, sealed if the old cluster still responds".into(),
            ]);
        }
        if self.servers.iter().all(SetupServer::is_member) {
            return Ok(Vec::new());
        }
        Err("this cluster is already rebuilt; add servers with `verwalter nodes add`, or rehearse with --directory NEW_DIR".into())
    }

    pub(super) fn plan_unseal(&self) -> Result<Option<String>, String> {
        if !self.backups.is_unsealing() {
            return Ok(None);
        }
        if !self.failed.is_empty() {
            return Err(self.failure_message());
        }
        Ok(Some(
            "restart all applications without their seal, and resume the heartbeat; the old cluster must be switched off".into(),
        ))
    }

    /// The nodes record the result last, so that an interrupted command can be repeated.
    pub(super) fn unseal(&mut self) -> Result<(), String> {
        let mut unsealed = self.backups.current.clone();
        let Some(seal) = unsealed.seal.take().filter(|_| self.backups.is_unsealing()) else {
            return Ok(());
        };
        if !self.failed.is_empty() {
            return Err(self.failure_message());
        }
        for server in &self.servers {
            server
                .ssh
                .run(&format!("rm -f {SEALED_NODE_FILE}; systemctl restart lithos"))?;
            print_line(&format!(
                "{}: restarted the applications without their seal",
                server.name
            ));
        }
        if let Some(url) = &seal.heartbeat_url {
            monitoring::restore_heartbeat(&self.servers, url)?;
        }
        self.install_backup_files(&mut unsealed)
    }

    /// Gives the first server the old keys, which `init` keeps and the other servers receive.
    pub(super) fn download_backup(&mut self, source: &OffSiteAccess) -> Result<(), String> {
        let first = &self.servers[0];
        if first.is_member() {
            return Ok(());
        }
        print_line(&format!("{}: downloading the cluster's backup", first.name));
        let mut setup = self.backups.desired();
        backup_nodes::advance_serial(&mut setup);
        let owner = self.inventory.load_owner_key()?;
        // Another owner may have created the newest repository, which the newest secrets key opens too.
        let stored = self.stored_secrets_key().ok().flatten();
        let keys = stored.and_then(|text| openssh::parse_private_keys(&text).ok());
        let newest = keys.iter().flatten().skip(1).last();
        let first = &mut self.servers[0];
        let prepared = first
            .install(&self.programs)
            .and_then(|()| first.prepare("--backups"));
        let download = |key| {
            let request = StorageRequest {
                setup: setup.clone(),
                owner_password: Some(derive_password(key)?),
            };
            first.verwalter("cluster-backup download", &json!(request).to_string())
        };
        let time = prepared
            .and_then(|()| download(&owner).or_else(|e| newest.and_then(|key| download(key).ok()).ok_or(e)))
            .map_err(|e| format!("{} cannot restore from {}: {e}", first.name, source.url))?;
        print_line(&format!(
            "{}: downloaded the configuration and releases of {time}",
            first.name
        ));
        first.refresh()?;
        self.backups.current = first
            .backup_setup()
            .ok_or("cannot read the restored backup settings; repeat this command")?;
        remove_path(&self.directory.join("known_hosts"))
    }
}
