//! Determines which project owns the storage directory that `.vagga/.lnk` points to.
//!
//! The symlink alone is not trusted, because a copied project or a cloned repository can contain it. A
//! storage directory therefore has its own symlink (the back link) to the project that owns it. If the back
//! link points to another path and no project at that path uses the directory, the project is assumed to have
//! moved from there. It then still owns the directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{fail, VaggaError};

/// Maximum number of projects that can share a storage directory through `init_storage_dir
/// --allow-multiple`.
const MAX_SHARING_PROJECTS: u32 = 100;

/// Ownership of the storage directory that a project's `.vagga/.lnk` points to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StorageDirOwnership {
    /// The project has no `.vagga/.lnk` symlink to a storage directory.
    Unlinked,
    /// The storage directory belongs to this project, or is shared between several projects.
    Owned(PathBuf),
    /// The storage directory belongs to this project, but its symlink back to the project still points to the
    /// project's previous location.
    Moved(PathBuf),
    /// The storage directory belongs to another project.
    Foreign {
        dir: PathBuf,
        /// Root directory of the project that owns the storage directory.
        owner: PathBuf,
    },
}

/// Determines who owns the storage directory that `.vagga/.lnk` of the project at `root` points to.
///
/// Fails if the link target does not exist or is not a subdirectory of `storage`.
pub(super) fn read_ownership(root: &Path, storage: &Path) -> Result<StorageDirOwnership, VaggaError> {
    let vagga_dir = root.join(".vagga");
    let link = vagga_dir.join(".lnk");
    let target = match read_link(&link)? {
        Some(target) => vagga_dir.join(target),
        None => return Ok(StorageDirOwnership::Unlinked),
    };
    let inside = target.parent().is_some_and(|parent| same_dir(parent, storage));
    let Some(name) = target.file_name().filter(|_| inside) else {
        return Err(fail(format!(
            "{link:?} points to {target:?}, which is not a subdirectory of storage-dir {storage:?}"
        ))
        .with_hint(format!(
            "point the symlink at a directory in {storage:?}, or remove the .vagga directory to start with \
             empty storage"
        )));
    };
    if !target.is_dir() {
        return Err(
            fail(format!("{link:?} points to {target:?}, which does not exist")).with_hint(format!(
                "remove {link:?} so that vagga creates a new storage directory"
            )),
        );
    }
    ownership(storage.join(name), root)
}

/// Determines who owns the storage directory `dir`, which `.vagga/.lnk` of the project at `root` points to.
fn ownership(dir: PathBuf, root: &Path) -> Result<StorageDirOwnership, VaggaError> {
    let Some(owner) = read_link(&dir.join(".lnk"))? else {
        // A storage directory without a symlink back to a project was created for several projects to share.
        return Ok(StorageDirOwnership::Owned(dir));
    };
    if owner == root
        || same_dir(&owner, root)
        || extra_back_links(&dir).any(|(_, other)| same_dir(&other, root))
    {
        return Ok(StorageDirOwnership::Owned(dir));
    }
    Ok(if is_used_by(&dir, &owner) {
        StorageDirOwnership::Foreign { dir, owner }
    } else {
        StorageDirOwnership::Moved(dir)
    })
}

/// Returns whether `.vagga/.lnk` of the project at `owner` still points to the storage directory `dir`. Also
/// returns `true` if that symlink cannot be read.
fn is_used_by(dir: &Path, owner: &Path) -> bool {
    let vagga_dir = owner.join(".vagga");
    match fs::read_link(vagga_dir.join(".lnk")) {
        Ok(target) => same_dir(&vagga_dir.join(target), dir),
        Err(e) => !matches!(
            e.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::InvalidInput
        ),
    }
}

/// Lets the project at `root` share the storage directory `dir` with its owner. Adds a numbered symlink
/// `.lnk-N` in `dir` that points to the project.
pub(super) fn share(dir: &Path, root: &Path) -> Result<(), VaggaError> {
    let candidates = (1..=MAX_SHARING_PROJECTS).map(|n| dir.join(format!(".lnk-{n}")));
    for link in candidates {
        match std::os::unix::fs::symlink(root, &link) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            Err(e) => return Err(super::path_failure("cannot create", &link, &e)),
            Ok(()) => return Ok(()),
        }
    }
    Err(fail(format!(
        "{dir:?} is already shared by the maximum of {MAX_SHARING_PROJECTS} projects; choose another storage \
         directory for this project"
    )))
}

/// Returns the numbered symlinks (`.lnk-N`) that point from the storage directory `dir` to additional
/// projects that share it. Each symlink is paired with its project.
fn extra_back_links(dir: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let links = (1..=MAX_SHARING_PROJECTS).map(|n| format!(".lnk-{n}"));
    let dir = dir.to_path_buf();
    links.map_while(move |name| {
        let link = dir.join(name);
        let project = fs::read_link(&link).ok()?;
        Some((link, project))
    })
}

/// Returns the target of `link`, or `None` if the link does not exist.
pub(super) fn read_link(link: &Path) -> Result<Option<PathBuf>, VaggaError> {
    match fs::read_link(link) {
        Ok(target) => Ok(Some(target)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(fail(format!("{link:?} must be a symlink: {e}")).with_hint(format!("remove {link:?}"))),
    }
}

/// Returns whether both paths resolve to the same directory.
pub(super) fn same_dir(a: &Path, b: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    a == b
        || matches!((fs::metadata(a), fs::metadata(b)), (Ok(a), Ok(b))
            if a.dev() == b.dev() && a.ino() == b.ino())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn directory_belongs_to_back_linked_project_while_in_use() {
        let t = TestTempDir::new();
        let at = |path: &str| t.0.join(path);
        for dir in ["S/app", "S/shared", "app/.vagga", "copy/.vagga"] {
            fs::create_dir_all(at(dir)).unwrap();
        }
        symlink(at("app"), at("S/app/.lnk")).unwrap();
        symlink(at("S/app"), at("copy/.vagga/.lnk")).unwrap();
        let ownership_of = |project: &str| read_ownership(&at(project), &at("S")).unwrap();
        assert_eq!(ownership_of("app"), StorageDirOwnership::Unlinked);
        // The storage directory's symlink points to the project `app`, but `app` does not link to that
        // directory. The project `copy` does, so it counts as the owner and is assumed to have been moved
        // from `app`.
        assert_eq!(ownership_of("copy"), StorageDirOwnership::Moved(at("S/app")));
        symlink("../../S/app", at("app/.vagga/.lnk")).unwrap();
        assert_eq!(ownership_of("app"), StorageDirOwnership::Owned(at("S/app")));
        let (dir, owner) = (at("S/app"), at("app"));
        assert_eq!(ownership_of("copy"), StorageDirOwnership::Foreign { dir, owner });
        share(&at("S/app"), &at("copy")).unwrap();
        assert_eq!(ownership_of("copy"), StorageDirOwnership::Owned(at("S/app")));
        fs::remove_file(at("copy/.vagga/.lnk")).unwrap();
        symlink(at("S/shared"), at("copy/.vagga/.lnk")).unwrap();
        assert_eq!(ownership_of("copy"), StorageDirOwnership::Owned(at("S/shared")));
    }
}
