//! The built-in templates, which apply the schedule of applications to this node.
//!
//! `builtin/application` configures lithos. `builtin/network` applies the configuration that the modules
//! `network` and `proxy` of this crate generate.

mod application;
mod mesh;
mod network;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use serde_json::{Map, Value};
use verwalter_model::schedule::roles;

pub use self::mesh::is_intact as is_mesh_intact;
pub use self::network::restore as restore_network;
use cluster::MachineId;
use verwalter_model::application::variables::{APPLICATION_TEMPLATE, NETWORK_TEMPLATE};

use crate::render::RoleRenderError;
use crate::render::builtin_steps::BuiltinRenderSteps;

/// A template that is implemented in Rust instead of a directory under `templates/`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuiltinTemplate {
    Application,
    Network,
}

impl BuiltinTemplate {
    /// Returns the built-in template that a role's `variables` select, if any.
    pub fn selected_by(variables: &Map<String, Value>) -> Option<BuiltinTemplate> {
        match roles::template(variables)? {
            APPLICATION_TEMPLATE => Some(BuiltinTemplate::Application),
            NETWORK_TEMPLATE => Some(BuiltinTemplate::Network),
            _ => None,
        }
    }

    /// Returns whether the role was scheduled for an earlier installation of this node. A reinstalled node can
    /// fetch the schedule before the leader has noticed the change, and would start the database without its data.
    pub fn is_for_other_installation(variables: &Map<String, Value>, own_id: MachineId) -> bool {
        BuiltinTemplate::selected_by(variables) == Some(BuiltinTemplate::Application)
            && variables
                .get("machine_id")
                .is_some_and(|id| *id != own_id.to_string())
    }

    /// Returns a temporary directory in memory, because the templates have to work on a node with a full disk.
    pub fn memory_dir() -> Option<PathBuf> {
        let dir = Path::new("/run/verwalter-render");
        std::fs::create_dir_all(dir).is_ok().then(|| dir.into())
    }

    pub fn apply(self, steps: &mut BuiltinRenderSteps<'_, '_>) -> Result<(), RoleRenderError> {
        match self {
            BuiltinTemplate::Application => application::apply(steps),
            BuiltinTemplate::Network => network::apply(steps),
        }
    }
}
