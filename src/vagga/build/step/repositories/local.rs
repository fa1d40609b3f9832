//! Restricts access to Git repositories on the host. A project may read only repositories in its own
//! directory or in external volumes that the user has configured.
//!
//! Checking symlinks is not enough. A `.git` or `commondir` file redirects Git to another directory, and
//! `alternates` adds other object stores. An untrusted project can contain any of them.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::config::document::read_limited;
use crate::sys::path::{leads_out, Root};
use crate::vagga::config::Project;
use crate::vagga::failure::Failure;
use crate::vagga::repository::Repository;

/// The entries of a Git directory that `git clone` reads.
const PARTS: [&str; 5] = ["HEAD", "objects", "packed-refs", "refs", "reftable"];

/// Returns the directory that a path or a `file://` URL refers to.
pub fn directory(address: &str) -> &Path {
    Path::new(address.strip_prefix("file://").unwrap_or(address))
}

/// Rejects a repository that is outside the project and the external volumes, or that is in the project but
/// refers to files outside it.
pub fn check(url: &str, address: &str, project: &Project) -> Result<(), Failure> {
    let dir = directory(address);
    let within = |top: &Path| Root::open(top).and_then(|top| top.path_inside(dir));
    if project
        .settings
        .external_volumes
        .values()
        .any(|top| within(top).is_ok())
    {
        return Ok(());
    }
    let failed = |e: io::Error| match leads_out(&e) || dir.is_relative() {
        true => Failure::new(format!("{url}: the repository is outside the project")).with_hint(
            "use ./NAME for a directory in the project, or add the directory to `external-volumes` in your \
             settings and use /volumes/NAME",
        ),
        false => Failure::new(format!(
            "{url}: cannot read the repository: {e}; check that this path is a readable git repository"
        )),
    };
    if dir.is_relative() {
        return Err(failed(io::ErrorKind::NotFound.into()));
    }
    let dir = within(&project.root).map_err(failed)?;
    let top = Root::open(&project.root).map_err(failed)?;
    // Accept a linked worktree or a submodule that is registered in its main repository.
    if Repository::of(&dir).is_some() {
        return Ok(());
    }
    parts(&top, &dir).map_err(|e| match leads_out(&e) {
        true => Failure::new(format!(
            "{url}: parts of the repository are stored outside the project"
        ))
        .with_hint("clone the repository into the project with `git clone --no-local`"),
        false => Failure::new(format!(
            "{url}: cannot read the repository: {e}; check that this path is a readable git repository"
        )),
    })
}

/// Checks every location in which Git looks for the repository of `dir`, because Git tries the next location
/// if one is invalid.
///
/// Fails with `EXDEV` if any of them refers to a path outside `root`.
fn parts(top: &Root, dir: &Path) -> io::Result<()> {
    for end in ["/.git", "", ".git/.git", ".git"] {
        let mut place = dir.as_os_str().to_owned();
        place.push(end);
        let place = Path::new(&place);
        if place.symlink_metadata().is_err() {
            continue;
        }
        top.path_inside(place)?;
        match named(place, b"gitdir:")? {
            Some(path) => repository(top, &place.with_file_name("").join(path))?,
            None if place.join("HEAD").symlink_metadata().is_ok() => repository(top, place)?,
            None => {}
        }
    }
    Ok(())
}

fn repository(top: &Root, own: &Path) -> io::Result<()> {
    let own = top.path_inside(own)?;
    let common = match named(&own.join("commondir"), b"")? {
        Some(path) => top.path_inside(own.join(path))?,
        None => own,
    };
    for part in PARTS {
        links(top, &common.join(part))?;
    }
    let objects = common.join("objects");
    let more = read(&objects.join("info/alternates"))?.unwrap_or_default();
    for line in more.split(|&c| c == b'\n').filter(|line| !line.is_empty()) {
        top.path_inside(objects.join(OsStr::from_bytes(line)))?;
    }
    Ok(())
}

/// Checks that every symlink at or under `path` stays inside `root`. A missing path is not an error.
fn links(top: &Root, path: &Path) -> io::Result<()> {
    let mut next = vec![path.to_path_buf()];
    while let Some(path) = next.pop() {
        let kind = match path.symlink_metadata() {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            found => found?.file_type(),
        };
        if kind.is_symlink() {
            top.path_inside(&path)?;
        } else if kind.is_dir() {
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                if !entry.file_type()?.is_file() {
                    next.push(entry.path());
                }
            }
        }
    }
    Ok(())
}

/// Reads the path that follows `prefix` in `file`. Returns `None` if the file is missing or does not start
/// with `prefix`.
fn named(file: &Path, start: &[u8]) -> io::Result<Option<PathBuf>> {
    let text = read(file)?;
    let path = text.as_deref().and_then(|text| text.strip_prefix(start));
    Ok(path.map(|path| PathBuf::from(OsStr::from_bytes(path.trim_ascii()))))
}

/// Reads `file`, or returns `None` if it is not a regular file.
fn read(file: &Path) -> io::Result<Option<Vec<u8>>> {
    match file.is_file() {
        true => read_limited(file).map(Some),
        false => Ok(None),
    }
}
