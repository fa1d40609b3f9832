//! The `!BuildDeps` build step, which installs distribution packages for the duration of the build.

use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Installs distribution packages for the build only. They are removed when the build ends.
    pub struct BuildDeps(Vec<String>);
}

impl BuildStep for BuildDeps {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.list("packages", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        b.with_distribution(|d, b| d.build_deps(b, &self.0))
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn spares_project(&self) -> bool {
        true
    }
}
