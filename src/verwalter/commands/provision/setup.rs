//! `verwalter setup`, which turns servers into a cluster over SSH.
//!
//! Every step is derived from the state of the servers, so an interrupted run continues when it is repeated.

mod backups;
mod disk_images;
mod known_cluster;
mod mesh;
pub(super) mod owner_key;
mod rebuild;
pub mod secrets_key;

use common::application::command_line::file_option;
use common::cli::{CliProgramSpec, ManPageContent, flag, option, options, positional};
use common::escape::shell_quote;
use std::io::IsTerminal;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cluster::KEY_FILE;
use cluster::subnet::{IpSubnet, is_public};
use common::cli::output::{Tone, print, print_line, print_stderr};
use common::cli::phases;
use common::secrets::openssh;
use verwalter_model::distribution::sandbox_rules::{SANDBOXES_DIR, validate_directory};
use verwalter_model::failure::{CommandFailure, CommandResult, run_command};
use verwalter_node::host::daemon_dirs::OPTIONS_FILE;
use verwalter_node::host::files::write_file;
use verwalter_node::mesh::MemberList;
use verwalter_node::proxy::listener::CaddyListener;

use self::backups::BackupChange;
use self::mesh::{ClusterTransport, TransportOptions};
use self::secrets_key::has_secrets_key;
use super::monitoring::{self, HeartbeatChange, MonitoringChange};
use super::node_programs::NodePrograms;
use super::server::{SetupServer, refuse_outdated};
use super::signed_tools::SignedTools;
use super::ssh::is_destination;
use super::wait::{wait_for_cantal, wait_for_leader, wait_until};
use super::{console_domain, firewall};
use crate::cluster_directory::{DEFAULT_DIRECTORY, clusters, fetch_configuration, vagga_settings};
use crate::completion::NODES;
use crate::inventory::{ClusterInventory, known_clusters, pinned_host_keys};
use crate::prompt::confirm;
use crate::transport::ClusterConnection;

