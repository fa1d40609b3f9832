//! The bare clone of a repository in the cache.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::address::escaped;
use super::checkout::{Commit, Wanted};
use super::program::Program;
use crate::sys::fs::{lock_waiting, replace, Lock};
use crate::vagga::failure::{Failure, IoContext};

/// Where the head of the repository is kept, since that of the clone does not follow it.
const HEAD: &str = "refs/vagga/HEAD";
/// An archive of a commit is to be the same as its checkout.
const ATTRIBUTES: &str = "* -export-ignore -export-subst\n";
/// What the configuration of a clone may say about the files in it.
const FORMATS: [&str; 2] = ["objectformat", "refstorage"];

/// Makes or updates the clone in `dir`, and finds the commit. A commit given in full that is there already
/// needs no network.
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
        // Not on any branch or tag; servers may give it all the same.
        program.answer(&clone, &["fetch", "--quiet", "--", program.address(), id])?;
    }
    let id = find(program, &clone, &name)?;
    Ok(Commit { clone, id })
}

fn locked(path: &Path, url: &str) -> Result<Lock, Failure> {
    let say = || crate::tell!("Another process is updating the clone of {url}. Waiting...");
    lock_waiting(path, say).at("lock", path)
}

/// Gives a clone the configuration that it was made with: that of git can name programs, and containers may
/// have written it. False: there is no clone.
fn clear(clone: &Path) -> io::Result<bool> {
    let ignore_missing = |result: io::Result<()>| match result {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    };
    match fs::symlink_metadata(clone) {
        Ok(m) if m.is_dir() => {}
        // As a link it would lead to a repository of somebody.
        Ok(_) => return fs::remove_file(clone).map(|()| false),
        Err(e) => return ignore_missing(Err(e)).map(|()| false),
    }
    // It would name another directory with a configuration.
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

/// A configuration that says how the files of the clone are to be read, as this one does, and nothing else.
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
    // An empty repository has no head.
    program.answer(&fresh, &["update-ref", HEAD, "HEAD"])?;
    let info = fresh.join("info");
    fs::create_dir_all(&info).at("create", &info)?;
    let attributes = info.join("attributes");
    fs::write(&attributes, ATTRIBUTES).at("write", &attributes)?;
    clear(&fresh).at("examine", &fresh)?;
    fs::rename(&fresh, clone).at("rename", &fresh)
}

/// A plain fetch would leave the branches of a bare clone where they were at first.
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

/// The name of what is wanted in the clone.
fn name_of(wanted: &Wanted) -> String {
    match (wanted.revision, wanted.branch) {
        (Some(revision), _) => revision.to_owned(),
        (None, Some(branch)) => format!("refs/heads/{branch}"),
        (None, None) => HEAD.to_owned(),
    }
}

/// The id of a commit. Errors: there is none of that name.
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

/// True for all digits of the id of a commit.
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
