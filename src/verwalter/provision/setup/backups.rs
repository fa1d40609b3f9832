//! The steps of `verwalter setup` that enable backups and keep their files current.

use rustc_serialize::hex::ToHex;

use super::{ClusterSetup, ClusterSetupOption};
use crate::cli::output::print_stderr;
use crate::cli::ParsedArgs;
use crate::sys::random;
use crate::verwalter::applications::backups::settings::{
    PASSWORD_FILE, SETTINGS_FILE, STORAGE_DIR, STORAGE_USER,
};
use crate::verwalter::cluster_backup::node_files::ClusterBackupSetup;
use crate::verwalter::provision::ssh::quote;
use crate::verwalter::provision::{backup_nodes, members, print_line};

#[derive(Default)]
pub struct BackupChange {
    /// The value of `--backups`.
    should_enable: Option<bool>,
    /// The setup before this run.
    pub current: ClusterBackupSetup,
}

impl BackupChange {
    pub fn parse(parsed: &ParsedArgs<ClusterSetupOption>) -> Result<BackupChange, String> {
        let should_enable = match parsed.last(ClusterSetupOption::Backups) {
            Some("on") => Some(true),
            Some("off") => Some(false),
            Some(other) => return Err(format!("--backups {other}: expected on or off")),
            None => None,
        };
        Ok(BackupChange {
            should_enable,
            ..BackupChange::default()
        })
    }

    fn was_enabled(&self) -> bool {
        self.current.is_enabled && self.current.serial > 0
    }

    /// Returns the setup with the options of this run.
    fn desired(&self) -> ClusterBackupSetup {
        let mut desired = self.current.clone();
        desired.is_enabled = self.should_enable.unwrap_or(desired.is_enabled);
        desired
    }
}

impl ClusterSetup {
    pub(super) fn plan_backups(&mut self) -> Result<Vec<String>, String> {
        self.backups.current = backup_nodes::read(&self.servers);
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
                "back up all volumes hourly and before each release job; --backups off prevents this".into(),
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
        Ok(changes)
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

    pub(super) fn apply_backups(&mut self) -> Result<(), String> {
        let mut desired = self.backups.desired();
        if !desired.is_enabled {
            return self.install_backup_files(&mut desired);
        }
        if !self.backups.was_enabled() {
            if let Some(reason) = self.reason_to_postpone_backups()? {
                print_stderr(&format!("Warning: {reason}\n"));
                return Ok(());
            }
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
        if desired.password.is_empty() {
            desired.password = self.existing_or_new_password()?;
        }
        self.record_backup_nodes(&mut desired)?;
        self.install_backup_files(&mut desired)?;
        self.test_backup_nodes(&desired)?;
        if !self.backups.was_enabled() {
            print_line("enabled backups");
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

    fn install_backup_files(&mut self, desired: &mut ClusterBackupSetup) -> Result<(), String> {
        if *desired != self.backups.current {
            backup_nodes::advance_serial(desired);
        }
        self.for_each_server(|_, server| server.install_backup_files(desired))
    }

    fn test_backup_nodes(&self, desired: &ClusterBackupSetup) -> Result<(), String> {
        for server in &self.servers {
            let mut names = desired.settings.destinations(&server.name);
            names.retain(|name| self.servers.iter().any(|other| other.name == *name));
            let names = Vec::from_iter(names.iter().map(|name| quote(name))).join(" ");
            let tested = server.verwalter(&format!("cluster-backup test-nodes {names}"), "");
            tested.map_err(|e| format!("{}: {e}", server.name))?;
        }
        Ok(())
    }
}
