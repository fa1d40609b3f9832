//! Reads Docker Compose projects.
//!
//! 1. `load` merges the Compose files into one tree, and substitutes the [`variables`].
//! 2. [`model`] reads that tree into a [`ComposeProject`], with a `ServiceSpec` for each service.
//! 3. [`canonical`] presents the project as `docker compose config` does.
//!
//! Only the first two steps read files.

pub mod canonical;
pub mod files;
mod load;
pub mod model;
pub mod variables;
mod warning;
pub mod words;

pub use load::{
    COMPOSE_FILE_NAMES, PROJECT_NAME_VARIABLE, normalize_project_name, override_file_name, project_variables,
};
pub use model::ComposeProject;
pub use warning::{Checked, ConfigImportWarning, WarningKind};

/// Name of the service group that has the services of a Compose project.
pub const UP_COMMAND: &str = "up";
/// `up-PROFILE` is short for `--profile PROFILE up`.
pub const PROFILE_ALIAS_PREFIX: &str = "up-";
