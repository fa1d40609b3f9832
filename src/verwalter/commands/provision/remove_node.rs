//! `verwalter nodes remove`, which drains a node, stops it and revokes its access to the cluster.
//!
//! The node leaves `nodes.yaml` last, so that an interrupted removal can be repeated.

use std::path::PathBuf;

use common::application::command_line::file_option;
use common::cli::output::{print_line, print_stderr};
use common::cli::{CliProgramSpec, ManPageContent, flag, options, positional};
use common::escape::shell_quote;
use common::secrets::Ed25519PrivateKey;
use verwalter_model::failure::{CommandFailure, CommandResult, run_command};
use verwalter_node::mesh::{MemberList, MeshStage};

use super::node_backups::NodeBackups;
use super::server::SetupServer;
use super::setup::secrets_key;
use super::wait::{wait_for_leader, wait_for_removal};
use super::{backup_nodes, members, rotate_key};
use crate::cluster_directory::{clusters, vagga_settings};
use crate::inventory::ClusterInventory;
use crate::prompt::confirm;

const EXIT_UNFINISHED: i32 = 11;
const STOP_NODE: &str = include_str!("scripts/stop-node.sh");

options! {
    struct Options {
        /// Apply the plan without asking
        yes: bool = flag(&["-y", "--yes"]),
        /// Skip the drain, and remove the node even if it holds data, set-aside files or the only copy of a backup,
        /// or most nodes are unreachable
        force: bool = flag(&["--force"]),
        /// The owner's private key (default: the one in nodes.yaml)
        key: Option<String> = file_option(&["--key"]),
        cluster: Option<String> = clusters::CLUSTER,
        /// The node's name, as `verwalter nodes` lists it
        node: String = positional("NODE"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter nodes remove beta"],
    manual: ManPageContent {
        section: 1,
        description: &[],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "The node has no access to any remaining node."),
                ("1", "A step failed, or the plan was declined."),
                ("2", "Invalid usage."),
                (
                    "11",
                    "Another node is unreachable. Repeat the command when it is back.",
                ),
            ],
        )],
        see_also: &["verwalter(8)"],
    },
    ..CliProgramSpec::of::<Options>(
        "verwalter nodes remove",
        "drains a node, stops it, and revokes its access to the cluster",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |options| run(&options))
}

struct NodeRemoval {
    name: String,
    directory: PathBuf,
    owner: Ed25519PrivateKey,
    /// `None` in an open cluster.
    list: Option<MemberList>,
    /// `None` if the node is unreachable or was reinstalled.
    target: Option<SetupServer>,
    /// The remaining nodes that are reachable. There is at least one.
    others: Vec<SetupServer>,
}

fn run(options: &Options) -> CommandResult {
    let name = &options.node;
    let mut removal = NodeRemoval::connect(name, options)?;
    let is_revoked = removal
        .list
        .as_ref()
        .is_some_and(|list| list.member(name).is_none());
    let needs_checks = !options.force && !is_revoked;
    let data_nodes = removal.others[0].mesh_state()?.data_nodes;
    if needs_checks {
        if let Some((application, _)) = data_nodes.iter().find(|(_, node)| node.as_ref() == Some(name)) {
            return Err(CommandFailure::new(format!("{name} is the data node of {application}")).with_next_step(format!("run `verwalter drain {name} --move-data` first, or `verwalter recover {application}` if \
                the node is lost. To discard the data, pass --force")));
        }
        removal.check_majority()?;
    }
    let is_running = removal
        .target
        .as_ref()
        .is_some_and(|target| !target.has("stopped"));
    let needs_drain = needs_checks && is_running && !data_nodes.is_empty();
    let backups = NodeBackups::find(
        name,
        removal.target.as_ref().filter(|_| needs_checks),
        &removal.others,
    )?;
    let steps = [
        backups.planned_change(),
        needs_drain.then_some("move its services to the other nodes"),
        removal
            .target
            .as_ref()
            .map(|_| "stop its containers, its daemons and Caddy; take it out of DNS first"),
        Some("remove it from the cluster"),
        Some("replace the cluster key, which ends all logins and changes the read token"),
        Some("create a secrets key for new values"),
    ];
    print_line(&format!(
        "{name}:\n  {}",
        Vec::from_iter(steps.into_iter().flatten()).join("\n  ")
    ));
    if !options.yes {
        confirm()?;
    }
    backups.evacuate(&data_nodes)?;
    if needs_drain {
        print_line(&format!("draining {name}"));
        removal.others[0].verwalter(&format!("drain -- {}", shell_quote(name)), "").map_err(|reason| {
            format!("cannot drain {name}: {reason}\nTo remove it anyway, pass --force. To keep it, run `verwalter drain --undo {name}`")
        })?;
        // The node has kept receiving backups.
        backups.evacuate(&data_nodes)?;
    }
    if let Some(target) = removal.target.as_ref().filter(|_| needs_checks && is_running)
        && let Some(application) = target.mesh_state()?.applications_with_files.first()
    {
        let problem = format!(
            "{name} is drained, but has files that {application} has written, and that no backup has"
        );
        return Err(CommandFailure::new(problem).with_next_step(format!(
            "download and delete them as `vagga ps --on {application}` shows, and repeat this command. To discard them, pass --force"
        )));
    }
    removal.disconnect()?;
    let absent = removal.absent_nodes()?.join(" and ");
    if !absent.is_empty() {
        print_stderr(&format!(
            "{name} still has a valid cluster key, because {absent} cannot get a new one; repeat this command when all \
             remaining nodes are up and in nodes.yaml\n"
        ));
        return Err(CommandFailure::reported(EXIT_UNFINISHED));
    }
    removal.finish()?;
    print_line(&format!("removed {name}"));
    removal.others.iter_mut().try_for_each(SetupServer::refresh)?;
    secrets_key::retire(&removal.directory, &removal.others, &removal.owner)?;
    if !data_nodes.is_empty() {
        print_line(&format!(
            "Its disk has the retired secrets key, so erase it. If somebody else may have read it, replace the secrets of: {}",
            Vec::from_iter(data_nodes.into_keys()).join(", ")
        ));
    }
    if backup_nodes::read(&removal.others).settings.off_site.is_some() {
        print_line(
            "Its disk has the credentials of the off-site storage. To replace them, run `verwalter setup --backup-to URL`",
        );
    }
    Ok(())
}

