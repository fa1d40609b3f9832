//! The commands that configure the node on which they run. `verwalter setup` calls them over SSH.

pub mod cluster_backup;
mod host_firewall;
pub mod mesh_command;
pub mod prepare;

use common::cli::{CliOption, ShellCompletionKind, option};
use verwalter_node::mesh::DEFAULT_STORAGE_DIR;

const STORAGE_DIR: CliOption = option(&["--storage-dir"], "DIR")
    .help("Directory for persistent state (default /var/lib/verwalter)")
    .default(DEFAULT_STORAGE_DIR)
    .complete(ShellCompletionKind::Files);
