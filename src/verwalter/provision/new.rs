//! `verwalter new`, which creates an application's sandbox and deploy key file, and applies them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster_dir::{fetch_configuration, ClusterInventory, DEFAULT_DIRECTORY};
use super::plan::{ConfigurationPlan, DesiredConfiguration};
use super::sandbox::{with_application, ReservedHostIds, SandboxAllocation};
use super::{print_line, read_optional, with_yaml_key, write_file, yaml_list, yaml_string};
use crate::application::process::is_process_name;
use crate::cli::output::print_stderr;
use crate::cli::{
    CliOption, CliProgramSpec, ManPageContent, ParsedArgs, PositionalArg, PositionalArgArity,
    ShellCompletionKind,
};
use crate::config::keys::HasConfigSchema;
use crate::config::YamlDocument;
use crate::lithos_config::application::SandboxApplicationConfig;
use crate::secrets::openssh;
use crate::sys::hostnames;
use crate::verwalter::applications::admission::sandbox_rules::{
    parse_directory, startup_fingerprints, validate_directory, SANDBOXES_DIR,
};
use crate::verwalter::applications::client::redeploy::{self, RedeployAction};
use crate::verwalter::applications::model::network_settings::validate_domain;
use crate::verwalter::applications::model::variables::NETWORK_ROLE;
use crate::verwalter::ctl::resolve_addresses;
use crate::verwalter::distribution::accept::DeployKeyConfig;
use crate::verwalter::distribution::client::checkout::{ConfigCheckout, ProtectedChanges};
use crate::verwalter::distribution::client::{check_configuration, DeployOptions};
use crate::verwalter::distribution::listing;
use crate::verwalter::distribution::manifest::{is_application_name, CONFIGURATION};
use crate::verwalter::distribution::messages::DeployPreflightResponse;
use crate::verwalter::distribution::revisions::ConfigListings;

const KEYS_DIR: &str = "keys";
const APPLY_TIMEOUT: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewApplicationOption {
    Domain,
    Data,
    DeployKey,
    NoApply,
    DryRun,
    Json,
    Force,
    Directory,
    To,
    Key,
}

pub const TOOL: CliProgramSpec<NewApplicationOption> = CliProgramSpec {
    flags: &[
        CliOption::new(NewApplicationOption::Domain, &["--domain"], "Serve this domain over HTTPS; may be repeated. Without =SERVICE, requests go to the only web service").takes("DOMAIN[=SERVICE]"),
        CliOption::new(NewApplicationOption::Data, &["--data"], "Node that stores the volumes (default: the one with the most free disk space)").takes("NODE"),
        CliOption::new(NewApplicationOption::DeployKey, &["--deploy-key"], "Public OpenSSH ed25519 key that may deploy this application; may be repeated").takes("FILE"),
        CliOption::new(NewApplicationOption::NoApply, &["--no-apply"], "Only write the files"),
        CliOption::new(NewApplicationOption::DryRun, &["--dry-run"], "Only print the plan"),
        CliOption::new(NewApplicationOption::Json, &["--json"], "Print the plan as JSON, and all other output on stderr"),
        CliOption::new(NewApplicationOption::Force, &["--force"], "Apply the directory even if that undoes later changes of the cluster's configuration"),
        CliOption::new(NewApplicationOption::Directory, &["--directory"], "The cluster's configuration directory (default ./cluster)").takes("DIR"),
        CliOption::new(NewApplicationOption::To, &["--to"], "Name or address of any node (default: the nodes in cluster/nodes.yaml)").takes("ADDRESS"),
        CliOption::new(NewApplicationOption::Key, &["--key"], "An owner's private key (default: the one that cluster/nodes.yaml names)").takes("FILE"),
    ],
    positionals: &[PositionalArg {
        name: "APP",
        arity: PositionalArgArity::Required,
        help: "Name of the application. For an existing one, the options are added to its settings",
        completion: ShellCompletionKind::Nothing,
    }],
    value_completions: &[("FILE", ShellCompletionKind::Files), ("DIR", ShellCompletionKind::Files)],
    manual: ManPageContent {
        section: 1,
        description: &[],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "The files were written and, without --no-apply, are active on the nodes."),
                ("1", "The settings conflict with the cluster's, or no node is reachable."),
                ("2", "Invalid usage."),
                ("10", "The services failed to restart with the changed sandbox."),
                ("11", "The configuration is not active on all nodes."),
            ],
        )],
        see_also: &["verwalter(8)"],
    },
    ..CliProgramSpec::new("verwalter new", "creates an application on the cluster")
};

