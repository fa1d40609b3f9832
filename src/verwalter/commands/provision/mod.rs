//! The commands that log in to servers as root, to create, upgrade, shrink or rebuild a cluster.

mod backup_nodes;
mod behind_proxy;
mod console_domain;
mod firewall;
mod hidden_input;
mod host_network;
mod members;
mod migration;
mod monitoring;
mod node_backups;
mod node_programs;
mod off_site;
mod operating_system;
pub mod quorum;
mod rebuild;
pub mod remove_node;
pub mod rotate_key;
pub mod server;
pub mod setup;
mod signed_tools;
mod ssh;
mod sudo;
pub mod wait;
