//! The `!GemConfig` build step, which configures RubyGems.

use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Configures RubyGems for the following steps.
    pub struct GemConfigStep {
        /// Installs Ruby, headers and a compiler. If false, the container's own are used.
        install_ruby: bool = true,
        /// Path of the gem executable. Defaults to `/usr/bin/gem`. A custom executable is never updated.
        gem_exe: Option<String>,
        /// Updates RubyGems first if the base system allows it (Debian and Ubuntu do not).
        update_gem: bool = true,
    }
}

impl BuildStep for GemConfigStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("install_ruby", self.install_ruby);
        e.opt("gem_exe", &self.gem_exe);
        e.field("update_gem", self.update_gem);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        b.state.gem = Some(self.clone());
        Ok(())
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.build(b)
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
