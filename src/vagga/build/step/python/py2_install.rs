//! The `!Py2Install` build step, which installs Python 2 packages.

use super::pip::{self, Family};
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Installs Python 2 packages with pip.
    pub struct Py2Install(Vec<String>);
}

impl BuildStep for Py2Install {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.list("packages", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        pip::install(b, Family::Python2, &self.0)
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }
}
