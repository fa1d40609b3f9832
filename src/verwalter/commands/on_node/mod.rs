//! The commands that configure the node on which they run. `verwalter setup` calls them over SSH.

pub mod cluster_backup;
mod host_firewall;
pub mod mesh_command;
pub mod prepare;
