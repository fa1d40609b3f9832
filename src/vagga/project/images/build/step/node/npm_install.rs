//! The `!NpmInstall` build step, which installs npm packages globally.

use super::npm;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs npm packages globally.
    pub struct NpmInstallStep(Vec<String>);
}

impl BuildStep for NpmInstallStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.list("packages", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        npm::install(b, &self.0)
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        npm::replay(b)
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
