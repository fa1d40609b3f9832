//! Where the project is: the nearest directory upwards that holds a configuration.

use std::path::{Path, PathBuf};

use crate::vagga::failure::{exit, Failure};

/// Main files in the order of preference; the first one that exists replaces the other.
const MAIN: [&str; 2] = [".vagga/vagga.yaml", "vagga.yaml"];
/// Files for one checkout only, strongest first.
const LOCAL: [&str; 3] = [".vagga/local.yaml", ".vagga.local.yaml", "vagga.local.yaml"];

/// What only vagga makes in a project: its images, or the way to them.
const BUILT: [&str; 2] = [".vagga/.roots", ".vagga/.lnk"];

/// The nearest directory upwards with images but without a configuration, if no configuration is as near.
pub fn abandoned(cwd: &Path) -> Option<PathBuf> {
    let has = |dir: &Path, names: &[&str]| {
        let mut paths = names.iter().map(|name| dir.join(name));
        paths.any(|path| path.symlink_metadata().is_ok())
    };
    let configured = |dir: &Path| has(dir, &MAIN) || has(dir, &LOCAL);
    let nearest = cwd.ancestors().find(|dir| configured(dir) || has(dir, &BUILT))?;
    (!configured(nearest)).then(|| nearest.to_path_buf())
}

/// The files of a project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The project directory.
    pub root: PathBuf,
    /// The main file; without one there is at least one local file.
    pub main: Option<PathBuf>,
    /// Local files that exist, strongest first.
    pub local: Vec<PathBuf>,
    /// Where the files that they name have to be: the project directory, also of a file that is read alone.
    pub top: PathBuf,
}

/// Says which files of a directory are not read because their names end in `.yml`, whether or not the right
/// ones are there.
pub fn warn_of_misspelt(dir: &Path, names: &[&str]) {
    for name in names {
        let path = dir.join(name).with_extension("yml");
        if path.symlink_metadata().is_ok() {
            log::warn!("ignoring {path:?}; rename it to {name:?} if vagga should read it");
        }
    }
}

/// The nearest directory upwards with a configuration.
pub fn top(dir: &Path) -> Option<&Path> {
    let names = MAIN.iter().chain(&LOCAL);
    dir.ancestors()
        .find(|dir| names.clone().any(|name| dir.join(name).exists()))
}

/// Searches from `cwd` upwards.
///
/// Errors: exit 126 when no directory holds a configuration.
pub fn find(cwd: &Path) -> Result<Found, Failure> {
    for dir in cwd.ancestors() {
        warn_of_misspelt(dir, &MAIN);
        let existing = |name: &&str| Some(dir.join(name)).filter(|path| path.exists());
        let main = MAIN.iter().find_map(existing);
        let local: Vec<PathBuf> = LOCAL.iter().filter_map(existing).collect();
        if main.is_some() || !local.is_empty() {
            // Each is a system call at every start: those that people write beside the main file.
            warn_of_misspelt(dir, LOCAL.get(1..).unwrap_or_default());
            return Ok(Found {
                root: dir.to_path_buf(),
                main,
                local,
                top: dir.to_path_buf(),
            });
        }
    }
    let message = format!("no vagga.yaml found in {cwd:?} or its parent directories");
    Err(Failure::new(message)
        .with_exit(exit::CONFIG)
        .with_hint("change to a project directory that contains vagga.yaml, or create the file"))
}
