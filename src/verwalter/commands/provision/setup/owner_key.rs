//! `verwalter setup --replace-owner-key`, which uses root's SSH access to make another key the only owner.

use std::path::Path;

use common::cli::output::{print_line, print_stderr};
use common::config::keys::HasConfigSchema;
use common::secrets::openssh;
use serde_json::json;
use verwalter_model::distribution::accept::{AuthorizedSigner, DeployAcceptanceConfig, parse_owner_key};
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::secrets_key;
use verwalter_node::host::daemon_dirs::ACCEPT_FILE;
use verwalter_node::host::files::write_file;
use verwalter_node::mesh::MeshStage;

use crate::cluster_directory::apply::{ConfigurationChange, OwnedCluster};
use crate::cluster_directory::{vagga_settings, yaml_edit};
use crate::inventory::ClusterInventory;
use crate::prompt::confirm;
use crate::provision::members;
use crate::provision::server::{SetupServer, refuse_outdated};
use crate::provision::wait::wait_until;

/// Creates the owner key if it is missing, and returns its line for `accept.yaml`.
pub(super) fn create_if_missing(inventory: &ClusterInventory) -> Result<String, String> {
    let path = inventory.owner_key_path()?;
    let is_new_key = !path.exists();
    if is_new_key {
        write_file(&path, &secrets_key::generate()?, 0o600)?;
        print_line(&format!(
            "wrote the owner key {}; keep a backup of it",
            path.display()
        ));
    }
    let key = openssh::public_key_line(inventory.load_owner_key()?.public());
    let user = std::env::var("USER").unwrap_or_else(|_| "owner".into());
    let line = format!("{key} {user}");
    if is_new_key {
        let public_path = format!("{}.pub", path.display());
        write_file(public_path.as_ref(), &format!("{line}\n"), 0o644)?;
    }
    Ok(line)
}

/// Makes the key of `inventory` the only owner of the nodes among `destinations`. An unreachable node does not
/// prevent this, because removing that node needs an owner key.
pub(super) fn replace(
    directory: &Path,
    inventory: &ClusterInventory,
    destinations: &[&String],
    is_confirmed: bool,
) -> CommandResult {
    let recorded = ClusterInventory::read(directory)?;
    let mut nodes = probe_nodes(destinations, &recorded)?;
    refuse_outdated(&nodes)?;
    print_line(&plan(&nodes, directory, inventory, &recorded)?);
    if !is_confirmed {
        confirm()?;
    }
    let line = create_if_missing(inventory)?;
    // A file that cannot be edited must not leave the nodes with different owners.
    let edit = |node: &SetupServer| {
        yaml_edit::with_value(&accept_text(node), &["owners"], Some(json!([line]))).map_err(|_| {
            format!(
                "cannot edit {ACCEPT_FILE} on {}; write `owners` there as a plain list, and repeat this command",
                node.name
            )
        })
    };
    let texts: Vec<String> = nodes.iter().map(edit).collect::<Result<_, _>>()?;
    let key = inventory.load_owner_key()?;
    if let Some(node) = nodes.iter().find(|node| node.has("secrets-key")) {
        super::secrets_key::store(directory, node, &[*key.public()])?;
    }
    for (node, text) in nodes.iter().zip(texts) {
        node.replace_file(ACCEPT_FILE, &text, 0o644, "")
            .map_err(|e| format!("{}: {e}; repeat this command", node.name))?;
        print_line(&format!("{}: replaced the owner key", node.name));
    }
    if !recorded.nodes.is_empty() {
        inventory.write(directory)?;
    }
    vagga_settings::replace_key(inventory, &recorded.owner_key);

    // A node accepts a peer's member list and configuration only if a current owner has signed them.
    let list = members::read(&nodes, &key)?.filter(|list| list.stage != MeshStage::Open);
    if let Some(mut list) = list.filter(|list| members::check_majority(list, &nodes).is_ok()) {
        list.serial += 1;
        members::publish(&mut list, &mut nodes, &key)?;
    }
    if recorded.nodes.is_empty() {
        print_stderr(&format!(
            "Warning: new nodes get no configuration until you copy the directories that {ACCEPT_FILE} lists \
             from a node to {}, and run `verwalter apply`\n",
            directory.display()
        ));
        return Ok(());
    }
    deploy_configuration(directory).map_err(|failure| {
        CommandFailure::new(format!(
            "the owner key is replaced, but the configuration was not deployed with it: {failure}"
        ))
        .with_next_step("finish with `verwalter apply` and `verwalter setup`")
    })
}

