//! The `!GemInstall` build step, which installs Ruby gems.

use super::gems::{prepare, version_of, BIN};
use crate::vagga::build::command::GuestCommand;
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Installs Ruby gems, given as `name` or `name:version`.
    pub struct GemInstall(Vec<String>);
}

impl BuildStep for GemInstall {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.list("packages", &self.0);
        Ok(())
    }

    /// Installs the gems. If the list is empty, installs only Ruby.
    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        let gem = prepare(b)?;
        if self.0.is_empty() {
            return Ok(());
        }
        let old = version_of(b, &gem)?.starts_with(['0', '1']);
        let documents: &[&str] = match old {
            true => &["--no-rdoc", "--no-ri"],
            false => &["--no-document"],
        };
        let mut words = vec![gem.as_str(), "install", "--bindir", BIN];
        words.extend_from_slice(documents);
        words.extend(self.0.iter().map(String::as_str));
        b.run(&GuestCommand::new(words))
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }

    fn runs_programs(&self) -> bool {
        true
    }
}
