//! `verwalter mesh`, which runs on a node. Operators use `links`; `setup` and the daemon use the other actions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::cantal::peers::PeerListResponse;
use common::cli::output::print_stderr;
use common::cli::{CliProgramSpec, flag, options, positional};
use common::config::keys::HasConfigSchema;
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::set_aside;
use common::secrets::openssh;
use serde_derive::{Deserialize, Serialize};
use serde_json::json;
use verwalter_model::api::{ClusterNode, DaemonResource};
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::distribution::accept::{DeployAcceptanceConfig, parse_owner_key};
use verwalter_model::distribution::sandbox_rules;
use verwalter_model::failure::{CommandFailure, CommandResult, print_text, run_command};
use verwalter_model::remote::{DEFAULT_PORT, LOCAL_DAEMON, decode_response};
use verwalter_model::schedule::exclusion::EXCLUSION_FILE;
use verwalter_node::host::daemon_dirs::ACCEPT_FILE;
use verwalter_node::host::daemon_dirs::node_client;
use verwalter_node::host::files::write_file;
use verwalter_node::host::wireguard_key;
use verwalter_node::mesh::daemon_options::CANTAL_PORT;
use verwalter_node::mesh::links::{self, LinkState};
use verwalter_node::mesh::{
    LocalMesh, MeshMember, SignedMemberList, clones, daemon_options, restore_network,
};
use verwalter_node::network::topology::SavedNetworkState;
use verwalter_node::schedule_store::disk;

use crate::ctl::{check_no_problems, print_value};

const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

options! {
    struct Options {
        /// Print the tunnels as JSON
        json: bool = flag(&["--json"]),
        storage_dir: PathBuf = super::STORAGE_DIR,
        /// `links [NODE…]` tests the tunnels, and exits with code 10 if one is broken. The other actions are internal
        action: Vec<String> = positional("ACTION"),
    }
}

pub const TOOL: CliProgramSpec =
    CliProgramSpec::of::<Options>("verwalter mesh", "tests the WireGuard tunnels of this node");

/// The output of `verwalter mesh state`.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeMeshState {
    pub wireguard_key: String,
    pub cantal_networks: Vec<String>,
    pub migration_obstacle: Option<String>,
    /// Whether the applied schedule has a mesh address for another node.
    pub schedule_uses_mesh: bool,
    /// The addresses to which verwalter sends.
    pub verwalter_peers: Vec<IpAddr>,
    /// The addresses of the peers that cantal reaches.
    pub cantal_peers: Vec<IpAddr>,
    /// The other nodes that either daemon lists, whether or not they are up.
    pub peer_names: BTreeSet<String>,
    /// The peers that cantal reaches.
    pub live_peer_names: BTreeSet<String>,
    /// The data node of each application.
    pub data_nodes: BTreeMap<String, Option<String>>,
    /// The applications with files that this node has set aside, or would set aside when their instances stop.
    #[serde(default)]
    pub applications_with_files: Vec<String>,
}

pub fn main() -> i32 {
    run_command(&TOOL, run)
}

fn run(options: Options) -> CommandResult {
    let storage = &options.storage_dir;
    let mesh = || -> Result<LocalMesh, String> {
        let hint = "this host is not a node of an encrypted cluster; `verwalter setup --transport encrypted` converts a cluster";
        Ok(LocalMesh::load(storage)?.ok_or(hint)?)
    };
    match Vec::from_iter(options.action.iter().map(String::as_str))[..] {
        ["links", ..] => {
            return print_links(&mesh()?, &options.action[1..], storage, options.json);
        }
        ["state"] => print_text(&format!("{}\n", json!(state(storage)?)))?,
        // Only root can write the file, so the signer needs no check. A new node has no owners yet.
        ["install"] => {
            let signed: SignedMemberList = serde_json::from_reader(std::io::stdin())
                .map_err(|e| format!("invalid member list on standard input: {e}"))?;
            signed.save(storage)?;
            restore_network(storage)?;
        }
        ["record-exclusion"] => {
            let time: u64 = serde_json::from_reader(std::io::stdin())
                .map_err(|e| format!("invalid time on standard input: {e}"))?;
            write_file(&storage.join(EXCLUSION_FILE), &time.to_string(), 0o644)?;
        }
        ["close-ports"] => daemon_options::write(&mesh()?, true, storage)?,
        ["open-ports"] => daemon_options::write(&mesh()?, false, storage)?,
        ["fetch"] => fetch_newer_list(&mesh()?, storage)?,
        ["announce-clone"] if clones::announce(&mesh()?, storage)? => {}
        ["announce-clone"] => return Err(CommandFailure::new("the original of this clone does not respond")),
        ["accept-clone"] => clones::accept(&mesh()?, storage)?,
        ["reconnect"] => reconnect(&mesh()?, storage)?,
        _ => return Err(CommandFailure::usage("expected the action `links`")),
    }
    Ok(())
}

