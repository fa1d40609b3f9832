//! `.vagga/.lnk`: whose the directory is that a project points to.
//!
//! The link comes with the project: a copy has it, and so may a cloned repository. It counts where the
//! directory links back, or where the project that it links back to does not use it any more, since that one
//! was moved.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{fail, Failure};

/// Most projects that share a directory by `_init_storage_dir --allow-multiple`.
const MAX_SHARING: u32 = 100;

/// What a project's link leads to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// There is no link.
    None,
    /// The directory is the project's, or is shared.
    Own(PathBuf),
    /// The directory is the project's, which was somewhere else before.
    Moved(PathBuf),
    /// The directory belongs to another project.
    Foreign {
        /// The directory.
        dir: PathBuf,
        /// The project that uses it.
        owner: PathBuf,
    },
}

/// Reads the link of the project `root` into `storage`. Errors: it leads elsewhere, or to nothing.
pub(super) fn read(root: &Path, storage: &Path) -> Result<Place, Failure> {
    let vagga_dir = root.join(".vagga");
    let link = vagga_dir.join(".lnk");
    let target = match read_link(&link)? {
        Some(target) => vagga_dir.join(target),
        None => return Ok(Place::None),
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
    belongs(storage.join(name), root)
}

/// Whose the directory is, when the project `root` points to it.
fn belongs(dir: PathBuf, root: &Path) -> Result<Place, Failure> {
    let Some(owner) = read_link(&dir.join(".lnk"))? else {
        // Made for several projects.
        return Ok(Place::Own(dir));
    };
    if owner == root || same_dir(&owner, root) || sharing(&dir).any(|(_, other)| same_dir(&other, root)) {
        return Ok(Place::Own(dir));
    }
    Ok(match is_used_by(&dir, &owner) {
        true => Place::Foreign { dir, owner },
        false => Place::Moved(dir),
    })
}

/// Whether the project `owner` still points to the directory. What cannot be seen may do so.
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

/// Lets one more project use a directory that links back to another one.
pub(super) fn share(dir: &Path, root: &Path) -> Result<(), Failure> {
    let free = (1..=MAX_SHARING).map(|n| dir.join(format!(".lnk-{n}")));
    for link in free {
        match std::os::unix::fs::symlink(root, &link) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            Err(e) => return Err(super::refused("cannot create", &link, &e)),
            Ok(()) => return Ok(()),
        }
    }
    Err(fail(format!(
        "{dir:?} is already shared by the maximum of {MAX_SHARING} projects; choose another storage \
         directory for this project"
    )))
}

/// The further links back of a directory, and the projects that they name.
fn sharing(dir: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let links = (1..=MAX_SHARING).map(|n| format!(".lnk-{n}"));
    let dir = dir.to_path_buf();
    links.map_while(move |name| {
        let link = dir.join(name);
        let project = fs::read_link(&link).ok()?;
        Some((link, project))
    })
}

/// The target of a link, if there is one.
pub(super) fn read_link(link: &Path) -> Result<Option<PathBuf>, Failure> {
    match fs::read_link(link) {
        Ok(target) => Ok(Some(target)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(fail(format!("{link:?} must be a symlink: {e}")).with_hint(format!("remove {link:?}"))),
    }
}

/// Whether both paths lead to one directory.
pub(super) fn same_dir(a: &Path, b: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    a == b
        || matches!((fs::metadata(a), fs::metadata(b)), (Ok(a), Ok(b))
            if a.dev() == b.dev() && a.ino() == b.ino())
}

#[cfg(test)]
mod tests {
    use super::super::tests::Temp;
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn directory_belongs_to_the_project_it_links_back_to_as_long_as_that_uses_it() {
        let t = Temp::new("link");
        let at = |path: &str| t.0.join(path);
        for dir in ["S/app", "S/shared", "app/.vagga", "copy/.vagga"] {
            fs::create_dir_all(at(dir)).unwrap();
        }
        symlink(at("app"), at("S/app/.lnk")).unwrap();
        symlink(at("S/app"), at("copy/.vagga/.lnk")).unwrap();
        let whose = |project: &str| read(&at(project), &at("S")).unwrap();
        assert_eq!(whose("app"), Place::None);
        // The project of that name is a new one.
        assert_eq!(whose("copy"), Place::Moved(at("S/app")));
        symlink("../../S/app", at("app/.vagga/.lnk")).unwrap();
        assert_eq!(whose("app"), Place::Own(at("S/app")));
        let (dir, owner) = (at("S/app"), at("app"));
        assert_eq!(whose("copy"), Place::Foreign { dir, owner });
        share(&at("S/app"), &at("copy")).unwrap();
        assert_eq!(whose("copy"), Place::Own(at("S/app")));
        fs::remove_file(at("copy/.vagga/.lnk")).unwrap();
        symlink(at("S/shared"), at("copy/.vagga/.lnk")).unwrap();
        assert_eq!(whose("copy"), Place::Own(at("S/shared")));
    }
}
