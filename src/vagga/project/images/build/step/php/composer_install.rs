//! The `!ComposerInstall` build step, which installs Composer packages globally.

use super::composer::{self, COMPOSER_HOME, prepare};
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs Composer packages globally.
    pub struct ComposerInstallStep(Vec<String>);
}

impl BuildStep for ComposerInstallStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.list("packages", &self.0);
        Ok(())
    }

    /// Installs the packages. If the list is empty, installs only PHP and Composer.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let composer = prepare(b)?;
        if self.0.is_empty() {
            return Ok(());
        }
        let options = [
            "--no-interaction",
            "global",
            "require",
            "--prefer-dist",
            "--update-no-dev",
        ];
        let args = options.into_iter().chain(self.0.iter().map(String::as_str));
        b.run(&composer.command(args))?;
        b.state.used.composer.insert(COMPOSER_HOME.into());
        Ok(())
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        composer::replay(b)
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
