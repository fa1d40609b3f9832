//! Executes the Dockerfile instructions that read files or run commands. [`crate::dockerfile`] parses
//! them.
//!
//! A Dockerfile is treated as untrusted code. Its commands cannot see the project directory, and it can copy
//! only files inside the project.

mod bytecode;
mod copy;
pub mod downloads;
pub mod git_history;
pub(super) mod git_snapshot;
mod run;
mod secret;
mod ssh_agent;
mod unmounted;

pub use bytecode::remove_outdated as remove_outdated_bytecode;
pub use copy::{copy, hash as hash_copy, is_url, set_work_dir, source_finder};
pub use run::{hash as hash_mounts, run};
pub use unmounted::without_project_mounts;

use super::builder::ImageBuilder;
use vagga_base::failure::VaggaError;

/// Substitutes the current values of the variables in an instruction's argument.
type DockerVariableExpander<'a> = &'a dyn Fn(&ImageBuilder, &str) -> Result<String, VaggaError>;
