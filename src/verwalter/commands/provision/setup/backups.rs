//! The steps of `verwalter setup` that enable backups and keep their files current.

use common::cli::output::{print_line, print_stderr};
use common::escape::shell_quote;
use common::secrets::openssh;
use rustc_serialize::hex::ToHex;
use sys::random;
use verwalter_node::backups::generations::derive_password;
use verwalter_node::backups::settings::{PASSWORD_FILE, SETTINGS_FILE, STORAGE_DIR, STORAGE_USER};
use verwalter_node::cluster_backup::node_files::{ClusterBackupSetup, SETUP_FILE};
use verwalter_node::cluster_backup::storage::StorageRequest;

use super::{ClusterSetup, SetupOptions};
use crate::provision::off_site::OffSiteAccess;
use crate::provision::server::SetupServer;
use crate::provision::{backup_nodes, members, rebuild};

enum StorageChange {
    Keep,
    Remove,
    WriteTo(OffSiteAccess),
    RestoreFrom(OffSiteAccess),
}

pub struct BackupChange {
    /// The value of `--backups`.
    should_enable: Option<bool>,
    storage: StorageChange,
    should_unseal: bool,
    /// The newest setup that the nodes have.
    pub current: ClusterBackupSetup,
}

impl BackupChange {
    pub(super) fn parse(options: &SetupOptions) -> Result<BackupChange, String> {
        let should_enable = match options.backups.as_deref() {
            Some("on") => Some(true),
            Some("off") => Some(false),
            Some(other) => return Err(format!("--backups {other}: expected on or off")),
            None => None,
        };
        let access = |option, url| OffSiteAccess::parse(url).map_err(|reason| format!("{option}: {reason}"));
        let mut storage = match (options.backup_to.as_deref(), options.restore_from.as_deref()) {
            (None, None) => StorageChange::Keep,
            (Some("none"), None) => StorageChange::Remove,
            (Some(url), None) => StorageChange::WriteTo(access("--backup-to", url)?),
            (None, Some(url)) => StorageChange::RestoreFrom(access("--restore-from", url)?),
            (Some(_), Some(_)) => {
                return Err(
                    "pass --backup-to in a separate command, after --restore-from has finished".into(),
                );
            }
        };
        if let Some(region) = options.backup_region.as_deref() {
            let (StorageChange::WriteTo(access) | StorageChange::RestoreFrom(access)) = &mut storage else {
                return Err("--backup-region needs --backup-to URL or --restore-from URL".into());
            };
            access
                .set_region(region)
                .map_err(|reason| format!("--backup-region: {reason}"))?;
        }
        let has_storage = matches!(storage, StorageChange::WriteTo(_) | StorageChange::RestoreFrom(_));
        if has_storage && should_enable == Some(false) {
            return Err("off-site storage needs backups; remove --backups off".into());
        }
        Ok(BackupChange {
            should_enable: should_enable.or(has_storage.then_some(true)),
            storage,
            should_unseal: options.unseal,
            current: ClusterBackupSetup::default(),
        })
    }

    pub fn read_credentials(&mut self) -> Result<(), String> {
        match &mut self.storage {
            StorageChange::WriteTo(access) | StorageChange::RestoreFrom(access) => access
                .read_credentials()
                .map_err(|reason| format!("nothing was changed: {reason}")),
            StorageChange::Keep | StorageChange::Remove => Ok(()),
        }
    }

    pub fn rebuild_source(&self) -> Option<&OffSiteAccess> {
        match &self.storage {
            StorageChange::RestoreFrom(access) => Some(access),
            _ => None,
        }
    }

    pub fn is_unsealing(&self) -> bool {
        self.should_unseal && self.current.seal.is_some()
    }

    fn was_enabled(&self) -> bool {
        self.current.is_enabled && self.current.serial > 0
    }

    /// Returns the setup with the options of this run.
    pub fn desired(&self) -> ClusterBackupSetup {
        let mut desired = self.current.clone();
        desired.is_enabled = self.should_enable.unwrap_or(desired.is_enabled);
        match &self.storage {
            StorageChange::Keep => {}
            StorageChange::Remove => desired.remove_off_site_storage(),
            StorageChange::WriteTo(access) => access.add_to(&mut desired, false),
            StorageChange::RestoreFrom(access) => access.add_to(&mut desired, true),
        }
        desired
    }
}

