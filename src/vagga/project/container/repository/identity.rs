//! Identifies a project independently of the Git worktree that contains it.

use std::path::{Path, PathBuf};

use super::ExternalGitDir;

/// Returns the path that `project` has in the main worktree, or below a bare repository. A linked worktree counts only
/// if the repository records it, because an unpacked archive can contain any `.git` file.
pub fn in_main_worktree(project: &Path) -> PathBuf {
    let find = || {
        let top = project.ancestors().find(|dir| dir.join(".git").exists())?;
        top.join(".git")
            .symlink_metadata()
            .ok()
            .filter(|entry| entry.is_file())?;
        let mut main = ExternalGitDir::detect(top)
            .filter(|dir| !dir.worktree_subdir.as_os_str().is_empty())?
            .host;
        if main.ends_with(".git") {
            main.pop();
        }
        main.extend(project.strip_prefix(top).ok()?);
        Some(main)
    };
    find().unwrap_or_else(|| project.into())
}
