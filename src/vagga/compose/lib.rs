//! Reads Docker Compose projects.
//!
//! 1. `load` merges the Compose files into one tree, and substitutes the [`variables`].
//! 2. [`model`] reads that tree into a [`ComposeProject`]. Development and deployment both use this model.
//! 3. [`translate`] derives vagga's containers and service groups from the model.
//! 4. [`canonical`] presents the model as `docker compose config` does.
//!
//! Only the first two steps read files.

pub mod canonical;
pub mod files;
mod load;
pub mod model;
pub mod translate;
pub mod variables;
mod warning;
pub mod words;

pub use load::{
    COMPOSE_FILE_NAMES, PROJECT_NAME_VARIABLE, normalize_project_name, override_file_name, project_variables,
};
pub use model::ComposeProject;
pub use warning::{Checked, ConfigImportWarning, WarningKind};
