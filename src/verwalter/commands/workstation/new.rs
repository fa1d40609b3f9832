//! `verwalter new`, which creates an application's sandbox and deploy key file, and applies them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use common::application::command_line::file_option;
use common::application::process::is_process_name;
use common::cli::output::{print_line, print_stderr};
use common::cli::{CliProgramSpec, ManPageContent, flag, option, options, positional};
use sys::hostnames;
use verwalter_model::application::copies;
use verwalter_model::application::sites::{split_route, validate_route};
use verwalter_model::application::variables::NETWORK_ROLE;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::distribution::release_request::RedeployAction;
use verwalter_model::distribution::sandbox_rules::{
    ApplicationSettingsByName, SANDBOXES_DIR, parse_directory, validate_directory,
};
use verwalter_model::failure::{CommandFailure, CommandResult, run_command};

use super::copies::{GeneratedLogins, inherit_settings, with_parent_routes};
use super::flags::{ClusterOption, DRY_RUN, FORCE, JSON};
use crate::cluster_directory::apply::{ConfigurationChange, PendingClusterFile};
use crate::cluster_directory::sandbox::{ReservedHostIds, SandboxAllocation, sandbox_text};
use crate::cluster_directory::{clusters, key_files};
use crate::completion::NODES;
use crate::deploy::{DeployOptions, redeploy};
use crate::inventory::ClusterInventory;

