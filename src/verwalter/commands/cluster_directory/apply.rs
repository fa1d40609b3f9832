//! Changes files in the cluster directory and deploys it. Every command that edits the configuration takes these
//! steps: check the directory against the cluster, print the plan, write the files, and deploy.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::deploy::configuration::active_applications;
use common::cli::output::{print_line, print_stderr};
use common::lithos_config::{SandboxConfig, decode_valid_keys};
use serde_json::Value;
use verwalter_model::application::copies;
use verwalter_model::distribution::listing;
use verwalter_model::distribution::manifest::CONFIGURATION;
use verwalter_model::distribution::messages::DeployPreflightResponse;
use verwalter_model::distribution::revisions::ConfigListings;
use verwalter_model::distribution::revocation::key_name;
use verwalter_model::distribution::sandbox_rules::{
    ApplicationSettingsByName, SANDBOXES_DIR, check_proxy_ports, parse_sandbox, startup_fingerprints,
    validate_directory,
};
use verwalter_node::host::files::{read_optional, write_file};

use super::plan::{ConfigurationPlan, DesiredConfiguration};
use super::{clusters, fetch_configuration, key_files, yaml_edit};
use crate::deploy::DeployOptions;
use crate::deploy::checkout::ConfigCheckout;
use crate::deploy::configuration::check_configuration;
use crate::inventory::{ClusterInventory, known_clusters, pinned_host_keys};
use crate::transport::ClusterConnection;

const APPLY_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// A cluster whose directory is on this workstation.
pub struct OwnedCluster {
    pub directory: PathBuf,
    pub inventory: ClusterInventory,
    /// The nodes to connect to, as in `deploy-to`.
    pub destinations: Vec<String>,
    connection: OnceCell<ClusterConnection>,
}

impl OwnedCluster {
    /// `value` is the value of `--cluster`.
    pub fn select(value: Option<&str>) -> Result<OwnedCluster, String> {
        let directory = clusters::select(value)?;
        if value.is_none() && known_clusters().len() > 1 {
            let name = clusters::name_of(&directory).unwrap_or_else(|| directory.display().to_string());
            print_stderr(&format!("using the cluster {name}\n"));
        }
        if value.is_none() {
            clusters::warn_if_tools_differ(&clusters::settings().unwrap_or_default());
        }
        OwnedCluster::open(directory)
    }

    pub fn open(directory: PathBuf) -> Result<OwnedCluster, String> {
        let inventory = ClusterInventory::read(&directory)?;
        Ok(OwnedCluster {
            destinations: inventory.addresses(),
            connection: OnceCell::new(),
            directory,
            inventory,
        })
    }

    pub fn require_nodes(&self) -> Result<(), String> {
        if self.inventory.nodes.is_empty() {
            return Err(format!(
                "the directory \"{}\" lists no nodes; run `verwalter setup USER@HOST`",
                self.directory.display()
            ));
        }
        Ok(())
    }

    pub fn known_hosts(&self) -> Option<PathBuf> {
        pinned_host_keys(&self.directory)
    }

    /// Returns the connection that all steps of the command share.
    pub fn connection(&self) -> Result<&ClusterConnection, String> {
        if let Some(connection) = self.connection.get() {
            return Ok(connection);
        }
        let opened = ClusterConnection::open(
            &self.destinations,
            &self.inventory.owner_key_path()?,
            self.known_hosts().as_deref(),
        )?;
        Ok(self.connection.get_or_init(|| opened))
    }

    /// Requests the configuration that is active on the nodes.
    pub fn fetch(&self) -> Result<DeployPreflightResponse, String> {
        let key = self.inventory.load_owner_key()?;
        fetch_configuration(self.connection()?, &key)
    }

    pub fn local_applications(&self) -> Result<ApplicationSettingsByName, String> {
        validate_directory(&self.directory.join(SANDBOXES_DIR))
    }

    pub fn sandbox_path(&self, application: &str) -> PathBuf {
        self.directory
            .join(SANDBOXES_DIR)
            .join(format!("{application}.yaml"))
    }

    /// Opens the sandbox file of an existing application for editing.
    pub fn sandbox(&self, application: &str) -> Result<PendingClusterFile, String> {
        if !self.local_applications()?.contains_key(application) {
            return Err(format!(
                "the directory \"{}\" has no application {application:?}; `verwalter apps` lists the applications",
                self.directory.display()
            ));
        }
        PendingClusterFile::read(self.sandbox_path(application))
    }
}

/// A file that is written only after the checks have passed.
pub struct PendingClusterFile {
    pub path: PathBuf,
    /// `None` deletes the file.
    pub text: Option<String>,
    /// Details that follow the path in the output.
    pub summary: String,
    /// Whether the owner has named the deploy key in this file, which ends its revocation.
    pub adds_key: bool,
}

impl PendingClusterFile {
    pub fn new(path: PathBuf, text: Option<String>) -> PendingClusterFile {
        PendingClusterFile {
            path,
            text,
            summary: String::new(),
            adds_key: false,
        }
    }

