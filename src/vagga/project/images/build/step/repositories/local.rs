//! Restricts access to Git repositories on the host. A project may read only repositories in its own
//! directory or in external volumes, which are host directories that the user lists in the settings.
//!
//! Checking symlinks is not enough. A `.git` or `commondir` file redirects Git to another directory, and
//! `alternates` adds other object stores. An untrusted project can contain any of them.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use common::config::document::read_limited;
use sys::path::{ConfinedRootDir, is_escape_error};
use vagga_base::failure::VaggaError;

use crate::config::VaggaProject;
use crate::container::repository::GitRepositoryMounts;

/// The entries of a Git directory that `git clone` reads, apart from `objects`.
const CLONED_ENTRIES: [&str; 4] = ["HEAD", "packed-refs", "refs", "reftable"];

/// Returns the directory that a path or a `file://` URL refers to.
pub fn directory(address: &str) -> &Path {
    Path::new(address.strip_prefix("file://").unwrap_or(address))
}

/// Checks that the build may read a repository on the host. The repository must be in the project or in an
/// external volume (a host directory listed in the user's settings). A repository in the project must not
/// refer to files outside the project.
pub fn check(url: &str, address: &str, project: &VaggaProject) -> Result<(), VaggaError> {
    let dir = directory(address);
    let within = |root: &Path| ConfinedRootDir::open(root).and_then(|root| root.canonicalize_inside(dir));
    if project
        .settings
        .external_volumes
        .values()
        .any(|root| within(root).is_ok())
    {
        return Ok(());
    }
    let to_failure = |e: io::Error| {
        if is_escape_error(&e) || dir.is_relative() {
            VaggaError::new(format!("the repository {url} is outside the project")).with_hint(
            "move it into the project and use a URL such as ./vendor/lib, or add `external-volumes: { lib: \
             /path/to/repository }` to ~/.vagga.yaml and use the URL /volumes/lib",
        )
        } else {
            VaggaError::new(format!(
                "{url}: cannot read the repository: {e}; check that this path is a readable git repository"
            ))
        }
    };
    if dir.is_relative() {
        return Err(to_failure(io::ErrorKind::NotFound.into()));
    }
    let dir = within(&project.root).map_err(to_failure)?;
    let root = ConfinedRootDir::open(&project.root).map_err(to_failure)?;
    // Accept a linked worktree or a submodule that is registered in its main repository.
    if GitRepositoryMounts::detect(&dir).is_some() {
        return Ok(());
    }
    check_git_dir_candidates(&root, &dir).map_err(|e| {
        if is_escape_error(&e) {
            VaggaError::new(format!(
                "{url}: parts of the repository are stored outside the project"
            ))
            .with_hint("clone the repository into the project with `git clone --no-local`")
        } else {
            VaggaError::new(format!(
                "{url}: cannot read the repository: {e}; check that this path is a readable git repository"
            ))
        }
    })
}

/// Checks every location in which Git looks for the repository of `dir`. All locations matter, because Git
/// tries the next location if one is invalid.
///
/// Fails with `EXDEV` if any of them refers to a path outside `root`.
fn check_git_dir_candidates(root: &ConfinedRootDir, dir: &Path) -> io::Result<()> {
    for suffix in ["/.git", "", ".git/.git", ".git"] {
        let mut candidate = dir.as_os_str().to_owned();
        candidate.push(suffix);
        let candidate = Path::new(&candidate);
        if candidate.symlink_metadata().is_err() {
            continue;
        }
        root.canonicalize_inside(candidate)?;
        match read_path_after(candidate, b"gitdir:")? {
            Some(path) => check_git_dir(root, &candidate.with_file_name("").join(path))?,
            None if candidate.join("HEAD").symlink_metadata().is_ok() => check_git_dir(root, candidate)?,
            None => {}
        }
    }
    Ok(())
}

