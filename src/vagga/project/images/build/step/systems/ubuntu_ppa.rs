//! The `!UbuntuPPA` build step, which adds an Ubuntu PPA.

use super::apt::with_ubuntu;
use crate::images::build::debian::keys::add_ppa;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Adds an Ubuntu PPA, given as `OWNER/NAME`, and its signing key.
    pub struct UbuntuPPAStep(String);
}

impl BuildStep for UbuntuPPAStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("ppa_name", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        with_ubuntu(b, "UbuntuPPA", |system, b| add_ppa(b, system, &self.0))
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
