//! The node's side of the backup settings, and the off-site backup from which a lost cluster is rebuilt.
//!
//! `applications::backups` backs up the volumes, and `provision` has the workstation's side.

pub mod command;
pub mod node_files;
