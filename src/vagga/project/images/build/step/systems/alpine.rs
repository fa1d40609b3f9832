//! The `!Alpine` build step, which installs an Alpine base system.

use crate::images::build::alpine::system;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs a minimal Alpine base system. The value is a release, such as `v3.22`, `edge` or
    /// `latest-stable`.
    pub struct AlpineStep(String);
}

impl BuildStep for AlpineStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("version", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        system::bootstrap(b, &self.0)
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        system::replay(b, &self.0)
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
