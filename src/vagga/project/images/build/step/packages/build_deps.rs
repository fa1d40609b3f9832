//! The `!BuildDeps` build step, which installs distribution packages for the duration of the build.

use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs distribution packages for the build only. They are removed when the build ends.
    pub struct BuildDepsStep(Vec<String>);
}

impl BuildStep for BuildDepsStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.list("packages", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        b.with_distribution(|d, b| d.build_deps(b, &self.0))
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
