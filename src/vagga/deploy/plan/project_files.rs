//! Decides which project files go into which image.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use common::service::TmpfsVolumeOptions;
use vagga_base::failure::VaggaError;
use vagga_base::selection::ProjectFileSelection;
use vagga_project::config::{CommandScriptOrArgv, VaggaVolumeConfig};

use super::facts::CheckoutFacts;
use crate::deploy_file::ApplicationDeployFile;
use crate::known_programs::command_line;
use crate::plan::process::PlannedReleaseProcess;

const PROJECT_DIR: &str = "/work";
/// The entries that identify the directory of `verwalter setup` and `verwalter new`, whose name is an option.
const CLUSTER_DIR_ENTRIES: [&str; 2] = ["nodes.yaml", "sandboxes"];
/// Files that only keep an empty directory in git.
const PLACEHOLDER_FILES: [&str; 3] = [".gitkeep", ".keep", ".gitignore"];
/// Files and directories that desktops, editors and development tools leave behind.
const LITTER_NAMES: &str = ".DS_Store .directory Thumbs.db desktop.ini .idea .vscode \
    __pycache__ .mypy_cache .pytest_cache .ruff_cache .eslintcache";
const LITTER_SUFFIXES: [&str; 5] = ["~", ".swp", ".swo", ".orig", ":Zone.Identifier"];

/// Returns whether no service can miss the untracked `path`.
fn is_litter(path: &Path) -> bool {
    path.iter().map(|name| name.to_string_lossy()).any(|name| {
        LITTER_NAMES.split_whitespace().any(|litter| litter == name)
            || LITTER_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
            || name.starts_with("._")
    })
}

/// Returns whether the project file `path` configures vagga or the cluster. No release needs such a file.
fn is_tool_configuration(checkout: &dyn CheckoutFacts, path: &Path) -> bool {
    let is_cluster_dir = |dir: &Path| {
        CLUSTER_DIR_ENTRIES
            .iter()
            .all(|name| checkout.exists(&dir.join(name)))
    };
    let mut subdirectories = path.ancestors().filter(|dir| dir.file_name().is_some());
    path == Path::new("vagga.yaml") || subdirectories.any(is_cluster_dir)
}

/// The project files that a release may contain.
pub struct DeployedProjectFiles {
    pub selection: ProjectFileSelection,
    pub is_repository: bool,
}

impl DeployedProjectFiles {
    pub fn select(checkout: &dyn CheckoutFacts, file: &ApplicationDeployFile) -> Result<Self, VaggaError> {
        let tracked = checkout.git().tracked_files();
        let mut included = Vec::new();
        for (index, path) in file.config.include.iter().enumerate() {
            let path: PathBuf = path
                .components()
                .filter(|part| *part != Component::CurDir)
                .collect();
            if let Err(failure) = checkout.resolve(&path) {
                let error = file.error(&["include", &index.to_string()], &failure.message);
                return Err(error.with_hint("create the path before you deploy, or remove it from `include`"));
            }
            included.push(path);
        }
        Ok(DeployedProjectFiles {
            is_repository: tracked.is_some(),
            selection: ProjectFileSelection {
                files: tracked.into_iter().flatten().collect(),
                trees: included,
            },
        })
    }

    /// Returns whether the image of `container` needs the project at `/work`.
    ///
    /// Every command starts in `/work` by default, even a database. The images of data stores must not get the
    /// project, or each release would restart them.
    pub fn is_needed_by(&self, container: &str, processes: &[&PlannedReleaseProcess]) -> bool {
        let all = processes
            .iter()
            .filter(|process| process.info.container == container);
        let has_data_store = all.clone().any(|p| p.is_service() && p.is_known_database());
        all.filter(|process| !process.is_on_demand()).any(|process| {
            let info = &process.info;
            let words = command_line::words(&info.run);
            let values = info.environ.values().chain(process.release.environ.values());
            let mut paths = values
                .flat_map(|value| value.split(':'))
                .chain(words.iter().copied());
            let starts_in_project = match (&info.work_dir, &info.run) {
                (Some(dir), _) => dir.is_relative() || dir.starts_with(PROJECT_DIR),
                (None, CommandScriptOrArgv::Image(_)) => false,
                (None, _) if !has_data_store => true,
                (None, _) if process.is_service() && !process.is_known_database() => true,
                (None, _) => words.iter().any(|word| {
                    let path = Path::new(word.trim_start_matches("./"));
                    self.selection.files.contains(path)
                }),
            };
            starts_in_project || paths.any(|path| Path::new(path).starts_with(PROJECT_DIR))
        })
    }

