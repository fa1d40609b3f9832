//! Restores the settings of the nodes and the cluster directory.

use std::fs;
use std::path::Path;

use common::cli::output::{print_line, print_stderr};
use common::escape::shell_quote;
use common::lithos_config::sandboxes;
use sys::fs::LockedTempDir;
use sys::time::UnixTime;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::distribution::sandbox_rules::SANDBOXES_DIR;
use verwalter_node::cluster_backup::restore::downloaded;
use verwalter_node::host::daemon_dirs::ACCEPT_FILE;
use verwalter_node::host::files::{remove_path, write_file};
use verwalter_node::proxy::console_site::DOMAIN_FILE;
use verwalter_node::proxy::listener::BEHIND_PROXY_FILE;

use super::{ClusterRebuild, PREVIOUS_FILES_DIR};
use crate::cluster_directory::apply::ConfigurationChange;
use crate::cluster_directory::sandbox::ReservedHostIds;
use crate::on_node::prepare::run;
use crate::provision::setup::owner_key::parse_owners;

impl ClusterRebuild<'_> {
    pub(super) fn read_downloaded(&self, path: &str) -> Result<Option<String>, String> {
        let text = self
            .source
            .ssh
            .run(&format!("[ ! -e {0} ] || cat {0}", downloaded(path).display()))?;
        Ok(Some(text).filter(|text| !text.trim().is_empty()))
    }

    pub(super) fn restore_node_settings(&self) -> Result<(), String> {
        let key = self.cluster.inventory.load_owner_key()?;
        let has_owner = |text: &String| {
            parse_owners(text).is_ok_and(|owners| owners.iter().any(|owner| owner.key == *key.public()))
        };
        let rules = self.read_downloaded(ACCEPT_FILE)?.filter(has_owner);
        if rules.is_none() {
            print_stderr(&format!(
                "Warning: the old {ACCEPT_FILE} does not list this owner key, so it is not restored\n"
            ));
        }
        let domain = self.read_downloaded(DOMAIN_FILE)?;
        let listener = self.read_downloaded(BEHIND_PROXY_FILE)?;
        for server in self.servers {
            server
                .restore_listener(listener.as_deref())
                .map_err(|e| format!("cannot restore --behind-proxy on {}: {e}", server.name))?;
            if let Some(rules) = &rules {
                server.create_file(&format!("{ACCEPT_FILE}.restored"), rules, 0o644)?;
                server
                    .ssh
                    .run(&format!("mv {ACCEPT_FILE}.restored {ACCEPT_FILE}"))?;
            }
            if let Some(domain) = &domain {
                server.create_file(DOMAIN_FILE, domain, 0o644)?;
            }
        }
        Ok(())
    }

    /// The backup wins over an existing directory, because an old checkout could restore a revoked key.
    pub(super) fn restore_directory(&self) -> Result<(), String> {
        let directory = &self.cluster.directory;
        for (name, path) in self
            .contents
            .configuration
            .iter()
            .filter(|(name, _)| is_application_name(name))
        {
            self.restore_subdirectory(name, path)
                .map_err(|e| format!("cannot restore {}: {e}", directory.join(name).display()))?;
        }
        // The new cluster counts its revisions from the start.
        remove_path(&directory.join(".revision"))?;
        let mut reserved = ReservedHostIds::read(directory)?;
        let (nodes, applications) = (&self.cluster.inventory.nodes, self.cluster.local_applications()?);
        let mut largest_first = Vec::from_iter(nodes);
        largest_first.sort_by_key(|node| std::cmp::Reverse(node.free_gib));
        let mut replaced_nodes = Vec::new();
        for (name, settings) in &applications {
            let mut sandbox = self.cluster.sandbox(name)?;
            reserved.applications.extend(
                sandbox
                    .to_sandbox()?
                    .uid_map
                    .first()
                    .map(|map| (name.clone(), map.outside)),
            );
            let is_lost = |old: &&String| {
                settings.replica_nodes.is_empty() && nodes.iter().all(|node| node.name != **old)
            };
            if let Some(old) = settings.data.as_ref().filter(is_lost) {
                // The applications of different data nodes stay apart if there are enough servers.
                let position = replaced_nodes
                    .iter()
                    .position(|other| *other == old)
                    .unwrap_or_else(|| {
                        replaced_nodes.push(old);
                        replaced_nodes.len() - 1
                    });
                let new = &largest_first[position % nodes.len()].name;
                sandbox.set(&["application", "data"], new.as_str())?;
                write_file(&sandbox.path, &sandbox.text.unwrap_or_default(), 0o644)?;
                print_line(&format!(
                    "{name}: changed `data` in the sandbox from {old} to {new}"
                ));
            }
        }
        for file in sandboxes::list(&directory.join(SANDBOXES_DIR)).unwrap_or_default() {
            if !applications.contains_key(&file.name) {
                print_stderr(&format!(
                    "Warning: {} belongs to your own scheduler, so its images and data have no backup; deploy it again\n",
                    file.name
                ));
            }
        }
        reserved.write(directory)
    }

    fn restore_subdirectory(&self, name: &str, path: &Path) -> Result<(), String> {
        let directory = std::path::absolute(&self.cluster.directory).map_err(|e| e.to_string())?;
        let scratch = LockedTempDir::new(&directory, ".rebuild").map_err(|e| e.to_string())?;
        let [archive, unpacked, target] = [
            scratch.path().join("archive"),
            scratch.path().join("files"),
            directory.join(name),
        ]
        .map(|path| path.display().to_string());
        let script = format!("tar -c -C {} .", shell_quote(&downloaded(path).to_string_lossy()));
        sys::fs::replace(archive.as_ref(), &self.source.ssh.read_bytes(&script)?, 0o600)
            .and_then(|()| fs::create_dir(&unpacked))
            .map_err(|e| e.to_string())?;
        run("tar", ["-x", "--no-same-owner", "-f", &archive, "-C", &unpacked])?;
        let has_files = fs::read_dir(&target)
            .into_iter()
            .flatten()
            .flatten()
            .any(|entry| entry.file_name() != ".gitkeep");
        if has_files && run("diff", ["-rq", "-x", ".gitkeep", &unpacked, &target]).is_err() {
            let kept = directory.join(format!(
                "{PREVIOUS_FILES_DIR}/{name}-{}",
                UnixTime::now().as_secs()
            ));
            fs::create_dir_all(&kept)
                .and_then(|()| fs::rename(&target, &kept))
                .map_err(|e| e.to_string())?;
            print_line(&format!(
                "{name}/ differs from the backup; your version is now in {}",
                kept.display()
            ));
        }
        remove_path(target.as_ref())?;
        fs::rename(&unpacked, &target).map_err(|e| e.to_string())
    }

    pub(super) fn deploy_configuration(&self) -> Result<(), String> {
        match ConfigurationChange::default().deployment(&self.cluster)?.run() {
            Ok(()) => Ok(()),
            Err(failure) if !failure.is_reported() => Err(failure.to_string()),
            _ => Err(format!(
                "the restored configuration is not active on all nodes; correct it in \"{}\" and repeat this command",
                self.cluster.directory.display()
            )),
        }
    }
}
