//! The `!Debian` build step, which installs a Debian base system.

use crate::images::build::debian::bootstrap::{self, DebianBootstrapSpec};
use crate::images::build::debian::mirror::AptDistroFamily;
use crate::images::build::debian::system::AptPackageManager;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs a minimal Debian base system of the given release.
    pub struct DebianStep(String);
}

impl BuildStep for DebianStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("codename", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        bootstrap::bootstrap(b, &DebianBootstrapSpec::new(AptDistroFamily::Debian, &self.0))
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let system = AptPackageManager::new(DebianBootstrapSpec::new(AptDistroFamily::Debian, &self.0));
        b.state.set_distribution(Box::new(system))
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