    pub fn read(path: PathBuf) -> Result<PendingClusterFile, String> {
        read_optional(&path).map(|text| PendingClusterFile::new(path, text))
    }

    /// Parses the text as a sandbox file.
    pub fn to_sandbox(&self) -> Result<SandboxConfig, String> {
        parse_sandbox(&self.path, self.text.as_deref().unwrap_or_default().as_bytes())
    }

    pub fn set(&mut self, keys: &[&str], value: impl Into<Value>) -> Result<(), String> {
        self.edit(keys, Some(value.into()))
    }

    pub fn unset(&mut self, keys: &[&str]) -> Result<(), String> {
        self.edit(keys, None)
    }

    fn edit(&mut self, keys: &[&str], value: Option<Value>) -> Result<(), String> {
        let edited = yaml_edit::with_value(self.text.as_deref().unwrap_or_default(), keys, value);
        self.text = Some(edited.map_err(|reason| format!("{}: {reason}", self.path.display()))?);
        Ok(())
    }

    /// Returns the name of the deploy key, if this is a key file.
    pub fn key_name(&self) -> Option<String> {
        let name = key_name(&self.path)?;
        self.path
            .parent()?
            .ends_with(key_files::KEYS_DIR)
            .then(|| name.into())
    }

    pub(super) fn write(&self) -> Result<(), String> {
        match &self.text {
            text if *text == read_optional(&self.path)? => Ok(()),
            Some(text) => write_file(&self.path, text, 0o644),
            None => std::fs::remove_file(&self.path)
                .map_err(|e| format!("cannot remove {}: {e}", self.path.display())),
        }
    }
}

#[derive(Default)]
pub struct ConfigurationChange {
    pub files: Vec<PendingClusterFile>,
    /// The application that the caller restarts if its sandbox has changed.
    pub restarted_application: Option<String>,
    pub removed_application: Option<String>,
    /// Whether the nodes may lose the files that the owner has deleted from the directory.
    pub allows_deleted_files: bool,
    pub is_forced: bool,
}

impl ConfigurationChange {
    /// Checks the directory against the cluster and prints the plan. Returns the active configuration.
    pub fn plan(&self, cluster: &OwnedCluster, is_json: bool) -> Result<DeployPreflightResponse, String> {
        let (directory, active) = (&cluster.directory, cluster.fetch()?);
        let desired = self.desired_configuration(directory, &active)?;
        let is_deleted = |path: &str| {
            self.files
                .iter()
                .any(|file| file.text.is_none() && file.path.ends_with(path))
        };
        check_against_cluster(directory, &desired.listings, &active, |path| {
            self.allows_deleted_files || is_deleted(path)
        })?;
        let mut deployment = self.deployment(cluster)?;
        // The sandbox of a removed application usually still exists at this point.
        deployment
            .removed_applications
            .retain(|name| !cluster.sandbox_path(name).exists());
        check_configuration(&deployment, &active)?;
        if let Some(configuration) = active.configuration.as_ref().filter(|_| !self.is_forced) {
            ConfigCheckout::open(directory)?.check(&desired.listings, &configuration.revisions)?;
        }
        let application = self.restarted_application.as_deref().unwrap_or_default();
        print_plan(&ConfigurationPlan::new(application, &desired, &active), is_json)?;
        Ok(active)
    }

    /// Writes the files, and restores them if the result is invalid. `active` is the result of [`Self::plan`].
    pub fn write(
        &self,
        cluster: &OwnedCluster,
        active: Option<&DeployPreflightResponse>,
    ) -> Result<(), String> {
        let originals = self
            .files
            .iter()
            .map(|file| PendingClusterFile::read(file.path.clone()));
        let originals: Vec<_> = originals.collect::<Result<_, _>>()?;
        let written = self
            .files
            .iter()
            .try_for_each(PendingClusterFile::write)
            .and_then(|()| match active {
                Some(active) => check_configuration(&self.deployment(cluster)?, active),
                None => cluster.local_applications().map(drop),
            });
        if written.is_err() {
            return originals
                .iter()
                .try_for_each(PendingClusterFile::write)
                .and(written);
        }
        // The plan has shown that the directory was up to date, so these edits must not count as conflicts.
        if let Some(configuration) = active
            .and_then(|active| active.configuration.as_ref())
            .filter(|_| !self.is_forced)
        {
            ConfigCheckout::open(&cluster.directory)?.advance(&configuration.revisions);
        }
        for (file, original) in self.files.iter().zip(originals) {
            let path = file.path.display();
            print_line(&match &file.text {
                None => format!("deleted {path}"),
                text if *text == original.text => format!("{path} is up to date"),
                Some(_) => format!("wrote {path}{}", file.summary),
            });
        }
        Ok(())
    }

