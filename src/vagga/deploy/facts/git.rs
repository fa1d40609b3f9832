//! Asks git about the checkout.

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use common::application::origin::ReleaseOrigin;
use sys::path::ConfinedRootDir;
use vagga_project::config::VaggaProject;
use vagga_project::container::repository::git::read_only_git;

use crate::deploy_file;
use crate::plan::facts::GitFacts;

const MAX_SUBJECT_CHARS: usize = 100;
const LFS_POINTER_START: &[u8] = b"version https://git-lfs.github.com/spec/";
const SUBMODULE_MODE: &[u8] = b"160000 ";

/// Returns the output of a git command, or `None` if git is missing or fails.
pub fn git(project: &VaggaProject, arguments: &[&str]) -> Option<Vec<u8>> {
    let output = read_only_git(&project.root).args(arguments).output().ok()?;
    output.status.success().then_some(output.stdout)
}

/// Lists files with `git ls-files`. Deploy files are left out, so that editing one changes no image.
fn list_files(project: &VaggaProject, options: &[&str]) -> Option<Vec<PathBuf>> {
    list_files_in(project, Path::new(""), options)
}

fn list_files_in(project: &VaggaProject, dir: &Path, options: &[&str]) -> Option<Vec<PathBuf>> {
    let output = git(
        project,
        &[&["-C", dir.to_str()?, "ls-files", "-z"], options].concat(),
    )?;
    let names = output.split(|byte| *byte == 0);
    let names = names.filter(|name| !name.is_empty() && !name.ends_with(deploy_file::SUFFIX.as_bytes()));
    let paths = names.map(|name| dir.join(OsStr::from_bytes(name)));
    Some(paths.filter(|path| !path.starts_with(".vagga")).collect())
}

/// Lists the files that git does not track. `ls-files --others` cannot enter submodules itself.
fn list_others(project: &VaggaProject, options: &[&str]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        files.extend(list_files_in(project, &dir, &[&["--others"], options].concat()).unwrap_or_default());
        let is_checked_out = |path: &PathBuf| *path != dir && project.root.join(path).join(".git").exists();
        pending.extend(submodules(project, &dir, &[]).into_iter().filter(is_checked_out));
    }
    files
}

/// Lists the submodules at or below the project directory `dir`.
fn submodules(project: &VaggaProject, dir: &Path, options: &[&str]) -> Vec<PathBuf> {
    let dir_text = dir.to_string_lossy();
    let arguments = [&["-C", &*dir_text, "ls-files", "-z", "--stage"], options].concat();
    let output = git(project, &arguments).unwrap_or_default();
    let entries = output
        .split(|byte| *byte == 0)
        .filter(|entry| entry.starts_with(SUBMODULE_MODE));
    let paths = entries.filter_map(|entry| entry.splitn(2, |byte| *byte == b'\t').nth(1));
    paths.map(|path| dir.join(OsStr::from_bytes(path))).collect()
}

pub fn release_origin(project: &VaggaProject) -> ReleaseOrigin {
    let text = |arguments: &[&str]| {
        Some(
            String::from_utf8_lossy(&git(project, arguments)?)
                .trim()
                .to_owned(),
        )
    };
    let log = |format| {
        let value = text(&["log", "-1", "--no-show-signature", format]).unwrap_or_default();
        let value = value.chars().filter(|c| !c.is_control()).take(MAX_SUBJECT_CHARS);
        Some(String::from_iter(value))
    };
    let mut origin = ReleaseOrigin {
        commit: text(&["rev-parse", "--verify", "--quiet", "HEAD"]),
        author: text(&["config", "user.name"]).or_else(|| std::env::var("USER").ok()),
        ..ReleaseOrigin::default()
    };
    if origin.commit.is_some() {
        let changes = text(&["status", "--porcelain", "--untracked-files=no", "."]);
        origin.is_dirty = changes.as_deref() != Some("");
        origin.commit_subject = log("--format=%s");
        origin.commit_author = log("--format=%an");
        origin.commit_time = log("--format=%ct");
    }
    origin
}

/// The cluster reports the commit, and git must not take it for an option.
pub fn is_commit_id(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The repository that contains a project.
pub struct Repository<'a>(pub &'a VaggaProject);

impl GitFacts for Repository<'_> {
    fn tracked_files(&self) -> Option<Vec<PathBuf>> {
        list_files(self.0, &["--recurse-submodules"])
    }

    fn missing_submodules(&self) -> Vec<PathBuf> {
        let is_empty = |path: &PathBuf| {
            self.0
                .root
                .join(path)
                .read_dir()
                .into_iter()
                .flatten()
                .next()
                .is_none()
        };
        let all = submodules(self.0, Path::new(""), &["--recurse-submodules"]);
        all.into_iter().filter(is_empty).collect()
    }

    fn forgotten_files(&self) -> Vec<PathBuf> {
        list_others(self.0, &["--exclude-standard"])
    }

    fn untracked_paths(&self) -> Vec<PathBuf> {
        list_others(self.0, &["--directory", "--no-empty-directory"])
    }

    fn lfs_pointers(&self) -> Vec<PathBuf> {
        let is_pointer = |path: &PathBuf| {
            let mut start = [0; LFS_POINTER_START.len()];
            let file = ConfinedRootDir::open(&self.0.root).and_then(|root| root.open_read(path));
            file.and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == LFS_POINTER_START
        };
        let files = list_files(self.0, &["--recurse-submodules", "--", ":(attr:filter=lfs)"]);
        files.into_iter().flatten().filter(is_pointer).collect()
    }

    fn is_ignored(&self, path: &Path) -> bool {
        git(self.0, &["check-ignore", "--", &path.to_string_lossy()]).is_some()
    }

    fn modified_since(&self, commit: &str, path: &Path) -> Vec<PathBuf> {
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
            .then(|| git(self.0, &arguments))
            .flatten()
            .unwrap_or_default();
        let names = output.split(|byte| *byte == 0).filter(|name| !name.is_empty());
        names.map(|name| PathBuf::from(OsStr::from_bytes(name))).collect()
    }
}
