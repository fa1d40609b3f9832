//! The `!Py2Requirements` build step, which installs Python 2 packages from a requirements file.

use std::path::PathBuf;

use super::pip::{self, Family};
use super::requirements::{self, REQUIREMENTS};
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Installs the Python 2 packages listed in a requirements file.
    pub struct Py2Requirements(PathBuf as REQUIREMENTS);
}

impl BuildStep for Py2Requirements {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        requirements::hash(e, &self.0)
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        pip::install_requirements(b, Family::Python2, &self.0)
    }

    fn title(&self) -> String {
        self.0.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        vec![self.0.clone()]
    }
}