fn check_git_dir(root: &ConfinedRootDir, git_dir: &Path) -> io::Result<()> {
    let git_dir = root.canonicalize_inside(git_dir)?;
    let common = match read_path_after(&git_dir.join("commondir"), b"")? {
        Some(path) => root.canonicalize_inside(git_dir.join(path))?,
        None => git_dir,
    };
    for part in CLONED_ENTRIES {
        check_symlinks(root, &common.join(part))?;
    }
    check_object_dirs(root, &common.join("objects"))
}

/// Checks the object directory `objects` and its alternates. Each alternate can list further alternates. See
/// gitrepository-layout(5).
fn check_object_dirs(root: &ConfinedRootDir, objects: &Path) -> io::Result<()> {
    if objects.symlink_metadata().is_err() {
        return Ok(());
    }
    let (mut pending, mut visited) = (vec![objects.to_path_buf()], BTreeSet::new());
    while let Some(dir) = pending.pop() {
        let dir = root.canonicalize_inside(dir)?;
        if !visited.insert(dir.clone()) {
            continue;
        }
        check_symlinks(root, &dir)?;
        let alternates = read_if_exists(&dir.join("info/alternates"))?.unwrap_or_default();
        for line in alternates.split(|&c| c == b'\n') {
            match line.first() {
                None | Some(b'#') => {}
                // Git removes the quotes, so it would read another path than the one that is checked here.
                Some(b'"') => {
                    return Err(io::Error::other(
                        "quoted paths in git's objects/info/alternates file are not supported; replace the \
                         repository with a copy made by `git clone --no-local`",
                    ));
                }
                Some(_) => pending.push(dir.join(OsStr::from_bytes(line))),
            }
        }
    }
    Ok(())
}

/// Checks that every symlink at or under `path` stays inside `root`. A missing path is not an error.
fn check_symlinks(root: &ConfinedRootDir, path: &Path) -> io::Result<()> {
    let mut pending = vec![path.to_path_buf()];
    while let Some(path) = pending.pop() {
        let kind = match path.symlink_metadata() {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            metadata => metadata?.file_type(),
        };
        if kind.is_symlink() {
            root.canonicalize_inside(&path)?;
        } else if kind.is_dir() {
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                if !entry.file_type()?.is_file() {
                    pending.push(entry.path());
                }
            }
        }
    }
    Ok(())
}

/// Reads the path that follows `prefix` in `file`. Returns `None` if the file is missing or does not start
/// with `prefix`.
fn read_path_after(file: &Path, prefix: &[u8]) -> io::Result<Option<PathBuf>> {
    let text = read_if_exists(file)?;
    let path = text.as_deref().and_then(|text| text.strip_prefix(prefix));
    Ok(path.map(|path| PathBuf::from(OsStr::from_bytes(path.trim_ascii()))))
}

/// Reads `file`, or returns `None` if it is not a regular file.
fn read_if_exists(file: &Path) -> io::Result<Option<Vec<u8>>> {
    if file.is_file() {
        read_limited(file).map(Some)
    } else {
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn alternates_of_alternates_must_stay_in_the_project() {
        let temp = TestTempDir::new();
        let top = fs::canonicalize(&temp.0).unwrap();
        let project = top.join("project");
        for name in ["project/a", "project/b", "outside"] {
            fs::create_dir_all(top.join(name).join("objects/info")).unwrap();
        }
        fs::write(project.join("a/objects/info/alternates"), "../../b/objects\n").unwrap();
        let root = ConfinedRootDir::open(&project).unwrap();
        let check_with = |second_level: &str| {
            fs::write(project.join("b/objects/info/alternates"), second_level).unwrap();
            check_git_dir(&root, &project.join("a"))
        };
        check_with("# A cycle is harmless.\n../../a/objects\n").unwrap();
        let outside = top.join("outside/objects");
        assert!(is_escape_error(
            &check_with(outside.to_str().unwrap()).unwrap_err()
        ));
        let error = check_with(&format!("{outside:?}")).unwrap_err();
        assert!(error.to_string().contains("quoted paths"), "{error}");
        std::os::unix::fs::symlink(&outside, project.join("b/objects/pack")).unwrap();
        assert!(is_escape_error(&check_with("").unwrap_err()));
    }
}
