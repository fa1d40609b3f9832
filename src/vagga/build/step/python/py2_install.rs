//! The `!Py2Install` build step, which installs Python 2 packages.

use super::pip::{self, PythonVersion};
use crate::vagga::build::step::{
    keys, BuildStep, ImageBuilder, VaggaError, VersionEncoder, VersionHashError,
};

keys! {
    /// Installs Python 2 packages with pip.
    pub struct Py2Install(Vec<String>);
}

impl BuildStep for Py2Install {
    fn hash(&self, e: &mut VersionEncoder) -> Result<(), VersionHashError> {
        e.list("packages", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        pip::install(b, PythonVersion::Python2, &self.0)
    }

    fn title(&self) -> String {
        self.0.join(" ")
    }
}