impl NodeRemoval {
    fn connect(name: &str, options: &Options) -> Result<NodeRemoval, String> {
        let directory = clusters::select(options.cluster.as_deref())?;
        let mut inventory = ClusterInventory::read(&directory)?;
        if let Some(path) = options.key.as_deref() {
            inventory.set_owner_key(path)?;
        }
        let owner = inventory.load_owner_key()?;
        let mut others = SetupServer::probe_members(&inventory.nodes);
        let target = others.extract_if(.., |server| server.name == name).last();
        let list = members::read(&others, &owner)?.filter(|list| list.stage != MeshStage::Open);
        let is_listed = |list: &MemberList| {
            list.member(name).is_some() || list.removed.iter().any(|old| old.name == name)
        };
        if !inventory.nodes.iter().any(|node| node.name == name) && !list.as_ref().is_some_and(is_listed) {
            return Err(format!(
                "unknown node {name:?}; `verwalter nodes` lists the nodes"
            ));
        }
        // An old checkout may name a server that was removed, and which must not get the new cluster key.
        others.retain(|server| match &list {
            Some(list) => server.is_in(list),
            None => !server.is_verwalter_stopped(),
        });
        let Some(first) = others.first() else {
            return Err(format!(
                "cannot remove {name}, because no other node is reachable; add or start another node first"
            ));
        };
        first.check_owner(&owner, &inventory.owner_key)?;
        // The server may have been reinstalled for another cluster.
        let target = target.filter(|server| match &list {
            Some(list) => server
                .member_list()
                .is_some_and(|own| own.cluster_id == list.cluster_id),
            None => server.value("cluster-key") == first.value("cluster-key"),
        });
        Ok(NodeRemoval {
            name: name.into(),
            directory,
            owner,
            list,
            target,
            others,
        })
    }

    fn absent_nodes(&self) -> Result<Vec<String>, String> {
        let mut absent = members::absent_nodes(self.list.as_ref(), &self.others)?;
        absent.retain(|name| *name != self.name);
        Ok(absent)
    }

    /// The unreachable nodes could otherwise be a working cluster behind a network partition.
    fn check_majority(&self) -> Result<(), String> {
        let absent = self.absent_nodes()?;
        if absent.len() < self.others.len() {
            return Ok(());
        }
        Err(format!(
            "the cluster would have no quorum without {}; bring them back, or pass --force if they are gone for good",
            absent.join(" and ")
        ))
    }

    fn disconnect(&mut self) -> Result<(), String> {
        let name = &self.name;
        // A compromised node may refuse to stop, which must not keep it in the cluster.
        match self.target.as_ref().map(|target| target.ssh.run(STOP_NODE)) {
            Some(Ok(_)) => print_line(&format!("stopped {name}")),
            Some(Err(reason)) => {
                print_stderr(&format!("Warning: cannot stop {name}: {reason}; switch it off\n"))
            }
            None => print_stderr(&format!(
                "Warning: the containers of {name} may still run; switch it off\n"
            )),
        }
        if let Some(list) = &mut self.list {
            list.needs_key_rotation |= list.member(name).is_some();
            list.revoke(name);
            members::publish(list, &mut self.others, &self.owner)?;
            members::write_known_hosts(list, &self.directory)?;
        }
        // This restores the quorum of an open cluster at once. `finish` checks the result.
        let _ = self.others[0].remove_peer(name);
        backup_nodes::revoke(name, &self.others)
    }

    fn finish(&mut self) -> Result<(), String> {
        let name = &self.name;
        if self.list.as_ref().is_none_or(|list| list.needs_key_rotation) {
            rotate_key::rotate(&Vec::from_iter(self.others.iter().map(|server| &server.ssh)))?;
        }
        if let Some(list) = &mut self.list {
            list.needs_key_rotation = false;
            members::publish(list, &mut self.others, &self.owner)?;
        }
        for server in &self.others {
            wait_for_removal(server, name)?;
        }
        wait_for_leader(&self.others)?;
        let mut inventory = ClusterInventory::read(&self.directory)?;
        let previous = inventory.addresses();
        let is_default = vagga_settings::deploys_to(&inventory);
        inventory.nodes.retain(|node| node.name != *name);
        inventory.write(&self.directory)?;
        if is_default {
            vagga_settings::update(&inventory, &previous)?;
        }
        Ok(())
    }
}
