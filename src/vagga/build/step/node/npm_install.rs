//! The `!NpmInstall` build step, which installs npm packages globally.

use super::npm;
use crate::vagga::build::step::{
    keys, BuildStep, ImageBuilder, VaggaError, VersionEncoder, VersionHashError,
};

keys! {
    /// Installs npm packages globally.
    pub struct NpmInstall(Vec<String>);
}

impl BuildStep for NpmInstall {
    fn hash(&self, e: &mut VersionEncoder) -> Result<(), VersionHashError> {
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
