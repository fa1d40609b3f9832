//! Finds the other worktrees of a project's Git repository.
//!
//! A copied or unpacked project can contain any `.git`. A linked worktree therefore counts only if its `.git` file
//! and the repository point to each other, and if the current user owns the repository.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;

use super::{ExternalGitDir, path, read};

/// Returns the directory that corresponds to `project` in each other worktree, with the main worktree first.
pub fn other_checkouts(project: &Path) -> Vec<PathBuf> {
    find(project).unwrap_or_default()
}

fn find(project: &Path) -> Option<Vec<PathBuf>> {
    let project = fs::canonicalize(project).ok()?;
    let top = project.ancestors().find(|dir| dir.join(".git").exists())?;
    let common = common_dir(top)?;
    let list = ConfinedRootDir::open(common.join("worktrees")).ok()?;
    let linked_worktree = |name: &Path| {
        let back_link = list.open_read(name.join("gitdir")).and_then(read).ok()?;
        let git_file = list.path().join(name).join(path(&back_link));
        fs::canonicalize(git_file.parent()?).ok()
    };
    let entries = list.read_dir("/").ok()?;
    let mut linked = Vec::from_iter(
        entries
            .iter()
            .filter_map(|entry| linked_worktree(entry.name.as_ref())),
    );
    linked.sort();
    let relative = project.strip_prefix(top).ok()?;
    let main = common.parent().map(Path::to_path_buf);
    let checkouts = main
        .into_iter()
        .chain(linked)
        .filter(|other| other != top && common_dir(other).as_ref() == Some(&common))
        .map(|other| PathBuf::from_iter(other.iter().chain(relative)))
        .filter(|dir| fs::canonicalize(dir).is_ok_and(|real| real == *dir));
    Some(checkouts.collect())
}

/// Returns the Git directory that the worktree `top` shares with the others. Returns `None` for a submodule.
fn common_dir(top: &Path) -> Option<PathBuf> {
    let kind = fs::symlink_metadata(top.join(".git")).ok()?.file_type();
    let dir = if kind.is_dir() {
        top.join(".git")
    } else {
        let external = kind.is_file().then(|| ExternalGitDir::detect(top))??;
        (!external.worktree_subdir.as_os_str().is_empty()).then_some(external.host)?
    };
    (fs::metadata(&dir).ok()?.uid() == nix::unistd::geteuid().as_raw()).then_some(dir)
}