options! {
    struct SetupOptions {
        /// Apply the plan without asking
        yes: bool = flag(&["-y", "--yes"]),
        /// Read the URL of the alert webhook from standard input, install it on all nodes, and send a test alert from
        /// each
        webhook: bool = flag(&["--webhook"]),
        /// Also store backups at `s3:HOST/BUCKET` or `sftp:USER@HOST:DIR`, or stop with `none`. The credentials are
        /// read from standard input
        backup_to: Option<String> = option(&["--backup-to"], "URL"),
        /// Make all nodes post to this URL every minute, so that an outside service can report their outage, or stop
        /// with `none`
        heartbeat: Option<String> = option(&["--heartbeat"], "URL"),
        /// Serve all domains as plain HTTP on this address, for your own proxy, tunnel or load balancer, or return to
        /// HTTPS on ports 80 and 443 with `none`. The nodes remember this choice
        behind_proxy: Option<String> = option(&["--behind-proxy"], "ADDRESS:PORT"),
        /// The owner's private key, which is created for a new cluster if it is missing (default
        /// ~/.config/verwalter/owner)
        key: Option<String> = file_option(&["--key"]),
        /// Make the key in --key, or else the recorded one, the only owner key of all nodes. It is created if it is
        /// missing
        replaces_owner_key: bool = flag(&["--replace-owner-key"]),
        /// For a new cluster, the subnet in which the nodes communicate, such as 10.1.0.0/16; may be repeated
        networks: Vec<String> = option(&["--network"], "CIDR"),
        /// Name or directory of the cluster (default ./cluster; without servers, also the default in `verwalter
        /// clusters`)
        directory: Option<String> = option(&["--directory", "--cluster"], "DIR").complete(clusters::CLUSTER.completion),
        /// Install the programs of this release archive, for servers with another CPU architecture; may be repeated
        archives: Vec<String> = file_option(&["--archive"]),
        /// Replace the alert rules, receivers and other files in /etc/cantal on all nodes with those of this node. By
        /// default, a node only receives the files that it lacks
        monitoring_from: Option<String> = option(&["--monitoring-from"], "NODE").complete(NODES),
        /// Serve the web UI over HTTPS on this domain, or stop serving it with `none`
        console_domain: Option<String> = option(&["--console-domain"], "DOMAIN"),
        /// `encrypted` (the default for a new cluster) or `open`. An existing cluster is converted while it runs
        transport: Option<String> = option(&["--transport"], "MODE"),
        /// The IP address and optional UDP port at which other nodes reach a node behind NAT, or `auto`; may be
        /// repeated
        endpoints: Vec<String> = option(&["--endpoint"], "NODE=ADDRESS"),
        /// A trusted IPv4 subnet that may use the HTTP ports of an encrypted cluster in clear text, or `none`; may be
        /// repeated
        listen_also: Vec<String> = option(&["--listen-also"], "CIDR"),
        /// The MTU of the tunnel in an encrypted cluster (default 1380). Choose at most the network's MTU minus 80
        mtu: Option<String> = option(&["--mtu"], "BYTES"),
        /// `on` (the default) or `off`. The nodes remember this choice
        backups: Option<String> = option(&["--backups"], "MODE"),
        /// With --backup-to or --restore-from, the region of S3 storage that needs one
        backup_region: Option<String> = option(&["--backup-region"], "REGION"),
        /// Rebuild a lost cluster on empty servers from its off-site storage. The credentials are read from standard
        /// input
        restore_from: Option<String> = option(&["--restore-from"], "URL"),
        /// With --restore-from, also restore the earlier values of secrets that have been replaced since the data was
        /// written
        restores_secrets: bool = flag(&["--restore-secrets"]),
        /// Let the applications of a sealed rebuild reach the outside, and resume its heartbeat
        unseal: bool = flag(&["--unseal"]),
        /// Servers to add, as for ssh. The user must be root or have sudo. The nodes in cluster/nodes.yaml are always
        /// included
        servers: Vec<String> = positional("USER@HOST"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &[
        "verwalter setup root@203.0.113.7",
        "verwalter setup --backup-to s3:HOST/BUCKET",
    ],
    manual: ManPageContent {
        section: 1,
        description: &[include_str!("setup_manual.txt")],
        lists: &[
            (
                "EXIT STATUS",
                &[
                    (
                        "0",
                        "All nodes are set up and have the same leader. After --restore-from, the applications are running.",
                    ),
                    (
                        "1",
                        "A server was not set up, an application was not restored, or the plan was declined.",
                    ),
                    ("2", "Invalid usage."),
                ],
            ),
            (
                "FILES",
                &[
                    ("/etc/cantal/webhook", "On each node, the URL from --webhook."),
                    ("/etc/cantal/heartbeat", "On each node, the URL from --heartbeat."),
                    (
                        "/etc/cantal/alerts.yaml",
                        "Alert rules. Edit the file on one node, and pass that node to --monitoring-from.",
                    ),
                ],
            ),
        ],
        see_also: &["verwalter(8)"],
    },
    ..CliProgramSpec::of::<SetupOptions>(
        "verwalter setup",
        "turns servers into a cluster over SSH, or adds and upgrades nodes",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |options| run(&options))
}

/// One run of `setup`.
struct ClusterSetup {
    directory: PathBuf,
    inventory: ClusterInventory,
    networks: Vec<IpSubnet>,
    options: TransportOptions,
    backups: BackupChange,
    /// The value of `--behind-proxy`.
    listener: Option<CaddyListener>,
    /// `None` if the cluster has never been encrypted.
    members: Option<MemberList>,
    /// The digest of the current cluster key. `None` for a new cluster.
    cluster_key: Option<String>,
    programs: NodePrograms,
    /// The servers that have not failed, with the cluster's members first.
    servers: Vec<SetupServer>,
    /// The SSH destinations of the servers that have failed.
    failed: Vec<String>,
}

fn run(options: &SetupOptions) -> CommandResult {
    let selected = options.directory.as_deref();
    // Servers on the command line must not join the default cluster by accident.
    let directory = match selected {
        Some(value) => clusters::resolve(value),
        None if options.servers.is_empty() => clusters::implied_directory()?,
        None => DEFAULT_DIRECTORY.into(),
    };
    let recorded = ClusterInventory::read(&directory)?;
    let mut destinations: Vec<&String> = Vec::new();
    for destination in recorded
        .nodes
        .iter()
        .map(|node| &node.ssh)
        .chain(&options.servers)
    {
        if !is_destination(destination) {
            return Err(
                CommandFailure::usage(format!("{destination:?} is not an SSH destination"))
                    .with_next_step("expected USER@HOST"),
            );
        } else if !destinations.contains(&destination) {
            destinations.push(destination);
        }
    }
    if destinations.is_empty() || options.restore_from.is_some() && options.servers.is_empty() {
        return Err(CommandFailure::usage(
            "name at least one server, as in: verwalter setup root@alpha",
        ));
    }
    if options.restore_from.is_some() && options.replaces_owner_key {
        return Err(CommandFailure::usage(
            "--restore-from needs the old owner key; replace the key after the rebuild",
        ));
    }
    if options.restore_from.is_some() && options.unseal {
        return Err(CommandFailure::usage(
            "pass --unseal in a separate command, after --restore-from",
        ));
    }
    if options.restores_secrets && options.restore_from.is_none() {
        return Err(CommandFailure::usage("--restore-secrets needs --restore-from"));
    }
    let transport = TransportOptions::parse(options).map_err(CommandFailure::usage)?;
    let backups = BackupChange::parse(options).map_err(CommandFailure::usage)?;
    if recorded.nodes.is_empty() {
        known_cluster::refuse_second_directory(&directory, &options.servers, options.restore_from.is_some())?;
    }
    let mut setup = ClusterSetup {
        backups,
        options: transport,
        listener: CaddyListener::from_option(options.behind_proxy.as_deref())
            .map_err(CommandFailure::usage)?,
        members: None,
        cluster_key: None,
        networks: IpSubnet::parse_options(&options.networks)?,
        inventory: recorded.clone(),
        programs: NodePrograms::default(),
        servers: Vec::new(),
        failed: Vec::new(),
        directory,
    };
    if let Some(path) = options.key.as_deref() {
        setup.inventory.set_owner_key(path)?;
    }
    if std::path::absolute(&setup.directory).is_ok_and(|dir| {
        setup
            .inventory
            .owner_key_path()
            .is_ok_and(|key| key.starts_with(dir))
    }) {
        return Err(CommandFailure::usage(
            "the owner key must be outside the cluster directory, which belongs in git",
        )
        .with_next_step("pass --key with a path outside that directory"));
    }
    let domain = options
        .console_domain
        .as_deref()
        .map(console_domain::parse)
        .transpose()
        .map_err(CommandFailure::usage)?;
    let heartbeat = options.heartbeat.as_deref().map(HeartbeatChange::parse);
    let monitoring_change = MonitoringChange {
        heartbeat: heartbeat.transpose().map_err(CommandFailure::usage)?,
        webhook_url: options.webhook.then(monitoring::prompt_for_url).transpose()?,
        source_node: options.monitoring_from.clone(),
    };
    setup.backups.read_credentials()?;
    let source = setup.backups.rebuild_source().cloned();
    if options.replaces_owner_key {
        let is_confirmed = options.yes;
        owner_key::replace(&setup.directory, &setup.inventory, &destinations, is_confirmed)?;
    }
    let mut local_changes = Vec::new();
    if let Some(source) = &source {
        local_changes = setup.forget_lost_nodes(source)?;
        destinations
            .retain(|destination| !setup.inventory.nodes.is_empty() || options.servers.contains(destination));
    }
    setup.programs = NodePrograms::load(&options.archives)?;
    setup.check_servers(&destinations, &options.servers)?;
    setup.refuse_lost_cluster()?;
    monitoring_change.find_source(&setup.servers)?;
    let mut cluster_changes = setup.plan_transport()?;
    cluster_changes.extend(setup.plan_backups()?);
    cluster_changes.extend(setup.plan_unseal()?);
    if let Some(source) = &source {
        cluster_changes.extend(setup.plan_rebuild(source)?);
    } else {
        local_changes.extend(setup.plan_stored_secrets_key()?);
    }
    let pending = setup.print_plan()?;
    for (place, changes) in [
        ("all nodes", &cluster_changes),
        ("this workstation", &local_changes),
    ] {
        if !changes.is_empty() {
            print_line(&format!("{place}:\n  {}", changes.join("\n  ")));
        }
    }
    let others = Vec::from_iter(known_clusters().into_keys()).join(", ");
    let is_new_cluster =
        source.is_none() && recorded.nodes.is_empty() && !setup.servers.iter().any(SetupServer::is_member);
    if is_new_cluster && !others.is_empty() {
        print_stderr(&format!(
            "Warning: this plan creates another cluster besides {others}; to extend the existing cluster \
             instead, run `verwalter nodes add {}`\n",
            options.servers.join(" ")
        ));
    }
    let has_plan = !pending.is_empty() || !cluster_changes.is_empty();
    if has_plan && !options.yes {
        confirm()?;
    }
    if let Some(source) = &source {
        setup.download_backup(source)?;
    }
    setup.test_storage_of_new_cluster()?;
    setup.apply(&pending)?;
    let has_stored_key = setup.store_secrets_key()?;
    clusters::register(&setup.directory);
    setup.apply_transport()?;
    setup.save_inventory()?;
    let leader = setup.verify();
    // A blocked port is the most likely reason why the verification fails.
    firewall::check(&setup.servers, setup.is_encrypted())?;
    let leader = leader?;
    // A mistyped URL or rule must not leave the nodes without backups, so its error is returned last.
    let mut monitoring_result = monitoring_change.apply(&setup.servers);
    let mut has_changed = has_plan || has_stored_key || setup.inventory != recorded;
    // An interrupted migration may have left deploy-to in either form.
    let previous = [false, true].map(|deploy_over_ssh| {
        ClusterInventory {
            deploy_over_ssh,
            ..recorded.clone()
        }
        .addresses()
    });
    vagga_settings::replace_key(&setup.inventory, &recorded.owner_key);
    match vagga_settings::update(&setup.inventory, &previous.concat()) {
        Ok(Some(path)) => {
            print_line(&format!("wrote deploy-to and deploy-key to {}", path.display()));
            has_changed = true;
        }
        Ok(None) => {}
        Err(reason) => print_stderr(&format!("Warning: {reason}\n")),
    }
    setup.rotate_key_if_needed()?;
    let has_domain_changed = console_domain::install(&setup.servers, domain)?;
    setup.apply_backups(&leader)?;
    setup.unseal()?;
    if options.replaces_owner_key && setup.failed.is_empty() {
        setup.check_all_nodes_present()?;
        setup.for_each_server(|_, server| server.refresh())?;
        secrets_key::retire(
            &setup.directory,
            &setup.servers,
            &setup.inventory.load_owner_key()?,
        )?;
    }
    setup.store_tools()?;
    let is_interactive = !options.yes && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    // A backup or an unreachable node may have a receiver.
    if is_interactive && source.is_none() && setup.failed.is_empty() {
        monitoring_result = monitoring_result
            .and_then(|has_copied| Ok(monitoring::offer_webhook(&setup.servers)? || has_copied));
    }
    if let Some(source) = source.filter(|_| setup.failed.is_empty()) {
        super::rebuild::run(
            &setup.servers,
            &setup.directory,
            &source.url,
            &mut setup.backups.current,
            options.restores_secrets,
        )?;
    } else if has_changed || (monitoring_result == Ok(false) && !has_domain_changed) {
        setup.print_summary(&leader, has_changed);
        let applications = validate_directory(&setup.directory.join(SANDBOXES_DIR)).unwrap_or_default();
        if recorded.nodes.is_empty() && !applications.is_empty() {
            print_line("Next, install the applications of the cluster directory: verwalter apply");
        } else if recorded.nodes.is_empty() {
            print_line("Next, create an application: verwalter new APP --domain DOMAIN");
        } else if setup.inventory.nodes.len() > recorded.nodes.len() {
            print_line("To move running instances to the new nodes, run: verwalter balance");
        }
    }
    monitoring_result?;
    if setup.failed.is_empty() {
        return Ok(());
    }
    let mut error = setup.failure_message();
    if recorded.nodes.iter().any(|node| setup.failed.contains(&node.ssh)) {
        error += ". If a node is gone for good, remove it with `verwalter nodes remove NODE`";
    }
    Err(error.into())
}

impl ClusterSetup {
    fn fail(&mut self, destination: &str, reason: &str) {
        print_stderr(&format!("Error: {destination}: {reason}\n"));
        self.failed.push(destination.into());
    }

    fn failure_message(&self) -> String {
        format!(
            "cannot set up {}; fix the errors above and repeat this command",
            self.failed.join(", ")
        )
    }

    /// Runs `step` for each server. A server that fails is reported and takes no part in later steps.
    fn for_each_server(
        &mut self,
        mut step: impl FnMut(&mut ClusterSetup, &mut SetupServer) -> Result<(), String>,
    ) -> Result<(), String> {
        for mut server in std::mem::take(&mut self.servers) {
            match step(self, &mut server) {
                Ok(()) => self.servers.push(server),
                Err(reason) => self.fail(&server.ssh.destination, &reason),
            }
        }
        if self.servers.is_empty() {
            return Err(self.failure_message());
        }
        Ok(())
    }

    fn check_servers(&mut self, destinations: &[&String], typed: &[String]) -> Result<(), String> {
        for destination in destinations {
            print_line(&format!("checking {destination}"));
            match SetupServer::probe(destination) {
                Ok(server) => {
                    // A recorded node may be given again with another user or address.
                    let is_same = |other: &SetupServer| {
                        other.name == server.name
                            && other.value("machine-id") == server.value("machine-id")
                            && other.ips() == server.ips()
                    };
                    self.servers.retain(|other| !is_same(other));
                    self.servers.push(server);
                }
                Err(reason) => self.fail(destination, &reason),
            }
        }
        refuse_outdated(&self.servers)?;
        self.choose_current_members()?;
        self.read_members(typed)?;
        // The member list may have excluded a removed node, whose key must not count.
        self.choose_current_members()?;
        let has_missing_node = self
            .inventory
            .nodes
            .iter()
            .any(|node| self.failed.contains(&node.ssh));
        self.for_each_server(|setup, server| {
            server.choose_listener(setup.listener, setup.servers.first())?;
            server.check()?;
            setup.programs.check(server, &setup.servers)?;
            setup.check_cluster_key(server)?;
            setup
                .servers
                .iter()
                .try_for_each(|other| check_distinct(server, other))
        })?;
        // Creating a second cluster next to an existing one could not be undone.
        if !self.servers[0].is_member()
            && (self.cluster_key.is_some() || has_missing_node || self.members.is_some())
        {
            return Err("no node of the existing cluster is usable, so nothing was changed; fix the errors above and repeat this command, or rebuild a lost cluster with --restore-from".into());
        }
        self.check_owner_key()
    }

    fn check_owner_key(&self) -> Result<(), String> {
        let first = &self.servers[0];
        if !first.is_member() && !self.inventory.owner_key_path()?.exists() {
            return Ok(());
        }
        let (key, path) = (self.inventory.load_owner_key()?, &self.inventory.owner_key);
        first.check_owner(&key, path)?;
        // A node may have been down while the owner key was replaced.
        for problem in self
            .servers
            .iter()
            .filter_map(|server| server.check_owner(&key, path).err())
        {
            print_stderr(&format!("Warning: {problem}\n"));
        }
        Ok(())
    }

    fn store_tools(&mut self) -> Result<(), String> {
        self.for_each_server(|setup, server| {
            let Some(tools) = SignedTools::missing_on(server, &setup.programs) else {
                return Ok(());
            };
            let public_key = openssh::public_key_line(setup.inventory.load_owner_key()?.public());
            phases::run(&format!("{}: storing the tools", server.name), || {
                tools.store(server, &setup.inventory.owner_key_path()?, &public_key)
            })
        })
    }

    /// Prints the changes for each server, and returns the names of the servers that have any.
    fn print_plan(&mut self) -> Result<Vec<String>, String> {
        let (mut pending, mut plan) = (Vec::new(), String::new());
        self.for_each_server(|setup, server| {
            let mut changes = server.planned_changes(&setup.programs)?;
            match (server.is_member(), setup.servers.first()) {
                (false, None) => changes.push(format!(
                    "create a cluster, owned by the key {}",
                    setup.inventory.owner_key
                )),
                (false, Some(first)) => changes.push(format!("join the cluster of {}", first.name)),
                (true, _) => {
                    changes.extend(setup.planned_repairs(server));
                    changes.extend(server.values("stopped").map(|unit| format!("start {unit}")));
                    changes.extend((!has_secrets_key(server)).then(|| "install the secrets key".into()));
                }
            }
            let tools = SignedTools::missing_on(server, &setup.programs);
            changes.extend(tools.map(|_| "store the signed tools for CI and colleagues".into()));
            if !changes.is_empty() {
                pending.push(server.name.clone());
                plan += &format!(
                    "{} ({}):\n  {}\n",
                    server.name,
                    server.ssh.destination,
                    changes.join("\n  ")
                );
            }
            Ok(())
        })?;
        let _ = print(&plan);
        Ok(pending)
    }

    fn apply(&mut self, pending: &[String]) -> Result<(), String> {
        let mut has_cluster = self.servers[0].is_member();
        self.for_each_server(|setup, server| {
            if pending.contains(&server.name) {
                phases::run(&format!("{}: installing", server.name), || {
                    setup.repair(server)?;
                    server.install(&setup.programs)
                })?;
                match (server.is_member(), setup.servers.first()) {
                    (true, _) => setup
                        .replace_lost_member_list(server)
                        .and_then(|()| resume(server))?,
                    (false, Some(member)) => {
                        // The old machine ID of a reinstalled node would count towards the quorum forever. The
                        // removal fails harmlessly if the cluster does not know that ID.
                        if setup.was_reinstalled(server) && remove_old_installation(member, &server.name) {
                            print_line(&format!(
                                "{}: removed its previous installation from the cluster",
                                server.name
                            ));
                        }
                        let mesh_address = setup.admit(server)?;
                        join(server, &setup.servers[0], mesh_address)?;
                    }
                    (false, None) if has_cluster => {
                        return Err("no node of the cluster is available to join".into());
                    }
                    (false, None) => {
                        has_cluster = true;
                        setup.restore_secrets_key(server)?;
                        setup.create_cluster(server)?;
                    }
                }
                server.refresh()?;
            }
            setup.record(server)
        })?;
        self.distribute_secrets_key()
    }

    fn was_reinstalled(&self, server: &SetupServer) -> bool {
        let node = server.inventory_node();
        self.inventory
            .nodes
            .iter()
            .any(|old| old.name == node.name && old.ips == node.ips)
    }

    fn record(&mut self, server: &SetupServer) -> Result<(), String> {
        let node = server.inventory_node();
        // A node that is reachable at a new destination has not failed at its old one.
        if let Some(old) = self.inventory.nodes.iter().find(|old| old.name == node.name) {
            self.failed.retain(|destination| *destination != old.ssh);
        }
        self.inventory.record(node);
        self.save_inventory()
    }

    fn save_inventory(&mut self) -> Result<(), String> {
        let keeps_ssh =
            self.inventory.deploy_over_ssh && self.options.transport != Some(ClusterTransport::Open);
        self.inventory.deploy_over_ssh = self.is_encrypted() || keeps_ssh;
        if ClusterInventory::read(&self.directory)? != self.inventory {
            self.inventory.write(&self.directory)?;
        }
        Ok(())
    }

    fn create_cluster(&mut self, server: &mut SetupServer) -> Result<(), String> {
        let owner = owner_key::create_if_missing(&self.inventory)? + "\n";
        // An existing cluster does not get these directories, since deploying them empty would remove its files.
        for name in ["keys", "sandboxes"] {
            write_file(&self.directory.join(name).join(".gitkeep"), "", 0o644)?;
        }
        // The node is recorded first, so that a repeated run finds this cluster instead of creating another.
        self.record(server)?;
        self.admit(server)?;
        let networks: String = self
            .networks
            .iter()
            .map(|network| format!(" --network {network}"))
            .collect();
        server.verwalter(&format!("init --owner /dev/stdin{networks}"), &owner)?;
        phases::complete(&format!("{}: created the cluster", server.name));
        Ok(())
    }

    /// Waits until all nodes report the same leader, and returns its name. Also checks that the owner can deploy.
    fn verify(&self) -> Result<String, String> {
        let leader = wait_for_leader(&self.servers)?;
        self.servers.iter().try_for_each(wait_for_cantal)?;
        check_client(
            &self.client_inventory(self.inventory.deploy_over_ssh),
            &self.directory,
        )?;
        Ok(leader)
    }

    /// Returns the inventory without the servers that have failed.
    fn client_inventory(&self, deploy_over_ssh: bool) -> ClusterInventory {
        ClusterInventory {
            deploy_over_ssh,
            nodes: self.servers.iter().map(SetupServer::inventory_node).collect(),
            ..self.inventory.clone()
        }
    }

    fn print_summary(&self, leader: &str, has_changed: bool) {
        let names: Vec<&str> = self.servers.iter().map(|server| server.name.as_str()).collect();
        let tone = if self.failed.is_empty() {
            Tone::Success
        } else {
            Tone::Warning
        };
        phases::verdict(tone, &format!("nodes: {} (leader: {leader})", names.join(", ")));
        if !has_changed {
            if self.failed.is_empty() {
                print_line("nothing to change");
            }
            return;
        }
        print_line(&format!(
            "\nKeep {}/ in git.\n{}",
            self.directory.display(),
            if self.inventory.deploy_over_ssh {
                "To open the web UI, run: verwalter console".into()
            } else {
                firewall::login_instructions(&self.servers[0])
            }
        ));
    }
}

fn check_client(inventory: &ClusterInventory, directory: &Path) -> Result<(), String> {
    let known_hosts = pinned_host_keys(directory);
    let connection = ClusterConnection::open(
        &inventory.addresses(),
        &inventory.owner_key_path()?,
        known_hosts.as_deref(),
    );
    let fetched =
        connection.and_then(|connection| fetch_configuration(&connection, &inventory.load_owner_key()?));
    fetched
        .map(drop)
        .map_err(|e| format!("the nodes are set up, but this host cannot deploy to them: {e}"))
}

/// cantal refuses to remove a node that it saw in the last 20 seconds, and a reinstallation can be faster.
fn remove_old_installation(member: &SetupServer, name: &String) -> bool {
    let is_down = || Ok(!member.mesh_state()?.live_peer_names.contains(name));
    wait_until("it is still up", is_down)
        .and_then(|()| member.remove_peer(name))
        .is_ok()
}

fn check_distinct(server: &SetupServer, other: &SetupServer) -> Result<(), String> {
    let destination = &other.ssh.destination;
    if server.name == other.name {
        Err(format!(
            "it has the same host name as {destination} ({}); change it with `hostnamectl set-hostname NAME`",
            server.name
        ))
    } else if server.value("machine-id") == other.value("machine-id") {
        Err(format!(
            "it has the same machine ID as {destination}; remove /etc/machine-id and /var/lib/dbus/machine-id \
             there, and run systemd-machine-id-setup"
        ))
    } else {
        Ok(())
    }
}

/// Starts the daemons of an existing node, and waits for them, so that an upgrade restarts one node at a time.
fn resume(server: &SetupServer) -> Result<(), String> {
    if server.has("stopped") {
        server.ssh.run("systemctl enable --now cantal lithos verwalter")?;
    }
    wait_until(
        "verwalter does not respond; see `journalctl -u verwalter` there",
        || Ok(server.status()?.is_some()),
    )
}

/// `mesh_address` is the address of `member` in an encrypted cluster.
fn join(server: &SetupServer, member: &SetupServer, mesh_address: Option<IpAddr>) -> Result<(), String> {
    let cluster_key = member.read_key(KEY_FILE)?;
    server.create_file(KEY_FILE, &cluster_key, 0o600)?;
    let own = server.ips();
    let has_options = || server.ssh.run(&format!("test -e {OPTIONS_FILE}")).is_ok();
    let had_options = has_options();
    let mut errors = Vec::new();
    let (addresses, option) = match mesh_address {
        Some(address) => (vec![address], "--no-port-check"),
        None => (member.join_addresses(), ""),
    };
    for ip in addresses.iter().filter(|ip| !own.contains(ip)) {
        match server.verwalter(&format!("join {option} {}", shell_quote(&ip.to_string())), "") {
            Ok(_) => {
                phases::complete(&format!("{}: joined {} at {ip}", server.name, member.name));
                warn_if_public(*ip);
                return Ok(());
            }
            // Once `join` has written files, the address works and another one would conflict with them.
            Err(reason) if !had_options && has_options() => {
                return Err(reason.lines().last().unwrap_or_default().trim().into());
            }
            Err(reason) => errors.push(format!("\n  {reason}")),
        }
    }
    Err(format!(
        "cannot join {} at any of its addresses{}",
        member.name,
        errors.concat()
    ))
}

fn warn_if_public(ip: IpAddr) {
    if is_public(ip) {
        print_stderr(&format!(
            "Warning: {ip} is a public address, and images and schedules are not encrypted between nodes; prefer --transport encrypted\n"
        ));
    }
}
