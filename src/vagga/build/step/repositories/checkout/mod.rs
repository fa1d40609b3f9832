//! Checks out repositories with the host's Git executable.

use std::path::{Path, PathBuf};

use super::address::{self, Source};
use super::program::Program;
use super::{clone, local, submodules};
use crate::sys::path::Root;
use crate::vagga::archive::{unpack_tar, ArchiveError, Options, Writer};
use crate::vagga::build::step::archives::unpack;
use crate::vagga::build::step::{Builder, Failure, IoContext};
use crate::vagga::config::Project;

/// Maximum nesting depth of submodules.
const DEPTH: u32 = 10;

/// A repository and the revision or branch to check out.
pub struct Wanted<'a> {
    pub source: Source,
    pub revision: Option<&'a str>,
    pub branch: Option<&'a str>,
}

/// Validates the URL, revision and branch of a build step and returns them as a checkout request.
pub fn wanted<'a>(
    project: &Project,
    url: &str,
    revision: Option<&'a str>,
    branch: Option<&'a str>,
) -> Result<Wanted<'a>, Failure> {
    for word in [revision, branch].into_iter().flatten() {
        address::check_word(word)?;
    }
    let source = Source::of_step(url, &project.root, &project.settings.external_volumes)?;
    if source.local {
        local::check(url, &source.address, project)?;
    }
    Ok(Wanted {
        source,
        revision,
        branch,
    })
}

/// Writes the files of a revision, including its submodules, to `path` in the build root.
pub fn check_out(b: &mut Builder, wanted: &Wanted, path: &Path) -> Result<(), Failure> {
    check_out_modules(b, wanted, path, DEPTH)
}

fn check_out_modules(b: &mut Builder, wanted: &Wanted, path: &Path, depth: u32) -> Result<(), Failure> {
    let dir = b.cache_dir(Path::new("git"))?;
    let program = Program::new(&wanted.source, b.project.settings.proxy_env_vars);
    let clone = clone::updated(&program, &dir, wanted)?;
    b.root.mkdir_all(path, 0o755).at("create", path)?;
    let root = b.root.sub(path).at("open", path)?;
    export(&program, &clone, &root)?;
    for module in submodules::list(&program, &clone)? {
        let place = path.join(&module.path);
        let Some(url) = &module.url else {
            b.progress.warn(&format!(
                "submodule {:?} of {} has no URL in .gitmodules; leaving it empty",
                module.path, wanted.source.url
            ));
            continue;
        };
        if depth == 0 {
            return Err(Failure::new(format!(
                "{url}: submodules are nested too deeply; check .gitmodules for a submodule that \
                 includes its own parent"
            )));
        }
        let source = wanted.source.submodule(url, &b.project.root)?;
        if source.local && local::directory(&source.address).starts_with(&b.project.root) {
            local::check(url, &source.address, b.project)?;
        }
        let wanted = Wanted {
            source,
            revision: Some(&module.commit),
            branch: None,
        };
        check_out_modules(b, &wanted, &place, depth - 1)?;
    }
    Ok(())
}

/// A commit in a cached clone.
pub struct Commit {
    pub clone: PathBuf,
    pub id: String,
}

/// Unpacks the output of `git archive` for a commit. Writes are confined to `dir`. The files get the commit's
/// timestamp.
pub fn export(program: &Program, commit: &Commit, dir: &Root) -> Result<(), Failure> {
    let mut running = program.start(&commit.clone, &["archive", "--format=tar", &commit.id])?;
    let options = Options::default();
    let unpacked = match running.stdout.take() {
        Some(stream) => Writer::new(dir, Path::new("/"), &options).and_then(|w| unpack_tar(stream, w)),
        None => Err(ArchiveError::new("git produced no output")),
    };
    let status = running.wait()?;
    unpacked.map_err(|e| unpack::failed(&e).about(program.url()))?;
    match status.success() {
        true => Ok(()),
        false => Err(program.failed("archive", status)),
    }
}

#[cfg(test)]
mod tests;