fn probe_nodes(destinations: &[&String], recorded: &ClusterInventory) -> Result<Vec<SetupServer>, String> {
    let mut nodes: Vec<SetupServer> = Vec::new();
    for destination in destinations {
        let server = match SetupServer::probe(destination) {
            Ok(server) if server.is_member() => server,
            Ok(_) => continue,
            Err(reason) => {
                print_stderr(&format!(
                    "Warning: {destination} keeps its owner key until you repeat this command: {reason}\n"
                ));
                continue;
            }
        };
        // An interrupted rotation can leave the recorded nodes with different cluster keys.
        let is_recorded = recorded.nodes.iter().any(|node| node.ssh == **destination);
        let is_foreign = |first: &SetupServer| first.value("cluster-key") != server.value("cluster-key");
        if !is_recorded && nodes.first().is_some_and(is_foreign) {
            return Err(format!(
                "{destination} belongs to another cluster, so nothing was changed; leave it out"
            ));
        }
        if nodes.iter().all(|node| node.name != server.name) {
            nodes.push(server);
        }
    }
    if nodes.is_empty() {
        return Err(
            "no node of a cluster is reachable, so the owner key was not replaced; name the nodes as USER@HOST".into(),
        );
    }
    Ok(nodes)
}

fn plan(
    nodes: &[SetupServer],
    directory: &Path,
    inventory: &ClusterInventory,
    recorded: &ClusterInventory,
) -> Result<String, String> {
    let (name, exists) = (&inventory.owner_key, inventory.owner_key_path()?.exists());
    let key = exists.then(|| inventory.load_owner_key()).transpose()?;
    let mut lines = Vec::new();
    for node in nodes {
        let revoked = Vec::from_iter(
            owners(node)?
                .into_iter()
                .filter(|owner| key.as_ref().is_none_or(|key| *key.public() != owner.key))
                .map(|owner| {
                    let fingerprint = openssh::fingerprint(&owner.key);
                    format!("  revoke the owner key {fingerprint} of {}", owner.name)
                }),
        );
        if !revoked.is_empty() {
            lines.push(format!("{}:\n  make {name} the only owner key", node.name));
            lines.extend(revoked);
        }
    }
    if lines.is_empty() && inventory == recorded {
        return Err(format!(
            "{name} is already the only owner key of the reachable nodes; to replace it, pass --key with a new file"
        ));
    }
    lines.push("this workstation:".into());
    lines.extend((!exists).then(|| format!("  create the key {name}")));
    lines.push(format!("  deploy {} with that key", directory.display()));
    Ok(lines.join("\n"))
}

pub(super) fn owners(node: &SetupServer) -> Result<Vec<AuthorizedSigner>, String> {
    parse_owners(&accept_text(node)).map_err(|problem| format!("{}: {problem}", node.name))
}

/// Returns the owners in `text`, the content of an `accept.yaml`.
pub fn parse_owners(text: &str) -> Result<Vec<AuthorizedSigner>, String> {
    let rules: DeployAcceptanceConfig =
        common::config::load_text(ACCEPT_FILE, text, &DeployAcceptanceConfig::KIND)
            .map_err(|problems| problems.first_line())?;
    Ok(rules
        .owners
        .iter()
        .flat_map(|line| parse_owner_key(line))
        .collect())
}

fn accept_text(node: &SetupServer) -> String {
    let text = Vec::from_iter(node.values("accept")).join("\n");
    text + "\n"
}

fn deploy_configuration(directory: &Path) -> CommandResult {
    let cluster = OwnedCluster::open(directory.into())?;
    // The daemons need a moment to read the new file.
    wait_until("the nodes do not accept the key", || Ok(cluster.fetch().is_ok()))?;
    let change = ConfigurationChange::default();
    change.plan(&cluster, false)?;
    change.deployment(&cluster)?.run()
}
