//! The `!GemInstall` build step, which installs Ruby gems.

use super::gems::{BIN_DIR, prepare, rubygems_version};
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs Ruby gems, given as `name` or `name:version`.
    pub struct GemInstallStep(Vec<String>);
}

impl BuildStep for GemInstallStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.list("packages", &self.0);
        Ok(())
    }

    /// Installs the gems. If the list is empty, installs only Ruby.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let gem = prepare(b)?;
        if self.0.is_empty() {
            return Ok(());
        }
        let is_legacy = rubygems_version(b, &gem)?.starts_with(['0', '1']);
        let no_doc_flags: &[&str] = if is_legacy {
            &["--no-rdoc", "--no-ri"]
        } else {
            &["--no-document"]
        };
        let mut argv = vec![gem.as_str(), "install", "--bindir", BIN_DIR];
        argv.extend_from_slice(no_doc_flags);
        argv.extend(self.0.iter().map(String::as_str));
        b.run(&InContainerBuildCommand::new(argv))
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
