//! The `!UbuntuUniverse` build step, which enables Ubuntu's `universe` component.

use common::config::keys::HasConfigSchema;
use common::config::schema::ConfigValueSchema;

use super::apt::{with_apt, with_ubuntu};
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder,
};

/// The `!UbuntuUniverse` step, which takes no value.
pub struct UbuntuUniverseStep;

impl HasConfigSchema for UbuntuUniverseStep {
    const KIND: ConfigValueSchema = ConfigValueSchema::Nothing;
    const ABOUT: &'static str = "Enables Ubuntu's `universe` component.";
}

impl BuildStep for UbuntuUniverseStep {
    fn hash(&self, _: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        with_ubuntu(b, "UbuntuUniverse", |system, b| system.enable_universe(b))
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        with_apt(b, "UbuntuUniverse", |system, _| {
            system.replay_universe();
            Ok(())
        })
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
