//! The `!NpmInstall` build step, which installs npm packages globally.

use super::npm;
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Installs npm packages globally.
    pub struct NpmInstall(Vec<String>);
}

impl BuildStep for NpmInstall {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.list("packages", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        npm::install(b, &self.0)
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        npm::replay(b)
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
