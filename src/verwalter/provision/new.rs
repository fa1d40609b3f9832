//! `verwalter new`, which creates an application's sandbox and deploy key file, and applies them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster_dir::{fetch_configuration, ClusterInventory, DEFAULT_DIRECTORY};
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
use crate::verwalter::applications::network_settings::validate_domain;
use crate::verwalter::applications::variables::NETWORK_ROLE;
use crate::verwalter::ctl::resolve_addresses;
use crate::verwalter::distribution::accept::DeployKeyConfig;
use crate::verwalter::distribution::application_sandboxes::{validate_directory, SANDBOXES_DIR};
use crate::verwalter::distribution::client::DeployOptions;
use crate::verwalter::distribution::listing;
use crate::verwalter::distribution::manifest::{is_application_name, CONFIGURATION};
use crate::verwalter::distribution::messages::DeployPreflightResponse;

const KEYS_DIR: &str = "keys";
const APPLY_TIMEOUT: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewApplicationOption {
    Domain,
    Data,
    DeployKey,
    NoApply,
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
    let applies = !parsed.has(NewApplicationOption::NoApply);
    if applies {
        check_against_cluster(
            directory,
            &files,
            &fetch_configuration(&addresses, &inventory.load_owner_key()?)?,
        )?;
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
    let deployment = DeployOptions {
        path: directory.into(),
        application: CONFIGURATION.into(),
        addresses: addresses
            .iter()
            .flat_map(|address| resolve_addresses(address))
            .flatten()
            .collect(),
        key: inventory.owner_key_path()?,
        wait: APPLY_TIMEOUT,
        is_partial: true,
        ..DeployOptions::default()
    };
    let code = deployment.run()?;
    if code == 0 {
        print_line(&format!(
            "Next, deploy it from its project directory: vagga --on {name} _deploy"
        ));
    }
    Ok(code)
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

/// Fails if applying `directory` would remove a file from the nodes, and warns about files that it would replace.
/// Another owner may have deployed them.
fn check_against_cluster(
    directory: &Path,
    pending: &[PendingClusterFile],
    cluster: &DeployPreflightResponse,
) -> Result<(), String> {
    let (mut missing, mut replaced) = (Vec::new(), Vec::new());
    for (name, active) in &cluster.directories {
        let local = listing::from_directory(&directory.join(name))?;
        // A directory that does not exist is not sent, so the nodes keep theirs.
        if local.is_none()
            && !pending
                .iter()
                .any(|file| file.path.starts_with(directory.join(name)))
        {
            continue;
        }
        let files = active
            .iter()
            .flatten()
            .filter(|(file, _)| !file.is_empty() && !file.starts_with('.'));
        for (file, summary) in files {
            // The first word is the mode, which depends on the umask of the checkout.
            let content = |summary: &String| summary.split_once(' ').map(|(_, content)| content.to_string());
            match local.as_ref().and_then(|local| local.get(file)) {
                None => missing.push(format!("{name}/{file}")),
                Some(own) if content(own) != content(summary) => replaced.push(format!("{name}/{file}")),
                Some(_) => {}
            }
        }
    }
    let (node, directory) = (&cluster.node, directory.display());
    if !missing.is_empty() {
        return Err(format!(
            "nothing was changed, because applying the directory \"{directory}\" would remove {} from the \
             cluster; get these files with `git pull` or from {node}. To remove them, use `verwalter deploy \
             --configuration {directory}`",
            missing.join(", ")
        ));
    }
    if !replaced.is_empty() {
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
