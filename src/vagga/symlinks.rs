//! Implements `_update_symlinks`, which creates a symlink for each command with a `symlink-name`.
//!
//! The symlinks let users run a containerized tool by its own name. The names come from the project and are
//! validated so that they cannot be paths.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use super::config::Project;
use super::failure::Failure;
use crate::sys::fs::Kind;
use crate::sys::path::Root;

/// The directories in which to create command symlinks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Places {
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
pub fn update(project: &Project, places: Places, home: Option<&str>) -> Result<(), Failure> {
    if !project.settings.run_symlinks_as_commands {
        log::warn!(
            "the run-symlinks-as-commands setting is off, so the symlinks will run vagga itself instead \
             of their commands"
        );
    }
    let names = names(project)?;
    let binary = binary()?;
    if places.project {
        let dir = project.root.join(".vagga/.cmd");
        let root = open(&project.root, Path::new(".vagga/.cmd"), &dir)?;
        link(&root, &names, &binary, &dir)?;
        remove_stale(&root, &names, &dir)?;
    }
    if places.home {
        let home = home.filter(|home| Path::new(home).is_absolute()).ok_or_else(|| {
            Failure::new("HOME is not set to an absolute path").with_hint(
                "to create symlinks for this project only, run `vagga _update_symlinks --local-only`",
            )
        })?;
        let dir = Path::new(home).join(".vagga/cmd");
        let root = open(Path::new(home), Path::new(".vagga/cmd"), &dir)?;
        link(&root, &names, &binary, &dir)?;
    }
    Ok(())
}

/// Returns the `symlink-name` of every command. Validates all names before any symlink is created.
fn names(project: &Project) -> Result<BTreeSet<&str>, Failure> {
    let mut names = BTreeSet::new();
    for (command, info) in &project.config.commands {
        let Some(name) = info.common().symlink_name.as_deref() else {
            continue;
        };
        if let Some(why) = fault(name) {
            let text = format!("symlink-name {name:?} of command {command:?} {why}");
            return Err(Failure::new(text));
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
fn fault(name: &str) -> Option<&'static str> {
    let plain = !name.is_empty() && name != "." && name != ".." && !name.contains(['/', '\0']);
    match plain {
        false => Some("is not a plain file name"),
        true if name == "vagga" || name.starts_with("vagga_") => {
            Some("is reserved for vagga itself; choose a name that does not start with \"vagga\"")
        }
        true => None,
    }
}

fn binary() -> Result<PathBuf, Failure> {
    std::env::current_exe()
        .map_err(|e| Failure::new(format!("cannot locate the vagga executable through /proc: {e}")))
}

/// Opens the directory `relative` under `base`, creating it if necessary.
fn open(base: &Path, relative: &Path, dir: &Path) -> Result<Root, Failure> {
    let root = Root::open(base).map_err(|e| fail(base, &e))?;
    root.mkdir_all(relative, 0o755).map_err(|e| fail(dir, &e))?;
    root.sub(relative).map_err(|e| fail(dir, &e))
}

fn link(root: &Root, names: &BTreeSet<&str>, binary: &Path, dir: &Path) -> Result<(), Failure> {
    for name in names {
        replace(root, name, binary).map_err(|e| fail(&dir.join(name), &e))?;
    }
    Ok(())
}

/// Atomically replaces the symlink `name`. Works relative to the open directory `root`, even if its path has
/// changed.
fn replace(root: &Root, name: &str, binary: &Path) -> io::Result<()> {
    let temporary = format!(".tmp.{}.{name}", std::process::id());
    match root.unlink(&temporary) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    root.symlink(binary, &temporary)?;
    root.rename(&temporary, name)
}

/// Removes symlinks that no longer belong to a command. Leaves other files alone.
fn remove_stale(root: &Root, names: &BTreeSet<&str>, dir: &Path) -> Result<(), Failure> {
    for entry in root.read_dir(".").map_err(|e| fail(dir, &e))? {
        let wanted = entry.name.to_str().is_some_and(|name| names.contains(name));
        if entry.kind == Kind::Symlink && !wanted {
            let path = Path::new(&entry.name);
            root.unlink(path).map_err(|e| fail(&dir.join(path), &e))?;
            log::info!("removed {:?}: no command has this symlink-name", dir.join(path));
        }
    }
    Ok(())
}

fn fail(path: &Path, e: &io::Error) -> Failure {
    Failure::new(format!("cannot create symlinks in {path:?}: {e}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_names() {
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
            assert!(fault(bad).is_some(), "{bad:?}");
        }
        for good in ["tool", ".tool", "...", "a b", "vagga2"] {
            assert_eq!(fault(good), None, "{good}");
        }
    }
}
