//! The daemon and the worker processes that run on every node.
//!
//! [`daemon`] has the event loop. It leaves slow work to child processes: the [`scheduler`], the image
//! [`distribution`], the [`render`] of each role, and [`backups`]. sshd starts the code in [`ssh_access`].

pub mod apply;
pub mod backups;
pub mod builtin_templates;
pub mod cluster_backup;
pub mod daemon;
pub mod data_operations;
pub mod deployment_logs;
pub mod distribution;
pub mod host;
pub mod mesh;
pub mod network;
pub mod port_check;
mod probes;
mod progress;
pub mod proxy;
#[cfg(test)]
mod recorded_file_tests;
pub mod rehearsal;
mod release_secrets;
pub mod render;
pub mod schedule_store;
pub mod scheduler;
pub mod ssh_access;
mod template_engines;

pub use probes::plain_http;

// The fuzz targets need these items.
pub use self::scheduler::runtime::yaml as runtime_yaml;
pub use self::template_engines::{TrimmerTemplate, TrimmerVariables};
