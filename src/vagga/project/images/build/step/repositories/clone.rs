//! Creates and updates the bare clones in the Git cache.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use sys::fs::{FileLock, lock_waiting, replace};
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::address::cache_name;
use super::checkout::{CachedGitCommit, GitCheckoutRequest};
use super::git_command::GitCommandRunner;

/// The ref in the cached clone that tracks the remote's `HEAD`. A separate ref is needed because a fetch does
/// not update the clone's own `HEAD`.
const REMOTE_HEAD_REF: &str = "refs/vagga/HEAD";
/// Git attributes that make `git archive` produce the same files as a checkout.
const EXPORT_ATTRIBUTES: &str = "* -export-ignore -export-subst\n";
/// Git configuration keys that describe a clone's storage format. Only these keys are preserved when the
/// clone's configuration is reset.
const FORMAT_KEYS: [&str; 2] = ["objectformat", "refstorage"];

/// Creates or updates the clone in `dir` and resolves the requested commit. A full commit ID that is already
/// in the clone needs no network access.
pub fn fetch_commit(
    program: &GitCommandRunner,
    dir: &Path,
    request: &GitCheckoutRequest,
) -> Result<CachedGitCommit, VaggaError> {
    let url = program.url();
    let clone = dir.join(cache_name(url));
    let _lock = lock_clone(&dir.join(format!("{}.lock", cache_name(url))), url)?;
    let full_id = request.revision.filter(|r| is_full_commit_id(r));
    let clone_exists = sanitize_clone(&clone).with_path("examine", &clone)?;
    if !clone_exists {
        create_clone(program, dir, &clone)?;
    } else if full_id.is_none_or(|id| resolve_commit(program, &clone, id).is_err()) {
        update(program, &clone, request)?;
    }
    let name = revision_name(request);
    if let (Some(id), Err(_)) = (full_id, resolve_commit(program, &clone, &name)) {
        // The commit is not on any branch or tag, but the server may allow fetching it by ID.
        program.try_output(&clone, &["fetch", "--quiet", "--", program.address(), id])?;
    }
    let id = resolve_commit(program, &clone, &name)?;
    Ok(CachedGitCommit { clone, id })
}

fn lock_clone(path: &Path, url: &str) -> Result<FileLock, VaggaError> {
    let on_wait = || common::report!("Another process is updating the clone of {url}. Waiting...");
    lock_waiting(path, on_wait).with_path("lock", path)
}

/// Resets the Git configuration of a cached clone to its initial state. This is necessary because a Git
/// configuration can name programs to run, and a container may have modified the cache.
///
/// Returns false if the clone does not exist.
fn sanitize_clone(clone: &Path) -> io::Result<bool> {
    let ignore_missing = |result: io::Result<()>| match result {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    };
    match fs::symlink_metadata(clone) {
        Ok(m) if m.is_dir() => {}
        // The clone's path is not a directory. Remove the entry, because a symlink could point to an
        // unrelated repository.
        Ok(_) => return fs::remove_file(clone).map(|()| false),
        Err(e) => return ignore_missing(Err(e)).map(|()| false),
    }
    // Remove any `commondir` file, because it would make Git read the configuration of another directory.
    ignore_missing(fs::remove_file(clone.join("commondir")))?;
    let file = clone.join("config");
    let is_file = fs::symlink_metadata(&file).is_ok_and(|m| m.is_file());
    let current = if is_file { fs::read(&file)? } else { Vec::new() };
    let sanitized = sanitized_config(&String::from_utf8_lossy(&current));
    if current != sanitized.as_bytes() {
        replace(&file, sanitized.as_bytes(), 0o644)?;
    }
    Ok(true)
}

/// Returns a minimal Git configuration that keeps only the storage format settings of `current`.
fn sanitized_config(current: &str) -> String {
    let is_word = |value: &str| value.bytes().all(|c| c.is_ascii_alphanumeric());
    let formats = current.lines().filter_map(|line| {
        let (name, value) = line.split_once('=')?;
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
        let is_allowed = FORMAT_KEYS.contains(&name.as_str()) && is_word(value);
        is_allowed.then(|| format!("\t{name} = {value}\n"))
    });
    let formats: String = formats.collect();
    if formats.is_empty() {
        "[core]\n\trepositoryformatversion = 0\n\tbare = true\n".into()
    } else {
        format!("[core]\n\trepositoryformatversion = 1\n\tbare = true\n[extensions]\n{formats}")
    }
}

