//! Fills a new cluster from the backup that its first node has downloaded: the configuration, then the volumes, and
//! then the releases. An application gets no release before it has its volumes, so no database starts empty.
//!
//! That node records the finished configuration steps, so a repeated command does not undo later edits.

mod application;
mod configuration;
mod seal;

use common::escape::shell_quote;
use std::path::Path;

use cluster::monitoring::CONFIG_DIR;
use common::cli::output::{print_line, print_stderr};
use verwalter_node::cluster_backup::contents::ClusterBackupContents;
use verwalter_node::cluster_backup::node_files::ClusterBackupSetup;
use verwalter_node::cluster_backup::restore::{REBUILD_DIR, downloaded};

use super::monitoring;
use super::server::SetupServer;
use crate::cluster_directory::apply::OwnedCluster;
use crate::cluster_directory::vagga_settings;

/// A deployment ignores hidden directories.
pub const PREVIOUS_FILES_DIR: &str = ".before-rebuild";
const LAST_STEP: &str = "finished";

pub fn has_download(server: &SetupServer) -> bool {
    server.has("rebuild")
}

pub fn is_finished(server: &SetupServer) -> bool {
    has_done(server, LAST_STEP)
}

fn has_done(server: &SetupServer, step: &str) -> bool {
    server.values("rebuild-step").any(|done| done == step)
}

struct ClusterRebuild<'a> {
    servers: &'a [SetupServer],
    /// The node that has the download.
    source: &'a SetupServer,
    cluster: OwnedCluster,
    contents: ClusterBackupContents,
    restores_secrets: bool,
}

/// Succeeds only if every application that had a release is running.
pub fn run(
    servers: &[SetupServer],
    directory: &Path,
    url: &str,
    setup: &mut ClusterBackupSetup,
    restores_secrets: bool,
) -> Result<(), String> {
    let source = servers.iter().find(|server| has_download(server));
    let source = source
        .ok_or("no reachable node has the downloaded backup; repeat this command when all nodes are up")?;
    let contents = serde_json::from_str(&source.ssh.run(&format!("cat {REBUILD_DIR}/contents.json"))?)
        .map_err(|e| {
            format!(
                "cannot read {REBUILD_DIR}/contents.json on {}: {e}; reinstall the servers",
                source.name
            )
        })?;
    let mut cluster = OwnedCluster::open(directory.into())?;
    // Only the source has the images, so it must receive the releases.
    cluster
        .inventory
        .nodes
        .sort_by_key(|node| node.name != source.name);
    cluster.destinations = cluster.inventory.addresses();
    let rebuild = ClusterRebuild {
        servers,
        source,
        cluster,
        contents,
        restores_secrets,
    };
    rebuild.run_once("node-settings", || rebuild.restore_node_settings())?;
    rebuild.run_once("directory", || {
        rebuild.restore_directory()?;
        rebuild.seal_if_old_cluster_responds(setup)
    })?;
    // An invalid alert rule must not delay the applications, so its error is returned after they are restored.
    let monitoring_result = rebuild.run_once("monitoring", || {
        monitoring::restore(
            servers,
            source,
            &downloaded(CONFIG_DIR).to_string_lossy(),
            setup.seal.is_none(),
        )
    });
    rebuild.run_once("configuration", || rebuild.deploy_configuration())?;
    let active = rebuild
        .cluster
        .fetch()?
        .configuration
        .ok_or("the nodes report no configuration; repeat this command")?;
    let mut failed = Vec::new();
    for (name, settings) in &active.applications {
        if let Err(reason) = rebuild.restore_application(name, settings) {
            print_stderr(&format!("Error: {name}: {reason}\n"));
            failed.push(name.as_str());
        }
    }
    if !vagga_settings::deploys_to(&rebuild.cluster.inventory) {
        print_stderr(
            "Warning: the default cluster is unchanged, so `vagga --on` still addresses another cluster; to switch, run `verwalter clusters use NAME`\n",
        );
    }
    let full_path = directory.canonicalize().unwrap_or(directory.into());
    let command = format!("verwalter setup --directory {}", full_path.display());
    if !failed.is_empty() {
        if setup.seal.is_some() {
            print_line(&format!(
                "A sealed application cannot reach an external database. Once the old servers are off, end the seal with:\n  {command} --unseal"
            ));
        }
        return Err(format!(
            "the rebuild of {} is unfinished; follow the steps above or run `verwalter apps remove APP`, and repeat this command",
            failed.join(", ")
        ));
    }
    monitoring_result.map_err(|reason| {
        format!("{reason}\nThe applications are restored. Repeat this command to finish the rebuild")
    })?;
    rebuild.run_once(LAST_STEP, || Ok(()))?;
    source.ssh.run(&format!("rm -rf {REBUILD_DIR}/files"))?;
    let (state, option) = match setup.seal {
        Some(_) => ("is sealed", " --unseal"),
        None => ("makes no off-site backups yet", ""),
    };
    print_line(&format!(
        "\nThe cluster is rebuilt, but {state}. To make it production, switch the old servers off, point DNS at the new \
         ones, and run:\n  {command}{option} --backup-to {url}"
    ));
    Ok(())
}

impl ClusterRebuild<'_> {
    fn run_once(&self, step: &str, run: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
        if !has_done(self.source, step) {
            run()?;
            self.source.ssh.run(&format!(
                "cd {REBUILD_DIR}; mkdir -p done; touch done/{}; sync done .",
                shell_quote(step)
            ))?;
        }
        Ok(())
    }
}
