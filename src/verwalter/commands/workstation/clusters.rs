//! `verwalter clusters`, which names the clusters of a workstation and chooses the default.

use std::path::Path;

use common::cli::output::print_line;
use common::cli::{CliSubcommandSpec, PositionalArg};
use serde_json::json;
use verwalter_model::failure::{CommandResult, run_command};

use super::flags::{JSON, WorkstationArgs, WorkstationProgram, list_command, required};
use super::print_list;
use crate::cluster_directory::{clusters, vagga_settings};
use crate::inventory::{ClusterInventory, known_clusters};

const NAME: PositionalArg = required("NAME", "Name of the cluster on this workstation");

pub const TOOL: WorkstationProgram = WorkstationProgram {
    commands: &[
        CliSubcommandSpec {
            flags: &[JSON],
            ..list_command("List the clusters (default)")
        },
        CliSubcommandSpec {
            name: "use",
            about: "Make a cluster the default of verwalter and of `vagga --on`",
            flags: &[],
            positionals: &[NAME],
        },
        CliSubcommandSpec {
            name: "add",
            about: "Name or rename the cluster in a directory, such as a new git clone",
            flags: &[],
            positionals: &[NAME, required("DIR", "The directory that contains nodes.yaml")],
        },
        CliSubcommandSpec {
            name: "remove",
            about: "Forget a name. The directory and the servers stay unchanged",
            flags: &[],
            positionals: &[NAME],
        },
    ],
    ..WorkstationProgram::new(
        "verwalter clusters",
        "lists the clusters of this workstation, and chooses the default",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |parsed| {
        let name = parsed.positional(1);
        match parsed.positional(0) {
            "use" => make_default(name)?,
            "add" => clusters::add(name, Path::new(parsed.positional(2)))?,
            "remove" => clusters::remove(name)?,
            _ => {}
        }
        list(&parsed)
    })
}

fn list(parsed: &WorkstationArgs) -> CommandResult {
    let default = clusters::default_name();
    let rows = known_clusters().into_iter().map(|(name, directory)| {
        let nodes = ClusterInventory::read(&directory).into_iter().flat_map(|inventory| inventory.nodes);
        json!({
            "name": name, "default": default.as_ref() == Some(&name), "directory": directory.to_string_lossy(),
            "nodes": Vec::from_iter(nodes.map(|node| node.name)),
        })
    });
    print_list(parsed, ["name", "default", "nodes", "directory"], rows.collect())
}

fn make_default(name: &str) -> Result<(), String> {
    let directory = clusters::directory_of(name)?;
    let inventory = ClusterInventory::read(&directory)?;
    if inventory.nodes.is_empty() {
        return Err(format!(
            "{} has no nodes; if the directory has moved, run `verwalter clusters add {name} DIR`",
            directory.display()
        ));
    }
    // Only the settings of a known cluster can be restored by switching back.
    let current = vagga_settings::default_destinations();
    if !current.is_empty() && clusters::default_name().is_none() {
        return Err(format!(
            "vagga's setting deploy-to ({}) does not match exactly one known cluster, and would be lost; add its \
             cluster with `verwalter clusters add NAME DIR`, or delete the setting",
            current.join(", ")
        ));
    }
    if let Some(path) = vagga_settings::switch_to(&inventory, &directory)? {
        print_line(&format!("wrote deploy-to and deploy-key to {}", path.display()));
    }
    Ok(())
}
