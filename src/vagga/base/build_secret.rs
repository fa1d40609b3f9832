//! The secrets of a Dockerfile build, as both Compose files and `vagga.yaml` declare them.

use std::path::PathBuf;

use common::config::keys::keys;
use common::config::schema::RELATIVE;

keys! {
    /// Source of a build secret.
    pub enum BuildSecretSource {
        /// A file, relative to the project. It is excluded from the build context.
        File(PathBuf as RELATIVE),
        /// A variable from `.env`, or an allowed environment variable.
        Env(String),
        /// A file in one of the user's `external-volumes`, as `/volumes/NAME/PATH`.
        External(String),
    }
}

impl BuildSecretSource {
    /// Returns the variable or the path.
    pub fn name(&self) -> String {
        match self {
            BuildSecretSource::Env(name) | BuildSecretSource::External(name) => name.clone(),
            BuildSecretSource::File(_) => self.file().unwrap_or_default().display().to_string(),
        }
    }

    /// Returns the project path of a secret that is a file.
    pub fn file(&self) -> Option<PathBuf> {
        match self {
            BuildSecretSource::File(path) => Some(path.iter().filter(|name| *name != ".").collect()),
            BuildSecretSource::Env(_) | BuildSecretSource::External(_) => None,
        }
    }
}
