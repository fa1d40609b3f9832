//! Decides which project files go into which image, and describes the checkout from which they come.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use serde_json::{Map, Value};
use vagga_base::failure::VaggaError;
use vagga_project::config::volume::TmpfsVolumeOptions;
use vagga_project::config::{CommandScriptOrArgv, VaggaProject, VaggaVolumeConfig};
use vagga_project::images::build::step::repositories::git_command::read_only_git;

use crate::deploy_file::{self, ApplicationDeployFile};
use crate::facts::private_files::is_env_file;
use crate::known_programs::servers;
use crate::lithos::release::ExportedProjectFileSelection;
use crate::notes::warn_once;
use crate::plan::processes::PlannedReleaseProcess;

const MAX_SUBJECT_CHARS: usize = 100;

const PROJECT_DIR: &str = "/work";
/// The entries that identify the directory of `verwalter setup` and `verwalter new`, whose name is an option.
const CLUSTER_DIR_ENTRIES: [&str; 2] = ["nodes.yaml", "sandboxes"];
/// Files that only keep an empty directory in git.
const PLACEHOLDER_FILES: [&str; 3] = [".gitkeep", ".keep", ".gitignore"];

/// Returns the output of a git command, or `None` if git is missing or fails.
pub fn git(project: &VaggaProject, arguments: &[&str]) -> Option<Vec<u8>> {
    let output = read_only_git(&project.root).args(arguments).output().ok()?;
    output.status.success().then_some(output.stdout)
}

/// Lists files with `git ls-files`. Deploy files are left out, so that editing one changes no image.
fn list_files(project: &VaggaProject, options: &[&str]) -> Option<Vec<PathBuf>> {
    let output = git(project, &[&["ls-files", "-z"], options].concat())?;
    let names = output.split(|byte| *byte == 0);
    let names = names.filter(|name| !name.is_empty() && !name.ends_with(deploy_file::SUFFIX.as_bytes()));
    let paths = names.map(|name| PathBuf::from(OsStr::from_bytes(name)));
    Some(paths.filter(|path| !path.starts_with(".vagga")).collect())
}

/// Returns whether the project file `path` configures vagga or the cluster. No release needs such a file.
fn is_tool_configuration(root: &Path, path: &Path) -> bool {
    let is_cluster_dir = |dir: &Path| {
        CLUSTER_DIR_ENTRIES
            .iter()
            .all(|name| root.join(dir).join(name).exists())
    };
    let mut subdirectories = path.ancestors().filter(|dir| dir.file_name().is_some());
    path == Path::new("vagga.yaml") || subdirectories.any(is_cluster_dir)
}

/// Returns the release variables that describe the commit and the deploying user.
pub fn checkout_variables(project: &VaggaProject) -> Map<String, Value> {
    let text = |arguments: &[&str]| {
        Some(
            String::from_utf8_lossy(&git(project, arguments)?)
                .trim()
                .to_owned(),
        )
    };
    let mut variables = Map::new();
    if let Some(commit) = text(&["rev-parse", "--verify", "--quiet", "HEAD"]) {
        let changes = text(&["status", "--porcelain", "--untracked-files=no", "."]);
        variables.insert("commit".into(), commit.into());
        for (name, format) in [
            ("commit_subject", "--format=%s"),
            ("commit_author", "--format=%an"),
        ] {
            let value = text(&["log", "-1", "--no-show-signature", format]).unwrap_or_default();
            let value = value.chars().filter(|c| !c.is_control()).take(MAX_SUBJECT_CHARS);
            variables.insert(name.into(), String::from_iter(value).into());
        }
        variables.insert("dirty".into(), (changes.as_deref() != Some("")).into());
    }
    let author = text(&["config", "user.name"]).or_else(|| std::env::var("USER").ok());
    variables.extend(author.map(|author| ("author".into(), author.into())));
    variables
}

