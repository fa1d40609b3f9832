//! The `!Py2Install` build step, which installs Python 2 packages.

use super::pip::{self, PythonMajorVersion};
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs Python 2 packages with pip.
    pub struct Py2InstallStep(Vec<String>);
}

impl BuildStep for Py2InstallStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.list("packages", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        pip::install(b, PythonMajorVersion::Python2, &self.0)
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }
}
