//! The `init` and `join` commands, which write the configuration that makes this host a cluster node.
//! Existing files are never overwritten, so both commands can safely be repeated.

pub mod network;
pub mod ports;
mod services;

use super::print_line;
use cluster::cantal::status::{AgentStatusResponse, STATUS_PATH};
use serde::Deserialize as _;
use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;
use std::{fs, io};
use sys::deadline;

use cluster::api_client::{DaemonApiClient, error_message};
use cluster::subnet::{IpSubnet, is_public};
use cluster::{ClusterSecretKey, KEY_FILE};
use common::config::write::to_yaml;
use common::lithos_config::master::LithosDirectories;
use rustc_serialize::hex::ToHex;
use sys::fs::replace;
use sys::random;
use verwalter_model::api::{ClusterNode, DaemonResource, NodeStatus};
use verwalter_model::distribution::accept::{ApplicationDeploySettings, DeployAcceptanceConfig};
use verwalter_model::distribution::messages::ClusterJoinSettings;
use verwalter_model::distribution::{DISTRIBUTION_PORT_OFFSET, accept, auth};
use verwalter_model::facts::MAX_ZONE_BYTES;
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::remote::{DEFAULT_PORT, LOCAL_DAEMON, REQUEST_TIMEOUT, resolve_addresses};
use verwalter_model::secrets_key;
use verwalter_node::host::daemon_dirs::{ACCEPT_FILE, OPTIONS_FILE, node_client};
use verwalter_node::mesh::daemon_options::{CANTAL_OPTIONS_FILE, CANTAL_PORT};
use verwalter_node::mesh::{DEFAULT_STORAGE_DIR, LocalMesh};
use verwalter_node::port_check::PortCheckHost;

use super::flags::{InitOptions, JoinOptions, NodeLocation};