/// The cluster reports the commit, and git must not take it for an option.
pub fn is_commit_id(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Lists the tracked files at `path` whose contents differ from `commit`. A shallow clone may lack that commit,
/// and then has no such files.
pub fn modified_since(project: &VaggaProject, commit: &str, path: &Path) -> Vec<PathBuf> {
    let pathspec = format!(":(literal)./{}", path.display());
    let arguments = [
        "diff",
        "--name-only",
        "-z",
        "--relative",
        "--no-renames",
        "--diff-filter=M",
        commit,
        "--",
        &pathspec,
    ];
    let output = is_commit_id(commit)
        .then(|| git(project, &arguments))
        .flatten()
        .unwrap_or_default();
    let names = output.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    names.map(|name| PathBuf::from(OsStr::from_bytes(name))).collect()
}

/// The project files that a release may contain.
pub struct DeployedProjectFiles {
    pub selection: ExportedProjectFileSelection,
    is_repository: bool,
}

impl DeployedProjectFiles {
    pub fn list(project: &VaggaProject, file: &ApplicationDeployFile) -> Result<Self, VaggaError> {
        let tracked = list_files(project, &["--recurse-submodules"]);
        let mut included = Vec::new();
        for (index, path) in file.config.include.iter().enumerate() {
            let path: PathBuf = path
                .components()
                .filter(|part| *part != Component::CurDir)
                .collect();
            if let Err(failure) = project.resolve_path(&path) {
                let error = file.error(&["include", &index.to_string()], &failure.message);
                return Err(error.with_hint("create the path before you deploy, or remove it from `include`"));
            }
            included.push(path);
        }
        Ok(DeployedProjectFiles {
            is_repository: tracked.is_some(),
            selection: ExportedProjectFileSelection {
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
        let has_data_store = all.clone().any(|p| p.is_service() && servers::is_data_store(p));
        all.filter(|process| !process.is_on_demand()).any(|process| {
            let info = &process.info;
            let words = servers::words(&info.run);
            let values = info.environ.values().chain(process.release.environ.values());
            let mut paths = values
                .flat_map(|value| value.split(':'))
                .chain(words.iter().copied());
            let starts_in_project = match (&info.work_dir, &info.run) {
                (Some(dir), _) => dir.is_relative() || dir.starts_with(PROJECT_DIR),
                (None, CommandScriptOrArgv::Image(_)) => false,
                (None, _) if !has_data_store => true,
                (None, _) if process.is_service() && !servers::is_data_store(process) => true,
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

    /// Warns about files that the user has probably forgotten to add to git.
    pub fn warn_about_untracked(&self, project: &VaggaProject) {
        let mut untracked = list_files(project, &["--others", "--exclude-standard"]).unwrap_or_default();
        untracked.retain(|path| {
            !self.selection.contains(path)
                && !is_env_file(path)
                && !is_tool_configuration(&project.root, path)
        });
        if let Some(names) = summarize(&untracked) {
            warn_once!("untracked files are not deployed: {names}; add them with `git add`");
        }
    }

    /// Returns the untracked or ignored files that services see in the directories `sources` only in development.
    pub fn untracked_in_mounts(
        &self,
        project: &VaggaProject,
        file: &ApplicationDeployFile,
        sources: &BTreeSet<&Path>,
    ) -> Vec<PathBuf> {
        if sources.is_empty() {
            return Vec::new();
        }
        let mut untracked =
            list_files(project, &["--others", "--directory", "--no-empty-directory"]).unwrap_or_default();
        untracked.retain(|path| {
            sources.iter().any(|source| path.starts_with(source))
                && !self.selection.contains(path)
                && !file
                    .config
                    .secret_files
                    .keys()
                    .any(|secret| Path::new(secret).starts_with(path))
                && !is_tool_configuration(&project.root, path)
                && !is_env_file(path)
                && !path.ends_with("__pycache__")
                // An answer can create this file, which only builds read.
                && !path.to_string_lossy().ends_with(".dockerignore")
        });
        untracked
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

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn files_that_the_tools_write_are_recognized() {
        let temporary = TestTempDir::new();
        let root = temporary.0.as_path();
        let is_recognized = |path: &str| is_tool_configuration(root, Path::new(path));
        std::fs::create_dir_all(root.join("ops/live/sandboxes")).unwrap();
        assert!(!is_recognized("ops/live/sandboxes/shop.yaml"));
        std::fs::write(root.join("ops/live/nodes.yaml"), "").unwrap();
        assert!(is_recognized("ops/live/sandboxes/shop.yaml"));
        assert!(is_recognized("vagga.yaml"));
        assert!(!is_recognized("ops/live.py"));
    }
}
