//! Creates and updates the bare clones in the Git cache.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::address::escaped;
use super::checkout::{Commit, Wanted};
use super::program::Program;
use crate::sys::fs::{lock_waiting, replace, Lock};
use crate::vagga::failure::{Failure, IoContext};

/// Ref that tracks the remote's `HEAD`. The clone's own `HEAD` is not updated by a fetch.
const HEAD: &str = "refs/vagga/HEAD";
/// Git attributes that make `git archive` produce the same files as a checkout.
const ATTRIBUTES: &str = "* -export-ignore -export-subst\n";
/// Configuration keys that describe a clone's storage format. They are the only keys that are preserved.
const FORMATS: [&str; 2] = ["objectformat", "refstorage"];

/// Creates or updates the clone in `dir` and resolves the requested commit. A full commit ID that is already
/// in the clone needs no network access.
pub fn updated(program: &Program, dir: &Path, wanted: &Wanted) -> Result<Commit, Failure> {
    let url = program.url();
    let clone = dir.join(escaped(url));
    let _lock = locked(&dir.join(format!("{}.lock", escaped(url))), url)?;
    let full = wanted.revision.filter(|r| is_full(r));
    let is_there = clear(&clone).at("examine", &clone)?;
    if !is_there {
        make(program, dir, &clone)?;
    } else if full.is_none_or(|id| find(program, &clone, id).is_err()) {
        update(program, &clone, wanted)?;
    }
    let name = name_of(wanted);
    if let (Some(id), Err(_)) = (full, find(program, &clone, &name)) {
        // The commit is not on any branch or tag, but the server may allow fetching it by ID.
        program.answer(&clone, &["fetch", "--quiet", "--", program.address(), id])?;
    }
    let id = find(program, &clone, &name)?;
    Ok(Commit { clone, id })
}

fn locked(path: &Path, url: &str) -> Result<Lock, Failure> {
    let say = || crate::tell!("Another process is updating the clone of {url}. Waiting...");
    lock_waiting(path, say).at("lock", path)
}

/// Resets a clone's configuration to its initial state. Git configuration can name programs to run, and a
/// container may have modified the cache.
///
/// Returns false if the clone does not exist.
fn clear(clone: &Path) -> io::Result<bool> {
    let ignore_missing = |result: io::Result<()>| match result {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    };
    match fs::symlink_metadata(clone) {
        Ok(m) if m.is_dir() => {}
        // A symlink could point to an unrelated repository, so remove it.
        Ok(_) => return fs::remove_file(clone).map(|()| false),
        Err(e) => return ignore_missing(Err(e)).map(|()| false),
    }
    // `commondir` would make Git read the configuration of another directory.
    ignore_missing(fs::remove_file(clone.join("commondir")))?;
    let file = clone.join("config");
    let is_file = fs::symlink_metadata(&file).is_ok_and(|m| m.is_file());
    let found = match is_file {
        true => fs::read(&file)?,
        false => Vec::new(),
    };
    let wanted = configuration(&String::from_utf8_lossy(&found));
    if found != wanted.as_bytes() {
        replace(&file, wanted.as_bytes(), 0o644)?;
    }
    Ok(true)
}

/// Returns a minimal Git configuration that keeps only the storage format settings of `current`.
fn configuration(found: &str) -> String {
    let is_word = |value: &str| value.bytes().all(|c| c.is_ascii_alphanumeric());
    let formats = found.lines().filter_map(|line| {
        let (name, value) = line.split_once('=')?;
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
        let is_known = FORMATS.contains(&name.as_str()) && is_word(value);
        is_known.then(|| format!("\t{name} = {value}\n"))
    });
    let formats: String = formats.collect();
    match formats.is_empty() {
        true => "[core]\n\trepositoryformatversion = 0\n\tbare = true\n".into(),
        false => {
            format!("[core]\n\trepositoryformatversion = 1\n\tbare = true\n[extensions]\n{formats}")
        }
    }
}

fn make(program: &Program, dir: &Path, clone: &Path) -> Result<(), Failure> {
    let fresh: PathBuf = dir.join(format!(".tmp.{}", escaped(program.url())));
    match fs::remove_dir_all(&fresh) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(Failure::io("remove", &fresh, &e)),
        _ => {}
    }
    let target = fresh.to_string_lossy();
    program.run(
        dir,
        &[
            "clone",
            "--quiet",
            "--bare",
            "--template=",
            "--",
            program.address(),
            &target,
        ],
    )?;
    // Ignore a failure, because an empty repository has no `HEAD`.
    program.answer(&fresh, &["update-ref", HEAD, "HEAD"])?;
    let info = fresh.join("info");
    fs::create_dir_all(&info).at("create", &info)?;
    let attributes = info.join("attributes");
    fs::write(&attributes, ATTRIBUTES).at("write", &attributes)?;
    clear(&fresh).at("examine", &fresh)?;
    fs::rename(&fresh, clone).at("rename", &fresh)
}

/// Fetches all branches and tags. Explicit refspecs are required because a plain fetch does not update the
/// branches of a bare clone.
fn update(program: &Program, clone: &Path, wanted: &Wanted) -> Result<(), Failure> {
    let head = format!("+HEAD:{HEAD}");
    let mut arguments = vec![
        "fetch",
        "--quiet",
        "--prune",
        "--force",
        "--no-write-fetch-head",
        "--",
        program.address(),
        "+refs/heads/*:refs/heads/*",
        "+refs/tags/*:refs/tags/*",
    ];
    if wanted.revision.is_none() && wanted.branch.is_none() {
        arguments.push(&head);
    }
    program.run(clone, &arguments)
}

/// Returns the revision or ref name that identifies the requested commit in the clone.
fn name_of(wanted: &Wanted) -> String {
    match (wanted.revision, wanted.branch) {
        (Some(revision), _) => revision.to_owned(),
        (None, Some(branch)) => format!("refs/heads/{branch}"),
        (None, None) => HEAD.to_owned(),
    }
}

/// Resolves `name` to a commit ID. Fails if the clone has no such commit.
fn find(program: &Program, clone: &Path, name: &str) -> Result<String, Failure> {
    let object = format!("{name}^{{commit}}");
    let arguments = ["rev-parse", "--verify", "--quiet", "--end-of-options", &object];
    match program.answer(clone, &arguments)? {
        Some(id) => Ok(String::from_utf8_lossy(&id).trim().to_owned()),
        None => {
            let what = match name.strip_prefix("refs/heads/") {
                Some(branch) => format!("branch {branch}"),
                // The repository is empty.
                None if name == HEAD => "commit".into(),
                None => format!("commit or tag {name}"),
            };
            let url = program.url();
            Err(Failure::new(format!(
                "{url}: there is no {what} in the repository; check the revision or branch in \
                     this step"
            )))
        }
    }
}

/// Returns true if `revision` is an unabbreviated SHA-1 or SHA-256 commit ID.
fn is_full(revision: &str) -> bool {
    matches!(revision.len(), 40 | 64) && revision.bytes().all(|c| c.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configurations_name_no_programs() {
        let made = "[core]\n\trepositoryformatversion = 0\n\tbare = true\n";
        let hostile = format!("{made}\tsshCommand = x\n[include]\n\tpath = y\n[a \"objectformat = b c\"]\n");
        assert_eq!(configuration(&hostile), made);
        let other = "[core]\n\trepositoryformatversion = 1\n[extensions]\n\tobjectFormat = sha256\n";
        let kept = configuration(other);
        assert!(
            kept.ends_with("[extensions]\n\tobjectformat = sha256\n"),
            "{kept}"
        );
        assert_eq!(configuration(&kept), kept);
    }
}