fn create_clone(program: &GitCommandRunner, dir: &Path, clone: &Path) -> Result<(), VaggaError> {
    let temp_dir: PathBuf = dir.join(format!(".tmp.{}", cache_name(program.url())));
    match fs::remove_dir_all(&temp_dir) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(VaggaError::io("remove", &temp_dir, &e)),
        _ => {}
    }
    let target = temp_dir.to_string_lossy();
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
    // Ignore a failure, because `HEAD` does not point to a commit in an empty repository.
    program.try_output(&temp_dir, &["update-ref", REMOTE_HEAD_REF, "HEAD"])?;
    let info = temp_dir.join("info");
    fs::create_dir_all(&info).with_path("create", &info)?;
    let attributes = info.join("attributes");
    fs::write(&attributes, EXPORT_ATTRIBUTES).with_path("write", &attributes)?;
    sanitize_clone(&temp_dir).with_path("examine", &temp_dir)?;
    fs::rename(&temp_dir, clone).with_path("rename", &temp_dir)
}

/// Fetches all branches and tags. Explicit refspecs are required because a plain fetch does not update the
/// branches of a bare clone.
fn update(program: &GitCommandRunner, clone: &Path, request: &GitCheckoutRequest) -> Result<(), VaggaError> {
    let head = format!("+HEAD:{REMOTE_HEAD_REF}");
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
    if request.revision.is_none() && request.branch.is_none() {
        arguments.push(&head);
    }
    program.run(clone, &arguments)
}

/// Returns the revision or ref name that identifies the requested commit in the clone.
fn revision_name(request: &GitCheckoutRequest) -> String {
    match (request.revision, request.branch) {
        (Some(revision), _) => revision.to_owned(),
        (None, Some(branch)) => format!("refs/heads/{branch}"),
        (None, None) => REMOTE_HEAD_REF.to_owned(),
    }
}

/// Resolves `name` to a commit ID. Fails if the clone has no such commit.
fn resolve_commit(program: &GitCommandRunner, clone: &Path, name: &str) -> Result<String, VaggaError> {
    let object = format!("{name}^{{commit}}");
    let arguments = ["rev-parse", "--verify", "--quiet", "--end-of-options", &object];
    match program.try_output(clone, &arguments)? {
        Some(id) => Ok(String::from_utf8_lossy(&id).trim().to_owned()),
        None => {
            let description = match name.strip_prefix("refs/heads/") {
                Some(branch) => format!("branch {branch}"),
                // The remote's `HEAD` cannot be resolved, which means that the repository has no commits.
                None if name == REMOTE_HEAD_REF => "commit".into(),
                None => format!("commit or tag {name}"),
            };
            let url = program.url();
            Err(VaggaError::new(format!(
                "there is no {description} in the repository {url}; check the revision or branch in this \
                 step"
            )))
        }
    }
}

/// Returns true if `revision` is an unabbreviated SHA-1 or SHA-256 commit ID.
fn is_full_commit_id(revision: &str) -> bool {
    matches!(revision.len(), 40 | 64) && revision.bytes().all(|c| c.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sanitized_config_keeps_only_format_settings() {
        let initial = "[core]\n\trepositoryformatversion = 0\n\tbare = true\n";
        let hostile =
            format!("{initial}\tsshCommand = x\n[include]\n\tpath = y\n[a \"objectformat = b c\"]\n");
        assert_eq!(sanitized_config(&hostile), initial);
        let other = "[core]\n\trepositoryformatversion = 1\n[extensions]\n\tobjectFormat = sha256\n";
        let sanitized = sanitized_config(other);
        assert!(
            sanitized.ends_with("[extensions]\n\tobjectformat = sha256\n"),
            "{sanitized}"
        );
        assert_eq!(sanitized_config(&sanitized), sanitized);
    }
}