/// The cluster name that the `init` command uses. The cluster key is enough to tell clusters apart, but the
/// monitoring agent cantal also requires a name.
const DEFAULT_CLUSTER_NAME: &str = "cluster";
/// Time allowed for the daemons to start and discover each other.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A configuration file to create: its path, content and permission bits.
type NodeSetupConfigFile = (&'static str, String, u32);

/// Sets up this host as the first node of a new cluster.
pub fn init(options: &InitOptions) -> CommandResult {
    if options.owners.is_empty() {
        return Err(CommandFailure::usage("--owner FILE is required").with_next_step(
            "pass the .pub file of a key made with `ssh-keygen -t ed25519 -N '' -f NEW_FILE`",
        ));
    }
    let mut owners = Vec::new();
    for path in &options.owners {
        let line =
            fs::read_to_string(path).map_err(|e| format!("cannot read the --owner file {path}: {e}"))?;
        accept::parse_owner_key(line.trim()).map_err(|reason| format!("{path}: {reason}"))?;
        owners.push(line.trim().to_owned());
    }
    let networks = IpSubnet::parse_options(&options.location.networks)?;
    let local_ip = network::advertised_address(&networks)?;
    let mut files = option_files(
        &options.location,
        &networks,
        local_ip.is_some_and(|ip| ip.is_ipv6()),
        &format!("--cluster-name {DEFAULT_CLUSTER_NAME}"),
        "",
    )?;
    files.extend(secrets_key::missing_files(&secrets_key::generate()?)?);
    files.push((ACCEPT_FILE, default_accept_rules(owners)?, 0o644));
    if !Path::new(KEY_FILE).exists() {
        let secret = random::bytes::<32>().map_err(|e| {
            format!(
                "cannot generate random numbers: {e}; no cluster key was created, so check that no seccomp \
             filter blocks getrandom(2)"
            )
        })?;
        files.push((KEY_FILE, secret.to_hex() + "\n", 0o600));
    }
    if install(&files)? {
        let mut remote = node_client(REQUEST_TIMEOUT)?;
        wait_for("verwalter is not responding", || {
            NodeStatus::fetch(&mut remote, LOCAL_DAEMON).ok()
        })?;
        wait_for_join_ports()?;
    }
    if let Some(warning) = local_ip.and_then(network::public_address_warning) {
        print_line(&warning)?;
    }
    let local_ip = local_ip.map_or("ADDRESS".into(), |ip| ip.to_string());
    print_line(&format!(
        "To add a node, install the package on it, copy {KEY_FILE} to it, and run: verwalter join {local_ip}"
    ))?;
    Ok(())
}

/// Returns the mesh that `verwalter setup` has created on this host before it runs `init` or `join`.
fn encrypted_mesh() -> Result<Option<LocalMesh>, String> {
    Ok(LocalMesh::load(DEFAULT_STORAGE_DIR.as_ref())?.filter(|mesh| mesh.list.is_encrypted()))
}

/// Returns the `accept.yaml` of a cluster's first node.
fn default_accept_rules(owners: Vec<String>) -> Result<String, String> {
    let directories = [
        ("keys", "/etc/verwalter/keys".into()),
        ("sandboxes", LithosDirectories::of_this_host().sandboxes),
        ("templates", "/etc/verwalter/templates".into()),
        ("scheduler", "/etc/verwalter/scheduler".into()),
    ];
    let rules = DeployAcceptanceConfig {
        owners,
        applications: [("*".into(), ApplicationDeploySettings::default())].into(),
        configuration: directories.map(|(name, path)| (name.into(), path)).into(),
        ..DeployAcceptanceConfig::default()
    };
    Ok(format!(
        "# The deployments that this node accepts, and from which keys.\n{}",
        to_yaml(&rules)?
    ))
}

/// Sets up this host as a node of the cluster that contains the node at `options.address`.
pub fn join(options: &JoinOptions) -> CommandResult {
    let other = &options.address;
    if !Path::new(KEY_FILE).exists() {
        return Err(CommandFailure::new(format!("{KEY_FILE} is missing"))
            .with_next_step(format!("copy it from {other} and keep its mode 0600")));
    }
    let key = ClusterSecretKey::read(KEY_FILE.as_ref())?;
    let mut remote = DaemonApiClient::new(Some(key.clone()), REQUEST_TIMEOUT)?;
    let requested = IpSubnet::parse_options(&options.location.networks)?;
    let node = contact_any_address(&mut remote, &key, other, &requested)?;
    // Check that this node has an address both in the subnets that the cluster uses and in the subnets given
    // with `--network`. The other nodes ignore a node outside of the cluster's subnets, whatever `--network`
    // is set to.
    network::advertised_address(&node.networks)?;
    network::advertised_address(&requested)?;
    let networks = if requested.is_empty() {
        &node.networks
    } else {
        &requested
    };
    let mut files = join_option_files(&options.location, &node, networks)?;
    print_contact_summary(&node, networks)?;
    if !options.no_port_check {
        let (name, address) = (node.welcome.node.clone(), node.distribution_address.ip());
        ports::check_before_join(&key, PortCheckHost { name, address })?;
    }
    if !options.no_accept {
        if let Some(encrypted) = &node.welcome.secrets_key {
            let received = secrets_key::import(&key, encrypted)?;
            if secrets_key::differs_from(&received) {
                print_line(&format!(
                    "Warning: keeping {}, which differs from the key on {}. This node cannot decrypt the \
                     cluster's secrets until you copy that key",
                    secrets_key::PRIVATE_KEY_FILE,
                    node.welcome.node
                ))?;
            }
            files.extend(secrets_key::missing_files(&received)?);
        }
        print_accept_rules(&node.welcome.accept)?;
        files.push((ACCEPT_FILE, node.welcome.accept.clone(), 0o644));
    }
    if install(&files)? {
        let names = wait_for(
            "the nodes cannot reach each other (check that TCP and UDP ports 22682 and 8379 are open)",
            || node_names_once_joined(&mut remote, &node),
        )?;
        if !options.no_accept {
            wait_for_join_ports()?;
        }
        print_line(&format!(
            "{} nodes: {}",
            names.len(),
            Vec::from_iter(names).join(", ")
        ))?;
    }
    Ok(())
}

/// Contacts the node `name` at the first of its addresses that works. Private addresses are tried first.
fn contact_any_address(
    remote: &mut DaemonApiClient,
    key: &ClusterSecretKey,
    name: &str,
    requested: &[IpSubnet],
) -> Result<ClusterJoinContactNode, String> {
    let mut candidates = resolve_addresses(name)?;
    candidates.sort_by_key(|address| is_public(address.ip()));
    let mut last_error =
        format!("cannot resolve {name} to an address; check the name, or pass the IP address of the node");
    for address in candidates {
        match contact(remote, key, address, requested) {
            Ok(node) => return Ok(node),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Returns the option files that make this host's daemons join the cluster of `node`.
fn join_option_files(
    location: &NodeLocation,
    node: &ClusterJoinContactNode,
    networks: &[IpSubnet],
) -> Result<Vec<NodeSetupConfigFile>, String> {
    let agent = SocketAddr::new(node.distribution_address.ip(), CANTAL_PORT);
    let cluster = shell_safe_word("the cluster name", &node.cluster_name)?;
    let cantal_options = format!("--cluster-name {cluster} --join {agent}");
    let verwalter_options = match &*node.welcome.cluster {
        "" => String::new(),
        name => format!(" --cluster-name {}", shell_safe_word("the cluster name", name)?),
    };
    option_files(
        location,
        networks,
        agent.is_ipv6(),
        &cantal_options,
        &verwalter_options,
    )
}

fn print_contact_summary(node: &ClusterJoinContactNode, networks: &[IpSubnet]) -> Result<(), String> {
    print_line(&format!("{} has the same cluster key", node.welcome.node))?;
    if !networks.is_empty() {
        print_line(&format!("cluster network: {}", IpSubnet::list(networks)))?;
    }
    if let Some(warning) = network::public_address_warning(node.distribution_address.ip()) {
        print_line(&warning)?;
    }
    Ok(())
}

fn print_accept_rules(accept_file: &str) -> Result<(), String> {
    print_line("Copying its accept.yaml, so this node will accept:")?;
    for line in accept_file.lines().filter(|line| !line.starts_with('#')) {
        print_line(&format!("  {line}"))?;
    }
    Ok(())
}

/// Returns the names of all cluster nodes, or `None` until the local daemon has a peer and `node` lists the
/// local daemon among its peers.
fn node_names_once_joined(
    remote: &mut DaemonApiClient,
    node: &ClusterJoinContactNode,
) -> Option<BTreeSet<String>> {
    let local_status = NodeStatus::fetch(remote, LOCAL_DAEMON).ok()?;
    if local_status.peers == 0 {
        return None;
    }
    let daemon_port = node
        .distribution_address
        .port()
        .saturating_sub(DISTRIBUTION_PORT_OFFSET);
    let daemon_address = SocketAddr::new(node.distribution_address.ip(), daemon_port);
    let peers = Vec::<ClusterNode>::fetch(remote, daemon_address).ok()?;
    if !peers.iter().any(|peer| peer.id() == local_status.id) {
        return None;
    }
    let names = peers.into_iter().map(|peer| peer.hostname);
    Some(names.chain([node.welcome.node.clone()]).collect())
}

/// The existing node that `join` has contacted, and the cluster settings that it reported.
struct ClusterJoinContactNode {
    /// The address of the image distribution process on the existing cluster node.
    distribution_address: SocketAddr,
    welcome: ClusterJoinSettings,
    cluster_name: String,
    networks: Vec<IpSubnet>,
}

/// Fetches the cluster's settings from the existing node at `distribution_address`. Fails unless that address
/// is in the `requested` networks (from `--network`) and in the networks that the cluster uses.
fn contact(
    remote: &mut DaemonApiClient,
    key: &ClusterSecretKey,
    distribution_address: SocketAddr,
    requested: &[IpSubnet],
) -> Result<ClusterJoinContactNode, String> {
    let ip = distribution_address.ip();
    let require_within = |networks: &[IpSubnet]| {
        if IpSubnet::allow(networks, ip) {
            Ok(())
        } else {
            Err(format!(
                "cannot join {ip}: it is outside the cluster network {}; run `verwalter join` with the address \
             that the node has in that network",
                IpSubnet::list(networks)
            ))
        }
    };
    require_within(requested)?;
    let welcome = fetch_welcome(remote, key, distribution_address)?;
    let agent = SocketAddr::new(ip, CANTAL_PORT);
    let query_error = |reason| {
        format!(
            "cannot query cantal on {}: {reason}; check that cantal is running there and that its port \
             is reachable{}",
            welcome.node,
            ports::firewall_hint(ip)
        )
    };
    let status = remote.get(agent, STATUS_PATH).map_err(query_error)?;
    let status = AgentStatusResponse::deserialize(&status).map_err(|e| {
        format!(
            "cannot read the status of cantal on {}: {e}; upgrade that node",
            welcome.node
        )
    })?;
    let networks: Vec<IpSubnet> = status
        .networks
        .iter()
        .map(|network| network.parse())
        .collect::<Result<_, String>>()
        .map_err(|reason| {
            format!(
                "cantal on {} reports an invalid network {reason}; check --network of the cantal agent \
                 on that node",
                welcome.node
            )
        })?;
    require_within(&networks)?;
    Ok(ClusterJoinContactNode {
        distribution_address,
        welcome,
        cluster_name: status.cluster_name.unwrap_or_default().into(),
        networks,
    })
}

/// Fetches the settings for joining the cluster from an existing node, and verifies their MAC. The settings
/// must be authentic, because they determine who may deploy to this node.
fn fetch_welcome(
    remote: &mut DaemonApiClient,
    key: &ClusterSecretKey,
    distribution_address: SocketAddr,
) -> Result<ClusterJoinSettings, String> {
    let path = "/v1/welcome";
    let response = remote.send_and_wait(remote.signed_get_request(distribution_address, path));
    let response = response.map_err(|reason| {
        format!(
            "{reason}; check that verwalter is running on that node and that the node was set up with \
             `verwalter init` or `verwalter join` (these commands write /etc/verwalter/accept.yaml, without \
             which the port stays closed). To join an encrypted cluster, use `verwalter setup USER@HOST`{}",
            ports::firewall_hint(distribution_address.ip())
        )
    })?;
    if response.status != 200 {
        return Err(format!("{distribution_address}: {}", error_message(&response)));
    }
    let body = auth::verify_response_mac(std::slice::from_ref(key), path, &response.body);
    let body = body.ok_or_else(|| {
        format!("{distribution_address} uses a different cluster key; copy {KEY_FILE} from that node")
    })?;
    serde_json::from_slice(body).map_err(|e| {
        format!(
            "invalid response from {distribution_address}: {e}; check that it runs the same verwalter \
             version"
        )
    })
}

/// Checks that `text` has no shell metacharacters, because init scripts read the option files with a shell.
fn shell_safe_word<'a>(description: &str, text: &'a str) -> Result<&'a str, String> {
    if !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    {
        Ok(text)
    } else {
        Err(format!(
            "{description} {text:?} may contain only letters, digits and ._-"
        ))
    }
}

/// Returns the files that hold the command-line options of the cantal and verwalter daemons. The arguments
/// `cantal` and `verwalter` are extra options for the respective daemon.
fn option_files(
    location: &NodeLocation,
    networks: &[IpSubnet],
    is_v6: bool,
    cantal: &str,
    verwalter: &str,
) -> Result<Vec<NodeSetupConfigFile>, String> {
    let zone = match &location.zone {
        Some(zone) if zone.len() > MAX_ZONE_BYTES => {
            return Err(format!("--zone is longer than {MAX_ZONE_BYTES} bytes"));
        }
        Some(zone) => format!(" --zone {}", shell_safe_word("--zone", zone)?),
        None => String::new(),
    };
    let mesh = encrypted_mesh()?;
    let networks = mesh
        .as_ref()
        .map_or(networks, |mesh| &mesh.list.endpoint_networks);
    let mesh = mesh
        .as_ref()
        .map_or(String::new(), |mesh| format!(" --mesh {}", mesh.own.address));
    let host = if is_v6 || networks.iter().any(IpSubnet::is_ipv6) {
        "::"
    } else {
        "0.0.0.0"
    };
    let networks: String = networks
        .iter()
        .map(|network| format!(" --network {network}"))
        .collect();
    Ok(vec![
        (
            CANTAL_OPTIONS_FILE,
            format!("CANTAL_OPTIONS=\"--host {host} {cantal}{networks}{mesh}\"\n"),
            0o644,
        ),
        (
            OPTIONS_FILE,
            format!("VERWALTER_OPTIONS=\"--host {host}{verwalter}{zone}{mesh}\"\n"),
            0o644,
        ),
    ])
}

/// Creates those of `files` that do not exist, and returns whether any file was created. Fails without
/// writing anything if an existing file has different content.
fn write_missing_files(files: &[NodeSetupConfigFile]) -> Result<bool, String> {
    let mut missing = Vec::new();
    for file @ (path, text, _) in files {
        match fs::read(path) {
            Ok(existing) if existing == text.as_bytes() => {}
            Ok(_) => {
                return Err(format!(
                    "{path} already exists with different content, so nothing was changed; remove the file if \
                 you no longer need it, then repeat this command"
                ));
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => missing.push(file),
            Err(e) => return Err(format!("cannot read {path}: {e}")),
        }
    }
    for (path, text, mode) in &missing {
        let created = Path::new(path).parent().map_or(Ok(()), fs::create_dir_all);
        let written = created.and_then(|()| replace(path.as_ref(), text.as_bytes(), *mode));
        written.map_err(|e| {
            format!(
                "cannot write {path}: {e}; run this command as root, and check that the file system is \
                 writable and not full"
            )
        })?;
        print_line(&format!("wrote {path}"))?;
    }
    Ok(!missing.is_empty())
}

/// Writes the configuration and starts the daemons. Returns false if the system has no systemd.
fn install(files: &[NodeSetupConfigFile]) -> Result<bool, String> {
    let options_changed = write_missing_files(files)?;
    services::prepare_lithos()?;
    services::start(options_changed)
}

/// A script may let the next node join through this one at once, and `join` tries these ports only once.
fn wait_for_join_ports() -> Result<(), String> {
    for port in [DEFAULT_PORT + DISTRIBUTION_PORT_OFFSET, CANTAL_PORT] {
        let address = SocketAddr::new(LOCAL_DAEMON.ip(), port);
        wait_for(&format!("port {port} is not open"), || {
            TcpStream::connect_timeout(&address, REQUEST_TIMEOUT).ok()
        })?;
    }
    Ok(())
}

fn wait_for<T>(timeout_message: &str, mut poll: impl FnMut() -> Option<T>) -> Result<T, String> {
    let attempt = || Ok::<_, String>(poll());
    deadline::wait_for(STARTUP_TIMEOUT, Duration::from_millis(200), attempt)?.ok_or_else(|| {
        format!("timed out after a minute: {timeout_message}; see `journalctl -u cantal -u verwalter`")
    })
}
