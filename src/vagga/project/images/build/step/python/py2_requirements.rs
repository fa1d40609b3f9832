//! The `!Py2Requirements` build step, which installs Python 2 packages from a requirements file.

use std::path::PathBuf;

use super::pip::{self, PythonMajorVersion};
use super::requirements::{self, REQUIREMENTS};
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs the Python 2 packages listed in a requirements file.
    pub struct Py2RequirementsStep(PathBuf as REQUIREMENTS);
}

impl BuildStep for Py2RequirementsStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        requirements::hash(e, &self.0)
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        pip::install_requirements(b, PythonMajorVersion::Python2, &self.0)
    }

    fn title(&self) -> String {
        self.0.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        vec![self.0.clone()]
    }
}
