//! The `!ComposerInstall` build step, which installs Composer packages globally.

use super::composer::{self, prepare, HOME};
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Installs Composer packages globally.
    pub struct ComposerInstall(Vec<String>);
}

impl BuildStep for ComposerInstall {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.list("packages", &self.0);
        Ok(())
    }

    /// Installs the packages. If the list is empty, installs only PHP and Composer.
    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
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
        let words = options.into_iter().chain(self.0.iter().map(String::as_str));
        b.run(&composer.command(words))?;
        b.state.used.composer.insert(HOME.into());
        Ok(())
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        composer::replay(b)
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
