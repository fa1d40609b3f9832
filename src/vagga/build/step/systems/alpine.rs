//! The `!Alpine` build step, which installs an Alpine base system.

use crate::vagga::build::alpine::system;
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Installs a minimal Alpine base system. The value is a release, such as `v3.22`, `edge` or
    /// `latest-stable`.
    pub struct Alpine(String);
}

impl BuildStep for Alpine {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.field("version", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        system::bootstrap(b, &self.0)
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        system::replay(b, &self.0)
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn spares_project(&self) -> bool {
        true
    }
}