/// A file that is written only after all checks have passed.
struct PendingClusterFile {
    path: PathBuf,
    text: String,
    /// Details that follow the path in the output.
    summary: String,
}

pub fn main() -> i32 {
    TOOL.run(|parsed| run(&parsed))
}

fn run(parsed: &ParsedArgs<NewApplicationOption>) -> Result<i32, String> {
    let name = parsed.positional(0);
    let domains = match check_name(name).and_then(|()| parse_domains(parsed)) {
        Ok(domains) => domains,
        Err(reason) => return Ok(TOOL.usage_error(&reason)),
    };
    let applies = !parsed.has(NewApplicationOption::NoApply);
    if !applies && (parsed.has(NewApplicationOption::DryRun) || parsed.has(NewApplicationOption::Json)) {
        return Ok(
            TOOL.usage_error("--no-apply makes no plan, so it cannot be used with --dry-run or --json")
        );
    }
    let directory = Path::new(
        parsed
            .last(NewApplicationOption::Directory)
            .unwrap_or(DEFAULT_DIRECTORY),
    );
    if !directory.is_dir() {
        return Err(format!(
            "the directory \"{}\" does not exist; run this command where you ran `verwalter setup`, or pass \
             --directory DIR",
            directory.display()
        ));
    }
    let mut inventory = ClusterInventory::read(directory)?;
    if let Some(path) = parsed.last(NewApplicationOption::Key) {
        inventory.set_owner_key(path)?;
    }
    parse_directory(&directory.join(SANDBOXES_DIR))?;
    let data = parsed.last(NewApplicationOption::Data);
    let mut host_ids = ReservedHostIds::read(directory)?;
    let reserved_count = host_ids.applications.len();
    let mut files = vec![sandbox_file(
        directory,
        &inventory,
        name,
        &domains,
        data,
        &mut host_ids,
    )?];
    for path in parsed.values(NewApplicationOption::DeployKey) {
        let file = key_file(directory, Path::new(&path), name)?;
        if files
            .iter()
            .any(|other| other.path == file.path && other.text != file.text)
        {
            return Err(format!(
                "two deploy keys would be written to {}; rename one .pub file",
                file.path.display()
            ));
        }
        files.push(file);
    }
    let mut addresses = parsed.values(NewApplicationOption::To);
    if addresses.is_empty() {
        addresses = inventory.addresses();
    }
    let mut deployment = DeployOptions {
        path: directory.into(),
        application: CONFIGURATION.into(),
        wait: APPLY_TIMEOUT,
        is_partial: true,
        protected_changes: if parsed.has(NewApplicationOption::Force) {
            ProtectedChanges::None
        } else {
            ProtectedChanges::All
        },
        restarted_application: Some(name.into()),
        ..DeployOptions::default()
    };
    if applies {
        let cluster = fetch_configuration(&addresses, &inventory.load_owner_key()?)?;
        let desired = desired_configuration(directory, name, &files, &cluster)?;
        check_against_cluster(directory, &desired.listings, &cluster)?;
        check_configuration(&deployment, &cluster)?;
        let checkout = ConfigCheckout::open(directory)?;
        let revisions = cluster
            .configuration
            .as_ref()
            .map(|active| active.revisions.clone())
            .unwrap_or_default();
        checkout.check(&desired.listings, &revisions, deployment.protected_changes)?;
        print_plan(
            &ConfigurationPlan::new(name, &desired, &cluster),
            parsed.has(NewApplicationOption::Json),
        )?;
        if parsed.has(NewApplicationOption::DryRun) {
            return Ok(0);
        }
        // The directory is up to date, so the following edits must not count as conflicts.
        if !parsed.has(NewApplicationOption::Force) {
            checkout.advance(&revisions);
        }
    }
    if host_ids.applications.len() > reserved_count {
        host_ids.write(directory)?;
    }
    for PendingClusterFile { path, text, summary } in &files {
        if read_optional(path)?.as_ref() == Some(text) {
            print_line(&format!("{} is up to date", path.display()));
        } else {
            write_file(path, text, 0o644)?;
            print_line(&format!("wrote {}{summary}", path.display()));
        }
    }
    domains
        .keys()
        .for_each(|domain| warn_about_dns(domain, &inventory));
    if !applies {
        print_line(&format!("To apply the configuration, run: verwalter new {name}"));
        return Ok(0);
    }
    deployment.addresses = addresses
        .iter()
        .flat_map(|address| resolve_addresses(address))
        .flatten()
        .collect();
    deployment.key = inventory.owner_key_path()?;
    let code = deployment.run()?;
    if code != 0 {
        return Ok(code);
    }
    let cluster = fetch_configuration(&addresses, &inventory.load_owner_key()?)?;
    if cluster
        .configuration
        .is_some_and(|active| active.pending_restarts.contains(name))
    {
        return restart_services(name, deployment);
    }
    print_line(&format!(
        "Next, deploy it from its project directory: vagga --on {name} _deploy"
    ));
    Ok(0)
}