options! {
    struct Options {
        /// Serve this domain over HTTPS; may be repeated. Without =SERVICE, requests go to the only web service
        domains: Vec<String> = option(&["--domain"], "DOMAIN[=SERVICE]"),
        /// Create a sealed copy that gets the data and secrets of this application
        copy_of: Option<String> = option(&["--copy-of"], "APP"),
        /// Send ports 80 and 443 to the project's own proxy instead of Caddy; certificates are then its job
        own_proxy: bool = flag(&["--own-proxy"]),
        /// Node that stores the volumes (default: the one that has them, or else the most free disk space)
        data: Option<String> = option(&["--data"], "NODE").complete(NODES),
        /// Public OpenSSH ed25519 key that may deploy this application; may be repeated
        deploy_keys: Vec<PathBuf> = file_option(&["--deploy-key"]),
        /// Only write the files
        no_apply: bool = flag(&["--no-apply"]),
        dry_run: bool = DRY_RUN,
        /// Print the plan as JSON, and all other output on stderr
        json: bool = JSON,
        force: bool = FORCE,
        cluster: ClusterOption,
        /// Name or address of any node (default: the nodes in cluster/nodes.yaml)
        addresses: Vec<String> = option(&["--to"], "ADDRESS"),
        /// An owner's private key (default: the one that cluster/nodes.yaml names)
        key: Option<String> = file_option(&["--key"]),
        /// Name of the application. For an existing one, the options are added to its settings
        name: String = positional("APP"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &[
        "verwalter new shop --domain shop.example.com",
        "verwalter new preview --copy-of shop --domain preview.example.com",
    ],
    manual: ManPageContent {
        section: 1,
        description: &[include_str!("new_manual.txt")],
        lists: &[(
            "EXIT STATUS",
            &[
                (
                    "0",
                    "The files were written and, without --no-apply, are active on the nodes.",
                ),
                (
                    "1",
                    "The settings conflict with the cluster's, or no node is reachable.",
                ),
                ("2", "Invalid usage."),
                ("10", "The services failed to restart with the changed sandbox."),
                ("11", "The configuration is not active on all nodes."),
            ],
        )],
        see_also: &["verwalter(8)"],
    },
    ..CliProgramSpec::of::<Options>("verwalter new", "creates an application on the cluster")
};

pub fn main() -> i32 {
    run_command(&TOOL, run)
}

fn run(options: Options) -> CommandResult {
    let name = options.name.as_str();
    check_name(name).map_err(CommandFailure::usage)?;
    let domains = parse_domains(&options.domains).map_err(CommandFailure::usage)?;
    if let Some(domain) = domains.keys().find(|domain| domain.starts_with('*')) {
        return Err(CommandFailure::usage(format!("invalid domain {domain:?}"))
            .with_next_step("add a wildcard afterwards, with `verwalter domains add --certificate`"));
    }
    let applies = !options.no_apply;
    if !applies && (options.dry_run || options.json) {
        return Err(CommandFailure::usage(
            "--no-apply makes no plan, so it cannot be used with --dry-run or --json",
        ));
    }
    let mut cluster = options.cluster.select()?;
    if let Some(path) = &options.key {
        cluster.inventory.set_owner_key(path)?;
    }
    if !options.addresses.is_empty() {
        let addresses = options.addresses.clone();
        cluster.destinations = cluster.inventory.destinations_of(&addresses).unwrap_or(addresses);
    }
    let (directory, inventory) = (&cluster.directory, &cluster.inventory);
    parse_directory(&directory.join(SANDBOXES_DIR))?;
    let data = options.data.as_deref();
    let applications = validate_directory(&directory.join(SANDBOXES_DIR))?;
    let parent = select_parent(&options, &applications)?;
    let domains = match parent.filter(|_| !applications.contains_key(name)) {
        Some(parent) => with_parent_routes(&domains, &applications[parent]),
        None => domains,
    };
    let mut host_ids = ReservedHostIds::read(directory)?;
    let reserved_count = host_ids.applications.len();
    let mut files: Vec<PendingClusterFile> = Vec::new();
    for path in &options.deploy_keys {
        let file = key_files::grant(directory, path, None, &[name.into()])?;
        if files
            .iter()
            .any(|other| other.path == file.path && other.text != file.text)
        {
            return Err(CommandFailure::new(format!(
                "two deploy keys would be written to {}",
                file.path.display()
            ))
            .with_next_step("rename one .pub file"));
        }
        files.push(file);
    }
    // The volumes of a removed application stay on their node, and the cluster remembers that node.
    let fetch_data_node = || -> Result<Option<String>, String> {
        let active = applies.then(|| cluster.fetch()).transpose()?;
        let mut nodes = active
            .and_then(|active| active.configuration)
            .unwrap_or_default()
            .data_nodes;
        // A copy is filled fastest on the node that has its parent's mirror.
        let parent_node = |parent: &str| nodes.get(parent).or(applications[parent].data.as_ref()).cloned();
        let parent_node = parent.filter(|_| data.is_none()).and_then(parent_node);
        Ok(nodes.remove(name).or(parent_node))
    };
    let mut sandbox = sandbox_file(directory, inventory, name, parent, &mut host_ids)?;
    add_domains(directory, name, &mut sandbox, &domains)?;
    if data.is_some()
        || applications
            .get(name)
            .is_none_or(|settings| settings.data.is_none())
    {
        choose_data_node(&mut sandbox, inventory, name, data, fetch_data_node()?)?;
    }
    let logins = GeneratedLogins::add_to(&mut sandbox, name)?;
    if options.own_proxy {
        sandbox.set(&["application", "own-proxy"], true)?;
    }
    files.insert(0, sandbox);
    let change = ConfigurationChange {
        files,
        restarted_application: Some(name.into()),
        is_forced: options.force,
        ..ConfigurationChange::default()
    };
    let active = applies.then(|| change.plan(&cluster, options.json)).transpose()?;
    if options.dry_run {
        return Ok(());
    }
    if host_ids.applications.len() > reserved_count {
        host_ids.write(directory)?;
    }
    change.write(&cluster, active.as_ref())?;
    logins.print();
    domains
        .keys()
        .for_each(|domain| warn_about_dns(domain, inventory));
    if !applies {
        print_line(&format!("To apply the configuration, run: verwalter new {name}"));
        return Ok(());
    }
    let deployment = change.deployment(&cluster)?;
    deployment.run()?;
    if cluster
        .fetch()?
        .configuration
        .is_some_and(|active| active.pending_restarts.contains(name))
    {
        return restart_services(name, deployment);
    }
    let is_default = clusters::settings().is_ok_and(|settings| inventory.has_any_of(&settings.destinations));
    if let Some(cluster) = clusters::name_of(directory).filter(|_| !is_default) {
        print_line(&format!(
            "vagga does not deploy to this cluster by default; to switch, run: verwalter clusters use {cluster}"
        ));
    }
    print_line(&format!(
        "Next, deploy it from its project directory: vagga deploy --on {name}"
    ));
    Ok(())
}

/// Makes the application's containers use its changed sandbox, which lithos reads only at their start.
fn restart_services(name: &str, deployment: DeployOptions) -> CommandResult {
    let options = DeployOptions {
        application: name.into(),
        ..deployment
    };
    let result = redeploy::run(&options, RedeployAction::Restart(None));
    if result.is_ok() {
        print_line(&format!("applied: {name} runs with the changed sandbox"));
    } else {
        print_stderr(&format!(
            "the sandbox of {name} is installed, but not all services have restarted with it; fix the error \
             or undo the change, and run `verwalter new {name}` again\n"
        ));
    }
    result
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

/// Returns the service of each `DOMAIN[=SERVICE]`, which is empty if none is given.
pub fn parse_domains(values: &[String]) -> Result<BTreeMap<String, String>, String> {
    let parse = |value: &String| {
        let (domain, service) = value.split_once('=').unwrap_or((value, ""));
        let (host, path) = split_route(domain);
        let domain = host.to_ascii_lowercase() + path;
        validate_route(&domain)?;
        if value.contains('=') && !is_process_name(service) {
            return Err(format!(
                "invalid service name {service:?} for {domain}; use the name of one of the project's services"
            ));
        }
        Ok((domain, service.to_string()))
    };
    values.iter().map(parse).collect()
}

/// Returns the parent, if the application is or becomes a copy.
fn select_parent<'a>(
    options: &'a Options,
    applications: &'a ApplicationSettingsByName,
) -> Result<Option<&'a str>, String> {
    let (name, requested) = (options.name.as_str(), options.copy_of.as_deref());
    let current = applications.get(name).map(|settings| settings.copy_of.as_deref());
    if requested.is_some() && current.is_some_and(|current| current != requested) {
        return Err(format!(
            "{name} already exists, and cannot become a copy of another application; choose a new name"
        ));
    }
    let Some(parent) = requested.or(current.flatten()) else {
        return Ok(None);
    };
    copies::check_parent(name, parent, applications.get(parent))?;
    if !options.deploy_keys.is_empty() {
        return Err(format!(
            "a copy has no keys of its own; every key that may deploy {parent} may use {name}"
        ));
    }
    Ok(Some(parent))
}

/// Returns the application's sandbox, which is created if it does not exist.
fn sandbox_file(
    directory: &Path,
    inventory: &ClusterInventory,
    name: &str,
    parent: Option<&str>,
    host_ids: &mut ReservedHostIds,
) -> Result<PendingClusterFile, String> {
    let dir = directory.join(SANDBOXES_DIR);
    let mut file = PendingClusterFile::read(dir.join(format!("{name}.yaml")))?;
    if file.text.is_some() {
        return match file.to_sandbox()?.application {
            Some(_) => Ok(file),
            None => Err(format!(
                "{} exists and has no key `application`, so it belongs to your own scheduler; choose another name",
                file.path.display()
            )),
        };
    }
    let allocation = SandboxAllocation::first_free(&dir, &node_ips(inventory), name, host_ids)?;
    let mut sandbox = allocation.sandbox(name);
    if let Some(parent) = parent {
        sandbox = inherit_settings(sandbox, name, &dir, parent)?;
        add_detail(&mut file, &format!("a sealed copy of {parent}"));
    } else {
        host_ids.applications.insert(name.into(), allocation.first_id);
        add_detail(&mut file, &format!("user IDs from {}", allocation.first_id));
    }
    add_detail(
        &mut file,
        &format!("network 10.{}.0.0/16", allocation.network_number),
    );
    file.text = Some(sandbox_text(name, &sandbox)?);
    Ok(file)
}

fn add_detail(file: &mut PendingClusterFile, detail: &str) {
    file.summary = match file.summary.strip_suffix(')') {
        Some(earlier) => format!("{earlier}, {detail})"),
        None => format!(" ({detail})"),
    };
}

/// Sets `data` to the `requested` node, or else to the `recorded` one, or else to the one with the most free space.
fn choose_data_node(
    sandbox: &mut PendingClusterFile,
    inventory: &ClusterInventory,
    name: &str,
    requested: Option<&str>,
    recorded: Option<String>,
) -> Result<(), String> {
    let chosen = data_node(inventory, requested)?;
    let is_member = |old: &String| data_node(inventory, Some(old.as_str())).is_ok();
    let node = recorded
        .clone()
        .filter(|old| requested.is_none() && is_member(old))
        .unwrap_or(chosen);
    if let Some(old) = recorded.filter(|old| *old != node) {
        print_stderr(&if is_member(&old) {
            format!(
                "Warning: the volumes of {name} stay on {old} until you run `verwalter move {name} {node}`\n"
            )
        } else {
            format!(
                "Warning: the volumes of {name} were on {old}, which has left the cluster; run `verwalter recover \
                 {name} {node}`, or start empty with `verwalter action {name} data host={node}`\n"
            )
        });
    }
    add_detail(sandbox, &format!("data on {node}"));
    sandbox.set(&["application", "data"], node)
}

/// Adds `domains` to the `sandbox` of the application `name`. An existing domain keeps its service unless one is given.
pub fn add_domains(
    directory: &Path,
    name: &str,
    sandbox: &mut PendingClusterFile,
    domains: &BTreeMap<String, String>,
) -> Result<(), String> {
    let applications = validate_directory(&directory.join(SANDBOXES_DIR))?;
    for (domain, service) in domains {
        match applications
            .iter()
            .find(|(_, settings)| settings.domains.contains_key(domain))
        {
            Some((other, _)) if other != name => {
                return Err(format!(
                    "the domain {domain} belongs to the application {other}; run `verwalter domains remove {domain}` first"
                ));
            }
            Some(_) if service.is_empty() => {}
            _ => sandbox.set(&["application", "domains", domain], service.as_str())?,
        }
    }
    Ok(())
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

fn node_ips(inventory: &ClusterInventory) -> Vec<IpAddr> {
    let ips = inventory.nodes.iter().flat_map(|node| &node.ips);
    ips.filter_map(|ip| ip.parse().ok()).collect()
}

pub fn warn_about_dns(domain: &str, inventory: &ClusterInventory) {
    if domain.contains(['*', '/']) {
        return;
    }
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
        nodes.extend(inventory.nodes.iter().flat_map(|node| resolve(&node.address)));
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