impl ClusterSetup {
    pub(super) fn plan_backups(&mut self) -> Result<Vec<String>, String> {
        self.backups.current = backup_nodes::read(&self.servers);
        let has_settings =
            |server: &SetupServer| server.is_member() && server.backup_file_digest(SETTINGS_FILE).is_some();
        if self.backups.current.serial == 0
            && self.servers.iter().any(has_settings)
            && matches!(self.backups.storage, StorageChange::Keep)
        {
            return Err(format!(
                "no reachable node has a valid {SETUP_FILE}, so the off-site settings would be lost; pass --backup-to URL \
                 or --backup-to none"
            ));
        }
        let (mut desired, mut changes) = (self.backups.desired(), Vec::new());
        if desired.is_enabled && !self.backups.was_enabled() {
            if self.reason_to_postpone_backups()?.is_some() {
                return Ok(changes);
            }
            let copies = match self.servers.len() {
                1 => "the same disk",
                2 => "the other node",
                _ => "two other nodes",
            };
            changes.extend([
                format!("install restic, rsync and the SSH client, and create the SFTP-only user {STORAGE_USER}"),
                "back up all volumes hourly and before each release; --backups off prevents this".into(),
                format!("use disk space for backups: a mirror doubles the volumes on their data node, and copies go to {copies}"),
            ]);
        } else if !desired.is_enabled && self.backups.current.is_enabled {
            changes.push(format!("turn backups off; existing ones stay in {STORAGE_DIR}"));
        } else {
            // A new server has no key yet, so its entry cannot be computed.
            let is_complete = !desired.is_enabled || self.record_backup_nodes(&mut desired).is_ok();
            let outdated = self
                .servers
                .iter()
                .filter(|server| !is_complete || !server.has_backup_files(&desired));
            let names = Vec::from_iter(outdated.map(|server| server.name.as_str())).join(", ");
            changes.extend(
                (!names.is_empty()).then(|| format!("update the backup keys and settings on {names}")),
            );
            if desired.is_enabled {
                let new = self.servers.iter().filter(|server| !server.has("backup-key"));
                changes.extend(new.map(|server| {
                    format!(
                        "install restic and rsync on {}, and store backups there",
                        server.name
                    )
                }));
            }
        }
        changes.extend(self.plan_storage(&desired)?);
        Ok(changes)
    }

    fn plan_storage(&self, desired: &ClusterBackupSetup) -> Result<Option<String>, String> {
        let current = &self.backups.current;
        Ok(match &self.backups.storage {
            StorageChange::WriteTo(access)
                if access.is_used_by(current) && current.writable_storage().is_none() =>
            {
                if self
                    .servers
                    .iter()
                    .any(|server| rebuild::has_download(server) && !rebuild::is_finished(server))
                {
                    return Err("the rebuild is unfinished, so a new backup would lack applications; repeat the command with \
                                --restore-from first, or choose other storage".into());
                }
                if current.seal.is_some() && !self.backups.should_unseal {
                    return Err("this cluster is sealed, so it cannot take over production's storage; to make it production, \
                                switch the old servers off, and add --unseal".into());
                }
                Some(format!(
                    "take over {} and prune its backups; the old cluster must be switched off",
                    access.url
                ))
            }
            StorageChange::WriteTo(access) if desired.settings.off_site != current.settings.off_site => {
                Some(format!(
                    "store encrypted backups of the volumes, configuration, keys and releases at {}",
                    access.url
                ))
            }
            StorageChange::Remove if current.settings.off_site.is_some() => {
                Some("stop using the off-site storage and delete its credentials; its backups stay".into())
            }
            _ => self.is_new_owner(desired)?.then(|| {
                format!(
                    "let the key {} open the off-site backups",
                    self.inventory.owner_key
                )
            }),
        })
    }

    fn is_new_owner(&self, desired: &ClusterBackupSetup) -> Result<bool, String> {
        Ok(desired.is_enabled
            && desired.writable_storage().is_some()
            && !desired
                .owners
                .contains(&openssh::fingerprint(self.inventory.load_owner_key()?.public())))
    }

    /// Storage that has backups may be that of a lost cluster, whose rebuild needs the servers to stay empty.
    pub(super) fn test_storage_of_new_cluster(&mut self) -> Result<(), String> {
        if self.servers[0].is_member() || !matches!(self.backups.storage, StorageChange::WriteTo(_)) {
            return Ok(());
        }
        let mut request = StorageRequest {
            setup: self.backups.desired(),
            owner_password: None,
        };
        request.setup.password = self.existing_or_new_password()?;
        let first = &mut self.servers[0];
        print_line(&format!("{}: testing the off-site storage", first.name));
        first
            .install(&self.programs)
            .and_then(|()| first.prepare("--backups"))
            .and_then(|()| {
                first.verwalter(
                    "cluster-backup test-unused-storage",
                    &serde_json::json!(request).to_string(),
                )
            })
            .map_err(|e| {
                format!(
                    "{} cannot use the off-site storage: {e}\nNo cluster was created",
                    first.name
                )
            })?;
        first.refresh()
    }

    /// Tests the storage of `desired` from every node, and gives the owner key access to it.
    fn test_storage(&self, desired: &mut ClusterBackupSetup) -> Result<(), String> {
        let owner = self.inventory.load_owner_key()?;
        let mut request = StorageRequest {
            setup: desired.clone(),
            owner_password: Some(derive_password(&owner)?),
        };
        for server in &self.servers {
            server
                .verwalter(
                    "cluster-backup test-storage",
                    &serde_json::json!(request).to_string(),
                )
                .map_err(|e| {
                    format!(
                        "{} cannot use the off-site storage: {e}\nThe off-site settings were not changed",
                        server.name
                    )
                })?;
            request.owner_password = None;
        }
        desired.owners.insert(openssh::fingerprint(owner.public()));
        Ok(())
    }