    pub fn deployment(&self, cluster: &OwnedCluster) -> Result<DeployOptions, String> {
        Ok(DeployOptions {
            path: cluster.directory.clone(),
            application: CONFIGURATION.into(),
            connection: cluster.connection()?.clone(),
            key: cluster.inventory.owner_key_path()?,
            wait: APPLY_TIMEOUT,
            // git removes `keys/` together with its last file, and that key must be revoked too.
            is_partial: !self.allows_deleted_files,
            is_forced: self.is_forced,
            restarted_application: self.restarted_application.clone(),
            added_keys: self
                .files
                .iter()
                .filter(|file| file.adds_key)
                .filter_map(PendingClusterFile::key_name)
                .collect(),
            removed_applications: self.removed_application.iter().cloned().collect(),
            ..DeployOptions::default()
        })
    }

    /// Reads the directories that the cluster accepts, and adds the effects of the pending files.
    fn desired_configuration(
        &self,
        directory: &Path,
        active: &DeployPreflightResponse,
    ) -> Result<DesiredConfiguration, String> {
        let sandboxes = directory.join(SANDBOXES_DIR);
        let mut desired = DesiredConfiguration {
            listings: ConfigListings::new(),
            applications: validate_directory(&sandboxes)?,
            startup_fingerprints: startup_fingerprints(&sandboxes),
            edited_files: Vec::new(),
        };
        for name in active.directories.keys() {
            let dir = directory.join(name);
            let will_exist = self.files.iter().any(|file| file.path.starts_with(&dir));
            let mut files = listing::from_directory(&dir)?.or(will_exist.then(BTreeMap::new));
            if let Some(files) = &mut files {
                files.retain(|name, _| {
                    !self
                        .files
                        .iter()
                        .any(|file| file.text.is_none() && file.path == dir.join(name))
                });
            }
            desired.listings.insert(name.clone(), files);
        }
        desired
            .applications
            .retain(|name, _| Some(name) != self.removed_application.as_ref());
        for PendingClusterFile { path, text, .. } in &self.files {
            let Some(text) = text else { continue };
            if read_optional(path)?.as_ref() != Some(text) {
                desired.edited_files.extend(
                    path.strip_prefix(directory)
                        .map(|path| path.display().to_string()),
                );
            }
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            let sandbox: SandboxConfig = decode_valid_keys(path, text.as_bytes(), &["application"])?;
            if let Some(config) = sandbox.application {
                let settings = desired.applications.entry(name.into()).or_default();
                (settings.domains, settings.data) = (config.domains, config.data);
                settings.own_proxy = config.own_proxy;
            }
        }
        check_proxy_ports(&desired.applications)?;
        copies::check_configuration(&desired.applications, active_applications(active))?;
        Ok(desired)
    }
}

/// Prints the plan. After a JSON plan, stdout is redirected to stderr, so that it holds only that document.
fn print_plan(plan: &ConfigurationPlan, is_json: bool) -> Result<(), String> {
    if !is_json {
        print_line(&plan.text());
        return Ok(());
    }
    print_line(&format!("{:#}", serde_json::json!(plan)));
    nix::unistd::dup2_stdout(std::io::stderr().as_fd()).map_err(|e| format!("cannot redirect stdout: {e}"))
}

/// Fails if applying `directory` would remove a file from the nodes. Warns about files that it would replace,
/// if no revision shows whether another owner has deployed them.
fn check_against_cluster(
    directory: &Path,
    listings: &ConfigListings,
    cluster: &DeployPreflightResponse,
    may_remove: impl Fn(&str) -> bool,
) -> Result<(), String> {
    let (mut missing, mut replaced) = (Vec::new(), Vec::new());
    for (name, active) in &cluster.directories {
        // A directory that does not exist is not sent, so the nodes keep theirs.
        let Some(Some(local)) = listings.get(name) else {
            continue;
        };
        let files = active
            .iter()
            .flatten()
            .filter(|(file, _)| !file.is_empty() && !file.starts_with('.'));
        for (file, summary) in files {
            // The first word is the mode, which depends on the umask of the checkout.
            let content = |summary: &String| summary.split_once(' ').map(|(_, content)| content.to_string());
            match local.get(file) {
                None => missing.push(format!("{name}/{file}")),
                Some(own) if content(own) != content(summary) => replaced.push(format!("{name}/{file}")),
                Some(_) => {}
            }
        }
    }
    missing.retain(|path| !may_remove(path));
    let has_revision = cluster.configuration.is_some() && ConfigCheckout::open(directory)?.base.is_some();
    let (node, directory) = (&cluster.node, directory.display());
    if !missing.is_empty() {
        return Err(format!(
            "nothing was changed, because applying the directory \"{directory}\" would remove {} from the \
             cluster; get these files with `git pull` or from {node}. To remove them, use `verwalter apply`",
            missing.join(", ")
        ));
    }
    if !replaced.is_empty() && !has_revision {
        print_stderr(&format!(
            "Warning: {node} has another version of {}, which will be replaced by the version in the \
             directory \"{directory}\"\n",
            replaced.join(", ")
        ));
    }
    Ok(())
}
