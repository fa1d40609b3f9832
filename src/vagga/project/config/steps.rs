//! The build steps as configuration data.
//!
//! Each step type is declared next to its build logic, so this file imports the types from `build`. It is the
//! only file in `config` that may do so. Loading a configuration reads the fields of a step and never calls
//! its `BuildStep` methods. `tests/module_layers.rs` checks both rules.

pub use crate::images::build::step::containers::from_image::FromImageStep;
use crate::images::build::step::containers::sub_config::SubConfigFileLocation;
pub use crate::images::build::step::containers::sub_config::SubConfigRepository;
pub use crate::images::build::step::files::text::TextStep;
pub use crate::images::build::step::{
    BaseContainerStep, DockerfileInstructionStep, DockerfileStep, SetupStep,
};

impl SetupStep {
    /// Returns the name of the container whose image the step needs.
    pub fn container(&self) -> Option<&str> {
        match self {
            SetupStep::Container(step) => Some(&step.0),
            SetupStep::Build(step) => Some(&step.container),
            SetupStep::SubConfig(step) => match &step.source {
                SubConfigFileLocation::Container(name) => Some(name),
                SubConfigFileLocation::Directory | SubConfigFileLocation::Git(_) => None,
            },
            SetupStep::Instruction(step) => step.op.container(),
            _ => None,
        }
    }
}