    /// An absent node may run a release that cannot take backups, or may have another password.
    fn reason_to_postpone_backups(&self) -> Result<Option<String>, String> {
        let absent = self.absent_node_names().join(" and ");
        if absent.is_empty() {
            return Ok(None);
        }
        let reason = format!(
            "cannot enable backups without {absent}; pass each missing node as USER@HOST, or remove it with \
             `verwalter nodes remove NODE`"
        );
        match self.backups.should_enable {
            Some(true) => Err(reason),
            _ => Ok(Some(reason)),
        }
    }

    fn absent_node_names(&self) -> Vec<String> {
        // Before their upgrade, the nodes may be unable to list their peers.
        let mut absent = members::absent_nodes(self.members.as_ref(), &self.servers).unwrap_or_default();
        for node in &self.inventory.nodes {
            let is_present = self.servers.iter().any(|server| server.name == node.name);
            if self.failed.contains(&node.ssh) && !is_present && !absent.contains(&node.name) {
                absent.push(node.name.clone());
            }
        }
        absent
    }

    /// An unreachable node keeps its entry for as long as it belongs to the cluster.
    fn record_backup_nodes(&self, desired: &mut ClusterBackupSetup) -> Result<(), String> {
        for name in Vec::from_iter(desired.settings.nodes.keys().cloned()) {
            if self.servers.iter().all(|server| server.name != name)
                && !self.absent_node_names().contains(&name)
            {
                desired.remove_node(&name);
            }
        }
        backup_nodes::record(desired, &self.servers, self.members.as_ref())
    }

    pub(super) fn apply_backups(&mut self, leader: &str) -> Result<(), String> {
        let mut desired = self.backups.desired();
        if !desired.is_enabled {
            return self.install_backup_files(&mut desired);
        }
        if !self.backups.was_enabled()
            && let Some(reason) = self.reason_to_postpone_backups()?
        {
            print_stderr(&format!("Warning: {reason}\n"));
            return Ok(());
        }
        // On a node with settings, every `prepare` includes these steps.
        for server in self
            .servers
            .iter_mut()
            .filter(|server| server.backup_file_digest(SETTINGS_FILE).is_none())
        {
            server
                .prepare("--backups")
                .and_then(|()| server.refresh())
                .map_err(|e| {
                    format!(
                        "{}: {e}\nFix this and repeat the command, or pass --backups off",
                        server.name
                    )
                })?;
        }
        let has_new_storage = matches!(self.backups.storage, StorageChange::WriteTo(_));
        let was_enabled = self.backups.was_enabled();
        if has_new_storage {
            // The nodes must have the password before a repository is created with it.
            desired = ClusterBackupSetup {
                is_enabled: true,
                ..self.backups.current.clone()
            };
        }
        if desired.password.is_empty() {
            desired.password = self.existing_or_new_password()?;
        }
        self.record_backup_nodes(&mut desired)?;
        self.install_backup_files(&mut desired)?;
        self.test_backup_nodes(&desired)?;
        if !was_enabled {
            common::cli::phases::complete("enabled backups");
        }
        let mut desired = self.backups.desired();
        if has_new_storage || self.is_new_owner(&desired)? {
            self.test_storage(&mut desired)?;
            self.install_backup_files(&mut desired)?;
            let node = self
                .servers
                .iter()
                .find(|server| server.name == leader)
                .unwrap_or(&self.servers[0]);
            print_line(&format!(
                "{}: uploading the configuration, keys and releases",
                node.name
            ));
            node.verwalter("cluster-backup", "")
                .map_err(|e| format!("{}: {e}", node.name))?;
            print_line(
                "The off-site storage works. The volumes follow in the background; `vagga backups --on APP` lists their copies",
            );
        }
        Ok(())
    }

    fn existing_or_new_password(&self) -> Result<String, String> {
        for server in self
            .servers
            .iter()
            .filter(|server| server.backup_file_digest(PASSWORD_FILE).is_some())
        {
            match server.ssh.run(&format!("cat {PASSWORD_FILE}"))?.trim() {
                "" => {}
                password => return Ok(password.into()),
            }
        }
        let bytes = random::bytes::<32>().map_err(|e| format!("cannot generate the backup password: {e}"))?;
        Ok(bytes.to_hex())
    }

    pub(super) fn install_backup_files(&mut self, desired: &mut ClusterBackupSetup) -> Result<(), String> {
        if *desired != self.backups.current {
            backup_nodes::advance_serial(desired);
        }
        self.backups.current = desired.clone();
        self.for_each_server(|_, server| server.install_backup_files(desired))
    }

    fn test_backup_nodes(&self, desired: &ClusterBackupSetup) -> Result<(), String> {
        for server in &self.servers {
            let mut names = desired.settings.destinations(&server.name);
            names.retain(|name| self.servers.iter().any(|other| other.name == *name));
            let names = Vec::from_iter(names.iter().map(|name| shell_quote(name))).join(" ");
            let tested = server.verwalter(&format!("cluster-backup test-nodes {names}"), "");
            tested.map_err(|e| format!("{}: {e}", server.name))?;
        }
        Ok(())
    }
}