/// Makes the application's containers use its changed sandbox, which lithos reads only at their start.
fn restart_services(name: &str, deployment: DeployOptions) -> Result<i32, String> {
    let options = DeployOptions {
        application: name.into(),
        ..deployment
    };
    let result = redeploy::run(&options, RedeployAction::Restart(None));
    if result == Ok(0) {
        print_line(&format!("applied: {name} runs with the changed sandbox"));
    } else {
        print_stderr(&format!(
            "the sandbox of {name} is installed, but not all services have restarted with it; fix the error \
             or undo the change, and run `verwalter new {name}` again\n"
        ));
    }
    result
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

/// Reads the directories that the cluster accepts. The first of `pending` is the sandbox of `application`.
fn desired_configuration(
    directory: &Path,
    application: &str,
    pending: &[PendingClusterFile],
    cluster: &DeployPreflightResponse,
) -> Result<DesiredConfiguration, String> {
    let mut listings = ConfigListings::new();
    for name in cluster.directories.keys() {
        let dir = directory.join(name);
        let will_exist = pending.iter().any(|file| file.path.starts_with(&dir));
        listings.insert(
            name.clone(),
            listing::from_directory(&dir)?.or(will_exist.then(BTreeMap::new)),
        );
    }
    let mut edited_files = Vec::new();
    for file in pending {
        if read_optional(&file.path)?.as_ref() != Some(&file.text) {
            edited_files.extend(
                file.path
                    .strip_prefix(directory)
                    .map(|path| path.display().to_string()),
            );
        }
    }
    let sandboxes = directory.join(SANDBOXES_DIR);
    let mut applications = validate_directory(&sandboxes)?;
    let document = YamlDocument::parse(application, &pending[0].text);
    if let Some(config) = SandboxApplicationConfig::read(&document, &pending[0].path)? {
        let settings = applications.entry(application.into()).or_default();
        (settings.domains, settings.data) = (config.domains, config.data);
    }
    Ok(DesiredConfiguration {
        listings,
        applications,
        startup_fingerprints: startup_fingerprints(&sandboxes),
        edited_files,
    })
}

fn check_name(name: &str) -> Result<(), String> {
    if name == NETWORK_ROLE {
        Err(format!("the name {name:?} is reserved; choose another one"))
    } else if is_application_name(name) {
        Ok(())
    } else {
        Err(format!(
            "invalid application name {name:?}; use up to 64 lowercase letters, digits, `_`, `.` and `-`, \
             starting with a letter or digit"
        ))
    }
}

/// Returns the service of each `--domain`, which is empty if none is given.
fn parse_domains(parsed: &ParsedArgs<NewApplicationOption>) -> Result<BTreeMap<String, String>, String> {
    let parse = |value: String| {
        let (domain, service) = value.split_once('=').unwrap_or((&value, ""));
        let domain = domain.to_ascii_lowercase();
        validate_domain(&domain)?;
        if value.contains('=') && !is_process_name(service) {
            return Err(format!(
                "invalid service name {service:?} for {domain}; use the name of one of the project's services"
            ));
        }
        Ok((domain, service.to_string()))
    };
    parsed
        .values(NewApplicationOption::Domain)
        .into_iter()
        .map(parse)
        .collect()
}

/// Creates the application's sandbox. In an existing one, only the key `application` changes.
fn sandbox_file(
    directory: &Path,
    inventory: &ClusterInventory,
    name: &str,
    domains: &BTreeMap<String, String>,
    data: Option<&str>,
    host_ids: &mut ReservedHostIds,
) -> Result<PendingClusterFile, String> {
    let dir = directory.join(SANDBOXES_DIR);
    let path = dir.join(format!("{name}.yaml"));
    for (other, settings) in validate_directory(&dir)?
        .iter()
        .filter(|(other, _)| *other != name)
    {
        if let Some(domain) = domains
            .keys()
            .find(|domain| settings.domains.contains_key(*domain))
        {
            return Err(format!(
                "the domain {domain} belongs to the application {other}; remove it from {}/{other}.yaml first",
                dir.display()
            ));
        }
    }
    let mut details = Vec::new();
    let text = match read_optional(&path)? {
        Some(text) => text,
        None => {
            let allocation = SandboxAllocation::first_free(&dir, &node_ips(inventory), name, host_ids)?;
            host_ids.applications.insert(name.into(), allocation.first_id);
            details.push(format!(
                "user IDs from {}, network 10.{}.0.0/16",
                allocation.first_id, allocation.network_number
            ));
            allocation.sandbox_text(name) + "application: {}\n"
        }
    };
    let before = SandboxApplicationConfig::read(&YamlDocument::parse(name, &text), &path)?.ok_or_else(|| {
        format!(
            "{} exists and has no key `application`, so it belongs to your own scheduler; choose another name",
            path.display()
        )
    })?;
    let mut settings = before.clone();
    for (domain, service) in domains {
        let current = settings.domains.entry(domain.clone()).or_default();
        if !service.is_empty() {
            current.clone_from(service);
        }
    }
    if data.is_some() || settings.data.is_none() {
        let node = data_node(inventory, data)?;
        if let Some(old) = settings.data.as_ref().filter(|old| **old != node) {
            print_stderr(&format!(
                "Warning: the volumes stay on {old}, and their services will wait. Copy /var/lib/lithos-data/{name} \
                 to {node}, and then run on a node: verwalter action {name} data host={node}\n"
            ));
        }
        details.push(format!("data on {node}"));
        settings.data = Some(node);
    }
    Ok(PendingClusterFile {
        text: if settings == before {
            text
        } else {
            with_application(&text, &settings)
        },
        summary: if details.is_empty() {
            String::new()
        } else {
            format!(" ({})", details.join(", "))
        },
        path,
    })
}

fn data_node(inventory: &ClusterInventory, requested: Option<&str>) -> Result<String, String> {
    let names: Vec<&str> = inventory.nodes.iter().map(|node| node.name.as_str()).collect();
    match requested {
        // A cluster that was set up with `init` and `join` has no inventory.
        Some(name) if names.is_empty() || names.contains(&name) => Ok(name.into()),
        Some(name) => Err(format!(
            "unknown node {name:?}; pass one of these to --data: {}",
            names.join(", ")
        )),
        None => {
            let largest = inventory.nodes.iter().rev().max_by_key(|node| node.free_gib);
            largest.map(|node| node.name.clone()).ok_or_else(|| {
                "nodes.yaml lists no node; run `verwalter setup USER@HOST`, or pass --data NODE".into()
            })
        }
    }
}

/// Adds `application` to the file of the public key at `source`. A new file is named after `source`.
fn key_file(directory: &Path, source: &Path, application: &str) -> Result<PendingClusterFile, String> {
    let fail = |reason: &dyn std::fmt::Display| format!("--deploy-key {}: {reason}", source.display());
    let content = std::fs::read_to_string(source).map_err(|e| fail(&e))?;
    if content.contains("PRIVATE KEY") {
        return Err(fail(&"this is a private key; pass its .pub file"));
    }
    let key = openssh::parse_public_key(&content).map_err(|e| fail(&e))?;
    let dir = directory.join(KEYS_DIR);
    // Nodes use only the first file that has a key, so a known key must stay in its file.
    let mut paths: Vec<PathBuf> = dir
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|file| file.path())
        .collect();
    paths.sort();
    for path in paths
        .into_iter()
        .filter(|path| path.extension().is_some_and(|end| end == "yaml"))
    {
        let mut known: DeployKeyConfig =
            crate::config::load(&path, &DeployKeyConfig::KIND).map_err(|problems| problems.first_line())?;
        if openssh::parse_public_key(&known.key) == Ok(key) {
            let mut text = read_optional(&path)?.unwrap_or_default();
            if !known.applications.iter().any(|name| name == application) {
                known.applications.push(application.into());
                text = with_yaml_key(
                    &text,
                    "applications",
                    &format!(" {}", yaml_list(&known.applications)),
                );
            }
            return Ok(PendingClusterFile {
                path,
                text,
                summary: String::new(),
            });
        }
    }
    let name = source
        .file_stem()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase();
    let path = dir.join(format!("{name}.yaml"));
    if !is_application_name(&name) || path.exists() {
        return Err(fail(&format!(
            "the key name {name:?} is invalid or belongs to another key; copy the file to a name such as alice.pub"
        )));
    }
    let line = yaml_string(content.lines().next().unwrap_or_default().trim());
    Ok(PendingClusterFile {
        path,
        text: format!("key: {line}\napplications: [{}]\n", yaml_string(application)),
        summary: String::new(),
    })
}

