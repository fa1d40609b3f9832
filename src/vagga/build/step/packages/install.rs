//! The `!Install` build step, which installs distribution packages.

use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Installs distribution packages (with apt or apk) and keeps them in the image.
    pub struct Install(Vec<String>);
}

impl BuildStep for Install {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.list("packages", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        b.with_distribution(|d, b| d.install(b, &self.0))
    }

    /// Records the packages as explicitly installed, without installing anything.
    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        b.with_distribution(|d, _| {
            d.replay_install(&self.0);
            Ok(())
        })
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn spares_project(&self) -> bool {
        true
    }
}
