//! A staging directory in the container, where packages are installed before they are moved to their final
//! location.
//!
//! The directory is removed at the end of the step, even after a failure, because it may contain a project's
//! `.npmrc` with credentials.

use std::io::Write;
use std::path::{Path, PathBuf};

use super::npm::Npm;
use crate::vagga::build::builder::Builder;
use crate::vagga::build::command::GuestCommand;
use crate::vagga::failure::{Failure, IoContext};

/// Path of the staging directory in the container.
const DIR: &str = "/tmp/vagga-node";

/// A handle to the staging directory for npm and Yarn installs, which starts out empty.
pub struct Stage(());

impl Stage {
    pub fn new(b: &mut Builder) -> Result<Stage, Failure> {
        b.root
            .remove_all(DIR)
            .and_then(|()| b.root.mkdir_all(DIR, 0o755))
            .at("create directory", DIR)?;
        Ok(Stage(()))
    }

    /// Writes a file in the staging directory.
    pub fn write(&self, b: &mut Builder, name: &str, data: &[u8]) -> Result<(), Failure> {
        let path = Path::new(DIR).join(name);
        b.root
            .create(&path, 0o644)
            .and_then(|mut file| file.write_all(data))
            .at("write", &path)
    }

    /// Returns an npm command that runs in the staging directory.
    pub fn command(&self, npm: &Npm, arguments: &[&str]) -> GuestCommand {
        let mut command = npm.command(arguments);
        command.work_dir = DIR.into();
        command
    }

    /// Returns the path of `node_modules` in the staging directory.
    pub fn modules(&self) -> PathBuf {
        Path::new(DIR).join("node_modules")
    }

    /// Removes the staging directory. Returns the error in `result` if there is one, and otherwise the result
    /// of the removal.
    pub fn remove(self, b: &mut Builder, result: Result<(), Failure>) -> Result<(), Failure> {
        let removed = b.root.remove_all(DIR).at("remove", DIR);
        result.and(removed)
    }
}
