//! Checks out repositories with the host's Git executable.

use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;
use vagga_base::archive::{ArchiveEntryWriter, ArchiveError, ArchiveUnpackOptions, unpack_tar};

use super::address::{self, GitRepositoryLocation};
use super::git_command::GitCommandRunner;
use super::{clone, local, submodules};
use crate::config::VaggaProject;
use crate::images::build::step::archives::unpack;
use crate::images::build::step::{ImageBuilder, IoErrorContextExt, VaggaError};

/// Maximum nesting depth of submodules.
const MAX_SUBMODULE_DEPTH: u32 = 10;

/// A repository and the revision or branch to check out.
pub struct GitCheckoutRequest<'a> {
    pub source: GitRepositoryLocation,
    pub revision: Option<&'a str>,
    pub branch: Option<&'a str>,
}

/// Validates the URL, revision and branch of a build step and returns them as a checkout request.
pub fn checkout_request<'a>(
    project: &VaggaProject,
    url: &str,
    revision: Option<&'a str>,
    branch: Option<&'a str>,
) -> Result<GitCheckoutRequest<'a>, VaggaError> {
    for word in [revision, branch].into_iter().flatten() {
        address::check_git_argument(word)?;
    }
    let source =
        GitRepositoryLocation::from_step_url(url, &project.root, &project.settings.external_volumes)?;
    if source.is_local {
        local::check(url, &source.address, project)?;
    }
    Ok(GitCheckoutRequest {
        source,
        revision,
        branch,
    })
}

/// Writes the files of a revision, including its submodules, to `path` in the root file system of the image
/// being built.
pub fn check_out(b: &mut ImageBuilder, request: &GitCheckoutRequest, path: &Path) -> Result<(), VaggaError> {
    check_out_recursively(b, request, path, MAX_SUBMODULE_DEPTH)
}

fn check_out_recursively(
    b: &mut ImageBuilder,
    request: &GitCheckoutRequest,
    path: &Path,
    depth: u32,
) -> Result<(), VaggaError> {
    let dir = b.cache_dir(Path::new("git"))?;
    let program = GitCommandRunner::new(&request.source, b.project.settings.proxy_env_vars);
    let clone = clone::fetch_commit(&program, &dir, request)?;
    b.root.mkdir_all(path, 0o755).with_path("create", path)?;
    let root = b.root.subroot(path).with_path("open", path)?;
    export(&program, &clone, &root)?;
    for module in submodules::list(&program, &clone)? {
        let submodule_path = path.join(&module.path);
        let Some(url) = &module.url else {
            b.progress.warn(&format!(
                "submodule {:?} of {} has no URL in .gitmodules; leaving it empty. If the build needs the \
                 submodule, add its `url` to that repository's .gitmodules",
                module.path, request.source.url
            ));
            continue;
        };
        if depth == 0 {
            return Err(VaggaError::new(format!(
                "submodules are nested too deeply at {url}; check .gitmodules for a submodule that includes \
                 its own parent"
            )));
        }
        let source = request.source.submodule(url, &b.project.root)?;
        if source.is_local && local::directory(&source.address).starts_with(&b.project.root) {
            local::check(url, &source.address, b.project)?;
        }
        let request = GitCheckoutRequest {
            source,
            revision: Some(&module.commit),
            branch: None,
        };
        check_out_recursively(b, &request, &submodule_path, depth - 1)?;
    }
    Ok(())
}

/// A commit in one of the bare clones in vagga's Git cache.
pub struct CachedGitCommit {
    pub clone: PathBuf,
    pub id: String,
}

/// Unpacks the output of `git archive` for a commit. Writes are confined to `dir`. The files get the commit's
/// timestamp.
pub fn export(
    program: &GitCommandRunner,
    commit: &CachedGitCommit,
    dir: &ConfinedRootDir,
) -> Result<(), VaggaError> {
    let mut running = program.spawn(&commit.clone, &["archive", "--format=tar", &commit.id])?;
    let options = ArchiveUnpackOptions::default();
    let unpacked = match running.stdout.take() {
        Some(stream) => {
            ArchiveEntryWriter::new(dir, Path::new("/"), &options).and_then(|w| unpack_tar(stream, w))
        }
        None => Err(ArchiveError::new(
            "internal error: git produced no output stream; please report this bug",
        )),
    };
    let status = running.wait().with_action("wait for `git archive`")?;
    unpacked.map_err(|e| unpack::to_failure(&e).with_context(program.url()))?;
    if status.success() {
        Ok(())
    } else {
        Err(program.exit_failure("archive", status))
    }
}

#[cfg(test)]
mod tests;
