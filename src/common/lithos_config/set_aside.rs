//! The files that lithos keeps when it removes a [layer](super::layers), until a person deletes them.
//!
//! The directory `lithos-set-aside/SANDBOX` in `scratch-dir` has a file `PROCESS.json` with the [`FileProtection`] of
//! each daemon that needs one. verwalter writes that file, and leaves it there when the daemon moves to another node.
//! Each subdirectory `PROCESS.DIGEST` has the protected files of one layer, at their paths in the container.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::layers::{has_protected_files, read_json, subdirectories};

const SET_ASIDE_DIR: &str = "lithos-set-aside";

/// Selects the written files that Compose would keep, and whose loss nobody has accepted. Paths are the container's.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileProtection {
    /// The mount points of Compose's writable bind mounts.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub paths: BTreeSet<PathBuf>,
    /// The `paths` that only the previous release had. Its instances are removed under this release's protection.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former_paths: BTreeSet<PathBuf>,
    /// An absolute path covers its subtree, and `DIR/*` only the files directly in `DIR`. A relative path matches at
    /// any depth.
    pub exceptions: BTreeSet<PathBuf>,
}

impl FileProtection {
    pub fn covers(&self, file: &Path) -> bool {
        self.contains(file) && !self.exceptions.contains(&file.with_file_name("*"))
    }

    /// Returns whether a covered file can be at or below `path`.
    pub fn reaches(&self, path: &Path) -> bool {
        let mut points = self.paths.iter().chain(&self.former_paths);
        self.contains(path) || points.any(|point| point.starts_with(path))
    }

    fn contains(&self, file: &Path) -> bool {
        let is_exempt = |path: &Path| self.exceptions.iter().any(|exception| path.ends_with(exception));
        self.paths.iter().chain(&self.former_paths).any(|point| {
            let mut inside = file.ancestors().take_while(|path| path.starts_with(point));
            file.starts_with(point) && !inside.any(is_exempt)
        })
    }

    pub fn read(scratch_dir: &Path, sandbox: &str, process: &str) -> io::Result<Option<FileProtection>> {
        read_json(&FileProtection::file(scratch_dir, sandbox, process))
    }

    pub fn file(scratch_dir: &Path, sandbox: &str, process: &str) -> PathBuf {
        sandbox_dir(scratch_dir, sandbox).join(format!("{process}.json"))
    }
}

pub fn sandbox_dir(scratch_dir: &Path, sandbox: &str) -> PathBuf {
    scratch_dir.join(SET_ASIDE_DIR).join(sandbox)
}

/// Returns the sandboxes that have set-aside files. With `includes_layers`, those that are about to have some count too.
pub fn sandboxes(scratch_dir: &Path, includes_layers: bool) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for dir in subdirectories(&scratch_dir.join(SET_ASIDE_DIR))? {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        if includes_layers && has_protected_files(scratch_dir, &name)? || !subdirectories(&dir)?.is_empty() {
            names.push(name.into());
        }
    }
    Ok(names)
}

/// The files of one replaced instance.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetAsideFiles {
    /// The name of their directory.
    pub id: String,
    /// The longest path in the container that contains all of them.
    pub path: String,
}

pub fn list(scratch_dir: &Path, sandbox: &str) -> io::Result<Vec<SetAsideFiles>> {
    let mut all = Vec::new();
    for dir in subdirectories(&sandbox_dir(scratch_dir, sandbox))? {
        let mut path = PathBuf::new();
        while let Ok(entries) = dir.join(&path).read_dir()
            && let [Ok(only)] = &Vec::from_iter(entries.take(2))[..]
        {
            path.push(only.file_name());
        }
        all.push(SetAsideFiles {
            id: dir.file_name().unwrap_or_default().to_string_lossy().into(),
            path: format!("/{}", path.display()),
        });
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exception_covers_only_what_it_names() {
        let protection = FileProtection {
            paths: ["/cache/app".into()].into(),
            former_paths: ["/old".into()].into(),
            exceptions: ["cache", "/cache/app/log", "/cache/app/www/*"]
                .map(PathBuf::from)
                .into(),
        };
        for file in [
            "/cache/app/db",
            "/cache/app/logs/1",
            "/cache/app/www/uploads/1",
            "/old",
        ] {
            assert!(protection.covers(file.as_ref()), "{file}");
        }
        for file in [
            "/etc/db",
            "/cache/app/a/cache/1",
            "/cache/app/log/a/1",
            "/cache/app/www/1",
        ] {
            assert!(!protection.covers(file.as_ref()), "{file}");
        }
    }
}
