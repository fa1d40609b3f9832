//! Implements `update_symlinks`, which creates a symlink for each command with a `symlink-name`.
//!
//! The symlinks let users run a containerized tool by its own name. The symlink names come from the project's
//! configuration, and are validated so that they cannot be paths.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use sys::fs::{FileKind, replace_symlink_at};
use sys::path::ConfinedRootDir;
use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;

/// The directories in which to create command symlinks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandSymlinkDirs {
    /// Whether to update `PROJECT/.vagga/.cmd`. Stale symlinks in this directory are removed.
    pub project: bool,
    /// Whether to update `$HOME/.vagga/cmd`. All projects share this directory, so nothing is removed from
    /// it.
    pub home: bool,
}

/// Creates the symlinks for all commands that have a `symlink-name`.
///
/// Fails with exit code 121 if a name is not a plain file name, `HOME` is not set, or a directory is not
/// writable.
pub fn update(
    project: &VaggaProject,
    locations: CommandSymlinkDirs,
    home: Option<&str>,
) -> Result<(), VaggaError> {
    if !project.settings.run_symlinks_as_commands {
        log::warn!(
            "the run-symlinks-as-commands setting is off, so the symlinks will run vagga itself instead of \
             their commands; set `run-symlinks-as-commands: true` in ~/.vagga.yaml"
        );
    }
    let names = symlink_names(project)?;
    let binary = vagga_executable()?;
    if locations.project {
        let dir = project.root.join(".vagga/.cmd");
        let root = open_or_create_dir(&project.root, Path::new(".vagga/.cmd"), &dir)?;
        create_symlinks(&root, &names, &binary, &dir)?;
        remove_stale(&root, &names, &dir)?;
    }
    if locations.home {
        let home = home.filter(|home| Path::new(home).is_absolute()).ok_or_else(|| {
            VaggaError::new("HOME is not set to an absolute path").with_hint(
                "to create symlinks for this project only, run `vagga update_symlinks --local-only`",
            )
        })?;
        let dir = Path::new(home).join(".vagga/cmd");
        let root = open_or_create_dir(Path::new(home), Path::new(".vagga/cmd"), &dir)?;
        create_symlinks(&root, &names, &binary, &dir)?;
    }
    Ok(())
}

/// Returns the `symlink-name` of every command. Validates all names before any symlink is created.
fn symlink_names(project: &VaggaProject) -> Result<BTreeSet<&str>, VaggaError> {
    let mut names = BTreeSet::new();
    for (command, info) in &project.config.commands {
        let Some(name) = info.common().symlink_name.as_deref() else {
            continue;
        };
        if let Some(reason) = invalid_name_reason(name) {
            let text = format!("symlink-name {name:?} of command {command:?} {reason}");
            return Err(VaggaError::new(text));
        }
        if !names.insert(name) {
            log::warn!(
                "symlink-name {name:?} of command {command:?} is already used by another command; the \
                 symlink can run only one of them, so give each a different symlink-name"
            );
        }
    }
    Ok(names)
}

/// Returns the reason why `name` is not a valid symlink name, or `None` if it is valid.
fn invalid_name_reason(name: &str) -> Option<&'static str> {
    let plain = !name.is_empty() && name != "." && name != ".." && !name.contains(['/', '\0']);
    match plain {
        false => Some("is not a plain file name; choose a name without `/` that is not empty, `.` or `..`"),
        true if name == "vagga" || name.starts_with("vagga_") => {
            Some("is reserved for vagga itself; choose a name that does not start with \"vagga\"")
        }
        true => None,
    }
}

fn vagga_executable() -> Result<PathBuf, VaggaError> {
    std::env::current_exe().map_err(|e| {
        VaggaError::new(format!(
            "cannot locate the vagga executable through /proc: {e}; check \
            that /proc is mounted"
        ))
    })
}

/// Opens the directory `relative` under `base`, creating it if necessary.
fn open_or_create_dir(base: &Path, relative: &Path, dir: &Path) -> Result<ConfinedRootDir, VaggaError> {
    let root = ConfinedRootDir::open(base).map_err(|e| symlink_error(base, &e))?;
    root.mkdir_all(relative, 0o755)
        .map_err(|e| symlink_error(dir, &e))?;
    root.subroot(relative).map_err(|e| symlink_error(dir, &e))
}

fn create_symlinks(
    root: &ConfinedRootDir,
    names: &BTreeSet<&str>,
    binary: &Path,
    dir: &Path,
) -> Result<(), VaggaError> {
    for name in names {
        replace_symlink_at(root.as_fd(), name.as_ref(), binary.as_os_str())
            .map_err(|e| symlink_error(&dir.join(name), &e))?;
    }
    Ok(())
}

/// Removes symlinks that no longer belong to a command. Leaves other files alone.
fn remove_stale(root: &ConfinedRootDir, names: &BTreeSet<&str>, dir: &Path) -> Result<(), VaggaError> {
    for entry in root.read_dir(".").map_err(|e| symlink_error(dir, &e))? {
        let is_current = entry.name.to_str().is_some_and(|name| names.contains(name));
        if entry.kind == FileKind::Symlink && !is_current {
            let path = Path::new(&entry.name);
            root.unlink(path)
                .map_err(|e| symlink_error(&dir.join(path), &e))?;
            log::info!("removed {:?}: no command has this symlink-name", dir.join(path));
        }
    }
    Ok(())
}

fn symlink_error(path: &Path, e: &io::Error) -> VaggaError {
    VaggaError::new(format!("cannot create symlinks in {path:?}: {e}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_plain_unreserved_file_names() {
        for bad in [
            "",
            ".",
            "..",
            "a/b",
            "/x",
            "../.bashrc",
            "vagga",
            "vagga_x",
            "a\0b",
        ] {
            assert!(invalid_name_reason(bad).is_some(), "{bad:?}");
        }
        for good in ["tool", ".tool", "...", "a b", "vagga2"] {
            assert_eq!(invalid_name_reason(good), None, "{good}");
        }
    }
}