/// Fails if applying `directory` would remove a file from the nodes. Warns about files that it would replace,
/// if no revision shows whether another owner has deployed them.
fn check_against_cluster(
    directory: &Path,
    listings: &ConfigListings,
    cluster: &DeployPreflightResponse,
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
    let has_revision = cluster.configuration.is_some() && ConfigCheckout::open(directory)?.base.is_some();
    let (node, directory) = (&cluster.node, directory.display());
    if !missing.is_empty() {
        return Err(format!(
            "nothing was changed, because applying the directory \"{directory}\" would remove {} from the \
             cluster; get these files with `git pull` or from {node}. To remove them, use `verwalter deploy \
             --configuration {directory}`",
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

fn node_ips(inventory: &ClusterInventory) -> Vec<IpAddr> {
    let ips = inventory.nodes.iter().flat_map(|node| &node.ips);
    ips.filter_map(|ip| ip.parse().ok()).collect()
}

fn warn_about_dns(domain: &str, inventory: &ClusterInventory) {
    let resolve = |name: &str| {
        let addresses = hostnames::resolve(name, 0).unwrap_or_default();
        Vec::from_iter(addresses.iter().map(|address| address.ip()))
    };
    let resolved = resolve(domain);
    let problem = if resolved.is_empty() {
        "does not resolve".to_string()
    } else {
        // Behind NAT, a node's public address is only known as the address that the workstation uses.
        let mut nodes = node_ips(inventory);
        nodes.extend(inventory.addresses().iter().flat_map(|address| resolve(address)));
        match resolved
            .iter()
            .find(|ip| !nodes.is_empty() && !nodes.contains(ip))
        {
            Some(ip) => format!("resolves to {ip}, which is not a node"),
            None => return,
        }
    };
    print_stderr(&format!(
        "Warning: {domain} {problem}; it gets no certificate until its DNS records point to the nodes or to \
         their load balancer\n"
    ));
}
