//! The `!EmptyDir` build step, which removes the contents of a directory.

use std::path::PathBuf;

use super::remove::{in_image, remove_now};
use crate::config::schema::ABSOLUTE;
use crate::sys::fs::Kind;
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, IoContext, VersionError};

keys! {
    /// Empties a directory, both at this step and at the end of the build.
    pub struct EmptyDir(PathBuf as ABSOLUTE);
}

impl BuildStep for EmptyDir {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.path("path", &self.0);
        Ok(())
    }

    /// Empties the directory. Does nothing if the path is missing or is not a directory.
    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        let path = &self.0;
        b.state.empty.insert(path.clone());
        let is_dir = b.root.lstat(path).is_ok_and(|stat| stat.kind() == Kind::Dir);
        if !is_dir || !in_image(&b.root, path)? {
            return Ok(());
        }
        for entry in b.root.read_dir(path).at("read", path)? {
            remove_now(&b.root, &path.join(entry.name))?;
        }
        Ok(())
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        self.build(b)
    }

    fn title(&self) -> String {
        self.0.display().to_string()
    }
}
