//! Warns about programs that install into `$HOME`, which is the temporary `/tmp` during a build.

use std::collections::BTreeSet;

use sys::fs::FileKind;

use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::source_mtimes;
use crate::images::build::step::{ImageBuilder, VaggaError};

const TEMPORARY_HOME: &str = "/tmp";
/// Directories in which ordinary build tools keep only caches and state.
const DISPOSABLE_DIRS: [&str; 10] = [
    ".bundle",
    ".cache",
    ".cargo",
    ".composer",
    ".config",
    ".gnupg",
    ".gradle",
    ".m2",
    ".npm",
    ".ssh",
];

/// Runs `command`, and warns if it creates a hidden directory such as `.nvm` in the temporary home directory.
pub fn run(b: &mut ImageBuilder, command: &InContainerBuildCommand) -> Result<(), VaggaError> {
    let before = installation_dirs(b);
    source_mtimes::run(b, command)?;
    if let Some(name) = installation_dirs(b).difference(&before).next() {
        log::warn!(
            "container {:?}: this step created $HOME/{name}, which will not be in the image because HOME is \
             {TEMPORARY_HOME} during a build; to keep it, add `!Env {{ HOME: /root }}` before the step",
            b.name
        );
    }
    Ok(())
}

fn installation_dirs(b: &ImageBuilder) -> BTreeSet<String> {
    if b.environ.get("HOME").is_none_or(|home| home != TEMPORARY_HOME) {
        return BTreeSet::new();
    }
    let has_programs = |name: &str| b.root.stat(format!("{TEMPORARY_HOME}/{name}/bin")).is_ok();
    let entries = b.root.read_dir(TEMPORARY_HOME).unwrap_or_default().into_iter();
    entries
        .filter(|entry| entry.kind == FileKind::Dir)
        .filter_map(|entry| entry.name.into_string().ok())
        .filter(|name| {
            name.starts_with('.') && (!DISPOSABLE_DIRS.contains(&name.as_str()) || has_programs(name))
        })
        .collect()
}
