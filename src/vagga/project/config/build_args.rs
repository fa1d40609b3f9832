//! The saved values of `vagga build --build-arg`. Build arguments are part of a container's version, so without them
//! the next command would replace the image that the user has just built.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use common::config::document::read_inside;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};

use super::{ProjectConfig, SetupStep};

pub const FILE: &str = ".vagga/.build-args.json";

/// The arguments by [`key`].
pub type SavedBuildArgs = BTreeMap<String, BTreeMap<String, String>>;

/// Includes the Compose project's name, so that a build for a test stack does not affect development.
pub fn key(project_name: &str, container: &str) -> String {
    format!("{project_name}/{container}")
}

pub fn read(root: &Path) -> Result<SavedBuildArgs, VaggaError> {
    let path = root.join(FILE);
    if path.symlink_metadata().is_err() {
        return Ok(SavedBuildArgs::new());
    }
    let parse = || -> io::Result<_> { Ok(serde_json::from_slice(&read_inside(root, &path)?)?) };
    parse().with_path("read", &path).map_err(|failure| {
        failure
            .with_exit(exit::CONFIG)
            .with_hint("delete the file, and repeat `vagga build --build-arg`")
    })
}

pub fn write(root: &Path, args: &SavedBuildArgs) -> Result<(), VaggaError> {
    let path = root.join(FILE);
    let text = serde_json::json!(args).to_string();
    // The values may be credentials.
    sys::fs::replace(&path, text.as_bytes(), 0o600).with_path("write", &path)
}

/// Adds the saved arguments to the `!Dockerfile` steps of `config`.
pub(super) fn apply(config: &mut ProjectConfig, root: &Path, project_name: &str) -> Result<(), VaggaError> {
    let steps = Vec::from_iter(config.containers.iter_mut().filter_map(|(name, container)| {
        match container.setup.first_mut() {
            Some(SetupStep::Dockerfile(step)) => Some((name, step)),
            _ => None,
        }
    }));
    if !steps.is_empty() {
        let mut saved = read(root)?;
        for (name, step) in steps {
            step.args
                .extend(saved.remove(&key(project_name, name)).unwrap_or_default());
        }
    }
    Ok(())
}
