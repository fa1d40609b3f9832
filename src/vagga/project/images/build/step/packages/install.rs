//! The `!Install` build step, which installs distribution packages.

use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs distribution packages (with apt or apk) and keeps them in the image.
    pub struct InstallStep(Vec<String>);
}

impl BuildStep for InstallStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.list("packages", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        b.with_distribution(|d, b| d.install(b, &self.0))
    }

    /// Records the packages as explicitly installed, without installing anything. Used when a container is
    /// based on an existing image that already contains the packages.
    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        b.with_distribution(|d, _| {
            d.replay_install(&self.0);
            Ok(())
        })
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
