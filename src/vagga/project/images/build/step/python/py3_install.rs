//! The `!Py3Install` build step, which installs Python 3 packages.

use super::pip::{self, PythonMajorVersion};
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs Python 3 packages with pip.
    pub struct Py3InstallStep(Vec<String>);
}

impl BuildStep for Py3InstallStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.list("packages", &self.0);
        Ok(())
    }

    fn revision(&self) -> u32 {
        1 // Revision 1 installs missing dependencies.
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        pip::install(b, PythonMajorVersion::Python3, &self.0)
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }
}
