//! Locates the project, which is the nearest ancestor directory that contains a configuration file, or
//! else a Compose file.

use std::path::{Path, PathBuf};

use common::application::cluster_settings::{LOCAL_PROJECT_FILES, MAIN_PROJECT_FILES};
use common::config::document::read_inside;
use vagga_base::failure::{VaggaError, exit};
use vagga_compose::COMPOSE_FILE_NAMES;
use vagga_compose::variables::parse_env_file;

/// Paths whose existence shows that vagga has stored data for a project.
pub(super) const BUILD_MARKERS: [&str; 2] = [".vagga/.roots", ".vagga/.lnk"];

pub(super) fn has(dir: &Path, names: &[&str]) -> bool {
    names.iter().any(|name| dir.join(name).symlink_metadata().is_ok())
}

/// Returns the nearest ancestor of `cwd` that has images but no configuration. Returns `None` if a
/// configuration is found first.
pub fn find_orphaned_project(cwd: &Path) -> Option<PathBuf> {
    let configured = |dir: &Path| has(dir, &MAIN_PROJECT_FILES) || has(dir, &LOCAL_PROJECT_FILES);
    let nearest = cwd
        .ancestors()
        .find(|dir| configured(dir) || has(dir, &BUILD_MARKERS) || has(dir, &COMPOSE_FILE_NAMES))?;
    (!configured(nearest) && has(nearest, &BUILD_MARKERS)).then(|| nearest.to_path_buf())
}

/// The location of a project and of its top-level configuration files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectConfigFiles {
    /// The project directory.
    pub root: PathBuf,
    /// The main configuration file. It is `None` if the project has only local files or only Compose files.
    pub main: Option<PathBuf>,
    /// Existing local configuration files, highest precedence first.
    pub local: Vec<PathBuf>,
    /// Directory that must contain every file the configuration refers to. This is the project directory,
    /// even when a single file is loaded on its own.
    pub boundary_dir: PathBuf,
    /// The directory of the default Compose files, relative to `root`.
    pub compose_dir: PathBuf,
}

impl ProjectConfigFiles {
    pub fn is_compose_only(&self) -> bool {
        self.main.is_none() && self.local.is_empty()
    }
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

/// Returns the directory at which the search starts if `-f` selects `file`.
///
/// The current directory is preferred, because a file such as `deploy/compose.yaml` often refers to its parent.
fn search_start<'a>(cwd: &'a Path, file: &'a Path) -> &'a Path {
    let parent = file.parent().unwrap_or(cwd);
    let is_root = |dir: &&Path| {
        *dir == cwd
            || has(dir, &[".git"])
            || !file.starts_with(cwd) && (has(dir, &BUILD_MARKERS) || has(dir, &COMPOSE_FILE_NAMES))
    };
    parent.ancestors().find(is_root).unwrap_or(parent)
}

/// Searches `cwd` and its ancestors for the project. `compose_files` has the absolute paths of `-f`.
///
/// A `vagga.yaml` wins over a nearer Compose file, because a project may keep such files in subdirectories.
pub fn locate(cwd: &Path, compose_files: &[PathBuf]) -> Option<ProjectConfigFiles> {
    let start = compose_files.first().map_or(cwd, |file| search_start(cwd, file));
    let files_in = |dir: &Path| {
        let existing = |name: &&str| Some(dir.join(name)).filter(|path| path.exists());
        ProjectConfigFiles {
            root: dir.to_path_buf(),
            main: MAIN_PROJECT_FILES.iter().find_map(existing),
            local: LOCAL_PROJECT_FILES.iter().filter_map(existing).collect(),
            boundary_dir: dir.to_path_buf(),
            compose_dir: PathBuf::new(),
        }
    };
    let with_build_contexts = |dir: &Path| match super::repository_root::find(dir, compose_files) {
        Some(root) => ProjectConfigFiles {
            compose_dir: dir.strip_prefix(&root).unwrap_or(dir).into(),
            ..files_in(&root)
        },
        None => files_in(dir),
    };
    let is_compose_root = |dir: &&Path| !compose_files.is_empty() || has(dir, &COMPOSE_FILE_NAMES);
    let configured = start
        .ancestors()
        .map(files_in)
        .find(|files| !files.is_compose_only());
    configured
        .or_else(|| start.ancestors().find(is_compose_root).map(with_build_contexts))
        .or_else(|| {
            start
                .ancestors()
                .find(|dir| dotenv_names_compose_files(dir))
                .map(with_build_contexts)
        })
}

fn dotenv_names_compose_files(dir: &Path) -> bool {
    let text = read_inside(dir, &dir.join(".env")).unwrap_or_default();
    let text = common::text::decode_lossy(&text);
    // The file may need shell variables. If it is invalid even with them, loading the project reports the error.
    parse_env_file(".env", &text).map_or(text.contains("COMPOSE_FILE"), |(values, _)| {
        values.contains_key("COMPOSE_FILE")
    })
}

/// Like [`locate`], but warns about misnamed files, and fails with exit code 126 if there is no project.
pub fn find(cwd: &Path, compose_files: &[PathBuf]) -> Result<ProjectConfigFiles, VaggaError> {
    let found = locate(cwd, compose_files);
    let is_searched = |dir: &&Path| found.as_ref().is_none_or(|files| dir.starts_with(&files.root));
    for dir in cwd.ancestors().take_while(is_searched) {
        warn_about_yml_files(dir, &MAIN_PROJECT_FILES);
    }
    let files = found.ok_or_else(|| {
        VaggaError::new(format!(
            "no vagga.yaml found in {cwd:?} or its parent directories, and no compose.yaml"
        ))
        .with_exit(exit::CONFIG)
        .with_hint(crate::importable::missing_project_hint(cwd))
    })?;
    // Each check for a misspelled `.yml` file costs a system call on every start of vagga. Therefore,
    // check only the local configuration files in the project root and not the one in `.vagga`.
    warn_about_yml_files(&files.root, LOCAL_PROJECT_FILES.get(1..).unwrap_or_default());
    Ok(files)
}