    /// Checks that the files of `container` can be listed.
    pub fn require_repository(
        &self,
        container: &str,
        file: &ApplicationDeployFile,
    ) -> Result<(), VaggaError> {
        if self.is_repository || !self.selection.trees.is_empty() {
            return Ok(());
        }
        Err(VaggaError::new(format!(
            "container {container:?} needs the project's files, but `git ls-files` cannot list them"
        ))
        .with_hint(format!(
            "install git and run `git init` and `git add .`, or list the files under `include` in {}",
            file.name
        )))
    }

    /// Returns the files that the user has probably forgotten to add to git.
    pub fn forgotten(&self, checkout: &dyn CheckoutFacts) -> Vec<PathBuf> {
        let mut untracked = checkout.git().forgotten_files();
        untracked.retain(|path| {
            !self.selection.contains(path)
                && !is_env_file(path)
                && !is_litter(path)
                && !is_tool_configuration(checkout, path)
        });
        untracked
    }

    /// Returns the untracked or ignored files that services see in the directories `sources` only in development.
    pub fn untracked_in_mounts(
        &self,
        checkout: &dyn CheckoutFacts,
        file: &ApplicationDeployFile,
        sources: &BTreeSet<&Path>,
    ) -> Vec<PathBuf> {
        if sources.is_empty() {
            return Vec::new();
        }
        let mut untracked = checkout.git().untracked_paths();
        untracked.retain(|path| {
            sources.iter().any(|source| path.starts_with(source)) && self.may_be_missed(checkout, file, path)
        });
        untracked
    }

    /// Returns whether the release lacks the untracked `path`, and nothing else accounts for it.
    pub fn may_be_missed(
        &self,
        checkout: &dyn CheckoutFacts,
        file: &ApplicationDeployFile,
        path: &Path,
    ) -> bool {
        !self.selection.contains(path)
                && !file
                    .config
                    .secret_files
                    .keys()
                    .any(|secret| Path::new(secret).starts_with(path))
                && !is_tool_configuration(checkout, path)
                && !is_env_file(path)
                && !is_litter(path)
                // An answer can create this file, which only builds read.
                && !path.to_string_lossy().ends_with(".dockerignore")
    }

    /// Returns whether the release has a file at or below `path`, apart from placeholders.
    pub fn has_sources_at(&self, path: &Path) -> bool {
        let files = self
            .selection
            .files
            .range(path.to_path_buf()..)
            .find(|file| !is_placeholder(file));
        self.selection.contains(path)
            || files
                .into_iter()
                .chain(&self.selection.trees)
                .any(|file| file.starts_with(path))
    }
}

/// Returns the entry of `ignore` that accepts a release without the untracked files at or below `path`.
pub fn untracked_entry(path: &Path) -> String {
    format!("untracked-files:{}", PathBuf::from_iter(path).display())
}

pub fn is_accepted(file: &ApplicationDeployFile, untracked: &Path) -> bool {
    untracked
        .ancestors()
        .any(|path| file.ignores(&untracked_entry(path)))
}

pub fn is_placeholder(file: &Path) -> bool {
    PLACEHOLDER_FILES.iter().any(|name| file.ends_with(name))
}

/// Names the first few of `paths`, and counts the others. Returns `None` for an empty list.
pub fn summarize(paths: &[PathBuf]) -> Option<String> {
    const MAX_NAMES: usize = 5;
    let names = Vec::from_iter(paths.iter().take(MAX_NAMES).map(|path| path.to_string_lossy())).join(", ");
    match paths.len() {
        0 => None,
        1..=MAX_NAMES => Some(names),
        count => Some(format!("{names} and {} more", count - MAX_NAMES)),
    }
}

/// Mounts a tmpfs at each of the project directories `writable`.
pub fn add_writable_dirs(process: &mut PlannedReleaseProcess, writable: &[PathBuf]) {
    for dir in writable {
        let tmpfs = VaggaVolumeConfig::Tmpfs(TmpfsVolumeOptions {
            size: None,
            mode: 0o1777,
            subdirs: Default::default(),
            files: Default::default(),
        });
        let mount_point = Path::new(PROJECT_DIR).join(dir).components().collect();
        process.info.volumes.entry(mount_point).or_insert(tmpfs);
    }
}

pub const TEMPLATE_WORDS: [&str; 4] = ["dist", "example", "sample", "template"];

pub fn name_has_word(path: &Path, words: &[&str]) -> bool {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .split(['.', '-', '_'])
        .any(|word| words.contains(&word))
}

pub fn is_env_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    (name.starts_with(".env.") || name.ends_with(".env") || name.ends_with(".env.production"))
        && !name_has_word(path, &TEMPLATE_WORDS)
}
