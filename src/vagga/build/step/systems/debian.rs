//! The `!Debian` build step, which installs a Debian base system.

use crate::vagga::build::debian::bootstrap::{self, Release};
use crate::vagga::build::debian::mirror::Family;
use crate::vagga::build::debian::system::AptSystem;
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Installs a minimal Debian base system of the given release.
    pub struct Debian(String);
}

impl BuildStep for Debian {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.field("codename", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        bootstrap::bootstrap(b, &Release::new(Family::Debian, &self.0))
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        let system = AptSystem::new(Release::new(Family::Debian, &self.0));
        b.state.set_distribution(Box::new(system))
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn spares_project(&self) -> bool {
        true
    }
}
