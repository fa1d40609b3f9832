//! The `!GitDescribe` build step, which finds the most recent annotated tag with the host's Git executable.

use std::io::Write;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use common::config::schema::ABSOLUTE;

use crate::config::VaggaProject;
use crate::container::repository::git::read_only_git;
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Includes the output of `git describe` in the container's version hash.
    #[scalar(output_file)]
    pub struct GitDescribeStep {
        /// Path of the repository, relative to the project.
        repo: PathBuf = "/work",
        /// File in the container to write the output of `git describe` to.
        output_file: Option<PathBuf> as ABSOLUTE,
        /// Considers only tags that match this pattern.
        pattern: Option<String>,
    }
}

impl BuildStep for GitDescribeStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        let text = self.describe(e.project).map_err(VersionHashError::failed)?;
        e.path("repo", &self.repo);
        e.opt_path("output_file", &self.output_file);
        e.field("describe", text);
        Ok(())
    }

    /// Writes the output of `git describe` to `output-file`, without a trailing newline.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let Some(path) = &self.output_file else {
            return Ok(());
        };
        let text = self.describe(b.project).map_err(VaggaError::new)?;
        b.root
            .create(path, 0o644)
            .and_then(|mut file| file.write_all(text.as_bytes()))
            .with_path("write", path)
    }

    fn project_files(&self) -> Vec<PathBuf> {
        below_work(&self.repo)
            .map(|path| Path::new(".").join(path))
            .into_iter()
            .collect()
    }
}

impl GitDescribeStep {
    /// Returns the output of `git describe --abbrev=7 [--match PATTERN]` for the step's repository, without
    /// the trailing newline.
    ///
    /// The repository's configuration must not be able to run programs, so the file system monitor, hooks and
    /// fetching of missing objects are disabled. The error message names the repository.
    pub fn describe(&self, project: &VaggaProject) -> Result<String, String> {
        let dir = repository_host_dir(project, &self.repo)?;
        let output = describe_command(project, &dir, self.pattern.as_deref())
            .output()
            .map_err(|e| match e.kind() {
                std::io::ErrorKind::NotFound => "git is not installed on the host; install it".to_string(),
                _ => format!("cannot run git: {e}; install git on the host"),
            })?;
        let text = String::from_utf8_lossy(&output.stdout).trim_end().to_string();
        if output.status.success() && !text.is_empty() {
            return Ok(text);
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!(
            "git describe failed in repository {:?}: {}; !GitDescribe needs a git repository with an \
             annotated tag (`git tag -a`) that matches `pattern`, if set",
            self.repo,
            stderr.lines().next().unwrap_or("git failed").trim()
        ))
    }
}

/// Returns the host directory for `repo`, a path under `/work` (the project's mount point in the container).
/// Symlinks within the project are followed.
fn repository_host_dir(project: &VaggaProject, repo: &Path) -> Result<PathBuf, String> {
    let below = below_work(repo)
        .ok_or_else(|| format!("repository {repo:?} must be inside /work (the project directory)"))?;
    if below.components().any(|c| c == Component::ParentDir) {
        return Err(format!(
            "repository {repo:?} points outside the project; use a repository inside the project \
             directory"
        ));
    }
    project.resolve_path(below).map_err(|e| e.message)
}

/// Returns `repo` relative to `/work` (the project's mount point), or `None` if `repo` is outside `/work`. A
/// relative `repo` is treated as already relative to `/work`.
fn below_work(repo: &Path) -> Option<&Path> {
    let below = repo.strip_prefix("/work").ok();
    below.or_else(|| repo.is_relative().then_some(repo))
}

fn describe_command(project: &VaggaProject, dir: &Path, pattern: Option<&str>) -> Command {
    let mut git = read_only_git(dir);
    git.args(["describe", "--abbrev=7"]);
    if let Some(pattern) = pattern {
        git.arg(format!("--match={pattern}"));
    }
    if let Some(parent) = project.root.parent() {
        // Stop Git from searching for a repository in the parent directories of the project.
        git.env("GIT_CEILING_DIRECTORIES", parent);
    }
    git
}
