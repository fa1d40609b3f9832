//! Builds container images and keeps them up to date. Contains the build lifecycle and the build steps.

pub mod alpine;
pub mod builder;
mod changed_files;
pub mod command;
mod compaction;
pub mod debian;
pub mod distro;
pub mod dockerfile;
mod exposed_ports;
pub mod finish;
mod guest;
mod host_environment;
mod incremental_copy;
mod input_tracking;
mod job;
mod layering;
mod lifecycle;
pub mod mounted_sources;
mod mounts;
mod output_tail;
pub mod progress;
mod pull;
pub mod release_checkout;
pub mod reproducibility;
mod snapshot;
pub mod source_mtimes;
pub mod spare;
mod stack;
pub mod state;
pub mod step;
mod timings;
mod tools;

pub use changed_files::has_same_content;
pub use lifecycle::{ensure, ensure_for_commands, ensure_for_export, ensure_layers};
