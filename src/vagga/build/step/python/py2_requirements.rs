//! The `!Py2Requirements` build step, which installs Python 2 packages from a requirements file.

use std::path::PathBuf;

use super::pip::{self, PythonVersion};
use super::requirements::{self, REQUIREMENTS};
use crate::vagga::build::step::{
    keys, BuildStep, ImageBuilder, VaggaError, VersionEncoder, VersionHashError,
};

keys! {
    /// Installs the Python 2 packages listed in a requirements file.
    pub struct Py2Requirements(PathBuf as REQUIREMENTS);
}

impl BuildStep for Py2Requirements {
    fn hash(&self, e: &mut VersionEncoder) -> Result<(), VersionHashError> {
        requirements::hash(e, &self.0)
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        pip::install_requirements(b, PythonVersion::Python2, &self.0)
    }

    fn title(&self) -> String {
        self.0.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        vec![self.0.clone()]
    }
}
