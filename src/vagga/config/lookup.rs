//! Locates the project, which is the nearest ancestor directory that contains a configuration file.

use std::path::{Path, PathBuf};

use crate::failure::{exit, VaggaError};

/// Main configuration files in order of preference. Only the first one that exists is used.
const MAIN_FILES: [&str; 2] = [".vagga/vagga.yaml", "vagga.yaml"];
/// Configuration files that are local to one checkout, highest precedence first.
const LOCAL_FILES: [&str; 3] = [".vagga/local.yaml", ".vagga.local.yaml", "vagga.local.yaml"];

/// Paths whose existence shows that vagga has built images in a project: the image directory, and the symlink
/// to storage outside the project.
const BUILD_MARKERS: [&str; 2] = [".vagga/.roots", ".vagga/.lnk"];

/// Returns the nearest ancestor of `cwd` that has images but no configuration. Returns `None` if a
/// configuration is found first.
pub fn find_orphaned_project(cwd: &Path) -> Option<PathBuf> {
    let has = |dir: &Path, names: &[&str]| {
        let mut paths = names.iter().map(|name| dir.join(name));
        paths.any(|path| path.symlink_metadata().is_ok())
    };
    let configured = |dir: &Path| has(dir, &MAIN_FILES) || has(dir, &LOCAL_FILES);
    let nearest = cwd
        .ancestors()
        .find(|dir| configured(dir) || has(dir, &BUILD_MARKERS))?;
    (!configured(nearest)).then(|| nearest.to_path_buf())
}

/// The location of a project and of its top-level configuration files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectConfigFiles {
    /// The project directory.
    pub root: PathBuf,
    /// The main configuration file. It is `None` only if the project has at least one local configuration
    /// file instead.
    pub main: Option<PathBuf>,
    /// Existing local configuration files, highest precedence first.
    pub local: Vec<PathBuf>,
    /// Directory that must contain every file the configuration refers to. This is the project directory,
    /// even when a single file is loaded on its own.
    pub boundary_dir: PathBuf,
}

/// Logs a warning for each of `names` that exists in `dir` with the extension `.yml`, because vagga reads
/// only `.yaml` files. The warning is logged even if the `.yaml` file exists too.
pub fn warn_about_yml_files(dir: &Path, names: &[&str]) {
    for name in names {
        let path = dir.join(name).with_extension("yml");
        if path.symlink_metadata().is_ok() {
            log::warn!("ignoring {path:?}; rename it to {name:?} if vagga should read it");
        }
    }
}

/// Returns the nearest ancestor of `dir` that contains a configuration file.
pub fn find_project_root(dir: &Path) -> Option<&Path> {
    let names = MAIN_FILES.iter().chain(&LOCAL_FILES);
    dir.ancestors()
        .find(|dir| names.clone().any(|name| dir.join(name).exists()))
}

/// Searches `cwd` and its ancestors for the project's configuration files.
///
/// Fails with exit code 126 if there are none.
pub fn find(cwd: &Path) -> Result<ProjectConfigFiles, VaggaError> {
    for dir in cwd.ancestors() {
        warn_about_yml_files(dir, &MAIN_FILES);
        let existing = |name: &&str| Some(dir.join(name)).filter(|path| path.exists());
        let main = MAIN_FILES.iter().find_map(existing);
        let local: Vec<PathBuf> = LOCAL_FILES.iter().filter_map(existing).collect();
        if main.is_some() || !local.is_empty() {
            // Each check for a misspelled `.yml` file costs a system call on every start of vagga. Therefore,
            // check only the local configuration files in the project root and not the one in `.vagga`.
            warn_about_yml_files(dir, LOCAL_FILES.get(1..).unwrap_or_default());
            return Ok(ProjectConfigFiles {
                root: dir.to_path_buf(),
                main,
                local,
                boundary_dir: dir.to_path_buf(),
            });
        }
    }
    let message = format!("no vagga.yaml found in {cwd:?} or its parent directories");
    Err(VaggaError::new(message)
        .with_exit(exit::CONFIG)
        .with_hint("change to a project directory that contains vagga.yaml, or create the file"))
}
