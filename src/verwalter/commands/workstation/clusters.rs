//! `verwalter clusters`, which names the clusters of a workstation and chooses the default.

use std::path::PathBuf;

use common::cli::output::print_line;
use common::cli::{CliProgramSpec, options, positional};
use serde_json::json;
use verwalter_model::failure::{CommandResult, run_command};

use super::flags::JSON;
use super::print_list;
use crate::cluster_directory::{clusters, vagga_settings};
use crate::inventory::{ClusterInventory, known_clusters};

options! {
    enum Command {
        /// List the clusters (default)
        "list" => List(ListOptions),
        /// Make a cluster the default of verwalter and of `vagga --on`
        "use" => Use(ClusterName),
        /// Name or rename the cluster in a directory, such as a new git clone
        "add" => Add(AddOptions),
        /// Forget a name. The directory and the servers stay unchanged
        "remove" => Remove(ClusterName),
    }
}

options! {
    struct ListOptions {
        json: bool = JSON,
    }

    struct ClusterName {
        /// Name of the cluster on this workstation
        name: String = positional("NAME"),
    }

    struct AddOptions {
        cluster: ClusterName,
        /// The directory that contains nodes.yaml
        directory: PathBuf = positional("DIR"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec::of::<Command>(
    "verwalter clusters",
    "lists the clusters of this workstation, and chooses the default",
);

pub fn main() -> i32 {
    run_command(&TOOL, |command| {
        match command {
            Command::List(options) => return list(options.json),
            Command::Use(cluster) => make_default(&cluster.name)?,
            Command::Add(options) => clusters::add(&options.cluster.name, &options.directory)?,
            Command::Remove(cluster) => clusters::remove(&cluster.name)?,
        }
        list(false)
    })
}

fn list(is_json: bool) -> CommandResult {
    let default = clusters::default_name();
    let rows = known_clusters().into_iter().map(|(name, directory)| {
        let nodes = ClusterInventory::read(&directory).into_iter().flat_map(|inventory| inventory.nodes);
        json!({
            "name": name, "default": default.as_ref() == Some(&name), "directory": directory.to_string_lossy(),
            "nodes": Vec::from_iter(nodes.map(|node| node.name)),
        })
    });
    print_list(is_json, ["name", "default", "nodes", "directory"], rows.collect())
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