fn state(storage: &Path) -> Result<NodeMeshState, String> {
    std::fs::create_dir_all(storage).map_err(|e| format!("cannot create {}: {e}", storage.display()))?;
    let saved = SavedNetworkState::load(storage).ok().flatten();
    let mesh = LocalMesh::load(storage).ok().flatten();
    let mut client = node_client(FETCH_TIMEOUT)?;
    let nodes = Vec::<ClusterNode>::fetch(&mut client, LOCAL_DAEMON).unwrap_or_default();
    let agent = SocketAddr::new(LOCAL_DAEMON.ip(), CANTAL_PORT);
    let agents = PeerListResponse::fetch(&mut client, agent).unwrap_or_default();
    let live = agents.valid_peers().filter(|peer| peer.is_alive);
    let names = nodes.iter().map(|node| node.hostname.clone());
    let applications =
        sandbox_rules::scan(&LithosDirectories::of_this_host().sandboxes, &BTreeMap::new()).applications;
    let schedule = disk::load(storage).ok().flatten();
    let statuses = schedule
        .map(|schedule| ApplicationStatus::all(schedule.data()))
        .unwrap_or_default();
    Ok(NodeMeshState {
        live_peer_names: live.clone().map(|peer| peer.hostname.to_string()).collect(),
        verwalter_peers: nodes
            .iter()
            .filter_map(|node| Some(node.primary_addr?.ip()))
            .collect(),
        cantal_peers: live.filter_map(|peer| Some(peer.primary_addr?.ip())).collect(),
        peer_names: names
            .chain(agents.valid_peers().map(|peer| peer.hostname.to_string()))
            .collect(),
        data_nodes: applications
            .into_iter()
            .map(|(name, settings)| {
                let status = statuses.get(&name);
                let planned = settings
                    .data
                    .filter(|_| status.is_none_or(|status| !status.is_stateless));
                (name, status.and_then(ApplicationStatus::data_node).or(planned))
            })
            .collect(),
        applications_with_files: set_aside::sandboxes(&LithosDirectories::of_this_host().scratch, true)
            .map_err(|e| format!("cannot list the set-aside files: {e}; try again"))?,
        wireguard_key: wireguard_key::public_key(storage)?,
        cantal_networks: daemon_options::cantal_networks(),
        migration_obstacle: daemon_options::check_migratable().err(),
        schedule_uses_mesh: saved
            .zip(mesh)
            .is_some_and(|(saved, mesh)| saved.topology.has_peer_in(mesh.list.network)),
    })
}

/// Tests the tunnels to the nodes `names`, or to all nodes.
fn print_links(mesh: &LocalMesh, names: &[String], storage: &Path, is_json: bool) -> CommandResult {
    let links = links::check(mesh, names, storage)?;
    let mut text = format!("{} has the mesh address {}\n", mesh.own.name, mesh.own.address);
    for link in &links {
        let endpoint = link
            .endpoint
            .map_or("an unknown endpoint".into(), |endpoint| endpoint.to_string());
        let state = if link.state == LinkState::Up {
            "up"
        } else {
            "broken"
        };
        text += &format!(
            "tunnel to {} ({}) at {endpoint}: {state}\n",
            link.node, link.address
        );
    }
    let problems = Vec::from_iter(
        links
            .iter()
            .filter_map(|link| Some(link.problem(&mesh.own.name)? + "\n")),
    );
    print_value(is_json, &links, &(text + &problems.concat()))?;
    check_no_problems(problems.is_empty())
}

fn reconnect(mesh: &LocalMesh, storage: &Path) -> Result<(), String> {
    let mut peers = Vec::from_iter(mesh.peers());
    let down = links::reconnect(links::unreachable(&peers), storage)?;
    peers.retain(|peer| !down.contains(peer));
    links::save_endpoints(&peers, storage)
}

/// Saves the newest member list of any peer, if an owner has signed it. The daemon then applies the file.
fn fetch_newer_list(mesh: &LocalMesh, storage: &Path) -> Result<(), String> {
    let mut client = node_client(FETCH_TIMEOUT)?;
    let request = |peer: &MeshMember| {
        let address = SocketAddr::from((peer.address, DEFAULT_PORT));
        client
            .signed_get_request(address, "/v1/members")
            .idle_timeout(FETCH_TIMEOUT)
    };
    let requests = mesh.peers().map(request).collect();
    let mut serial = mesh.list.serial;
    for (peer, response) in mesh.peers().zip(client.send_all(requests)) {
        let signed = decode_response::<SignedMemberList>(response).ok();
        let verified = signed.and_then(|signed| Some((signed.verify().ok()?, signed)));
        if let Some((list, signed)) = verified.filter(|(list, _)| list.serial > serial) {
            match check_owner(&signed.signer).and_then(|()| signed.save(storage)) {
                Ok(()) => serial = list.serial,
                Err(reason) => {
                    print_stderr(&format!("ignoring the member list of {}: {reason}\n", peer.name))
                }
            }
        }
    }
    Ok(())
}

fn check_owner(signer: &str) -> Result<(), String> {
    let accept: DeployAcceptanceConfig =
        common::config::load(Path::new(ACCEPT_FILE), &DeployAcceptanceConfig::KIND)
            .map_err(|problems| problems.first_line())?;
    let mut owners = accept.owners.iter().filter_map(|line| parse_owner_key(line).ok());
    if owners.any(|owner| openssh::public_key_line(&owner.key) == signer) {
        return Ok(());
    }
    Err(format!("its signer is not an owner in {ACCEPT_FILE}"))
}
