//! The inputs of a Dockerfile build: the context directory, its ignore rules and the build secrets.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use sys::fs::FileKind;
use sys::path::{ConfinedRootDir, is_escape_error};
pub use vagga_base::build_secret::BuildSecretSource;
use vagga_base::selection::{CompiledFileFilter, DockerignoreFile};

use super::release_context::ReleaseContext;

/// Maximum size of a Dockerfile or `.dockerignore` file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// A Dockerfile build context: a project directory and its ignore rules.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DockerBuildContext {
    /// The context directory, relative to the project.
    pub dir: PathBuf,
    /// The rules from the context's `.dockerignore`.
    pub ignored: DockerignoreFile,
    /// The same rules without vagga's default exclusions.
    pub explicitly_ignored: DockerignoreFile,
    /// The file for those rules, relative to the project. It may not exist.
    pub ignore_file: PathBuf,
    /// The sources of the build secrets, by ID.
    pub secrets: BTreeMap<String, BuildSecretSource>,
    /// Rules that exclude the files in `secrets` and the `.git` file of a worktree, relative to the project.
    pub secret_files: DockerignoreFile,
    /// The IDs of the SSH mounts that get the user's agent.
    pub ssh_ids: Vec<String>,
    /// The project paths of the context and its submodules, if they have a `.git` that `COPY` does not store.
    pub checkouts: Vec<PathBuf>,
    pub release: ReleaseContext,
}

/// Reads a small text file from the project. Error messages do not include the path.
pub fn read(project: &ConfinedRootDir, path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    let file = project.read_inside(path)?;
    if file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other(format!(
            "the file is larger than {MAX_FILE_BYTES} bytes, which is the limit for a Dockerfile or .dockerignore"
        )));
    }
    Ok(common::text::decode(&bytes)?)
}

impl DockerBuildContext {
    /// Opens the build context `dir`. A `NAME.dockerignore` file next to the Dockerfile takes precedence over
    /// `.dockerignore`.
    pub fn open(
        project: &ConfinedRootDir,
        dir: &Path,
        dockerfile: &Path,
        secrets: &BTreeMap<String, BuildSecretSource>,
    ) -> Result<DockerBuildContext, String> {
        let unreadable = |path: &Path, e: &io::Error| {
            if is_escape_error(e) {
                format!(
                    "{path:?} points outside the project; copy the files that the build needs into the \
                 build context"
                )
            } else {
                format!("cannot read {path:?}: {e}")
            }
        };
        let dir: PathBuf = dir
            .components()
            .filter(|c| !matches!(c, Component::CurDir))
            .collect();
        let display_path = if dir.as_os_str().is_empty() {
            Path::new(".")
        } else {
            &dir
        };
        let resolved = project
            .canonicalize_inside(display_path)
            .map_err(|e| unreadable(display_path, &e))?;
        if !resolved.is_dir() {
            return Err(format!(
                "the build context {display_path:?} is not a directory; in vagga.yaml, set `context` of the \
                 !Dockerfile step to a directory in the project"
            ));
        }
        let specific_ignore_file = dockerfile.with_added_extension("dockerignore");
        let mut ignored = DockerignoreFile::new("");
        let mut ignore_file = dir.join(".dockerignore");
        for path in [specific_ignore_file, ignore_file.clone()] {
            match read(project, &path) {
                Ok(text) => {
                    (ignored, ignore_file) = (DockerignoreFile::new(&text), path);
                    break;
                }
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(unreadable(&path, &e)),
            }
        }
        let secret_rules = secrets.values().filter_map(|source| match source {
            BuildSecretSource::File(path) => resolve_in_project(project, path)
                .ok()
                .map(|path| literal_rule(&path)),
            BuildSecretSource::Env(_) | BuildSecretSource::External(_) => None,
        });
        let mut checkouts = find_checkouts(project, &dir);
        // In a worktree, `.git` is a file with a path on the host, which is useless in an image.
        let git_file = dir.join(".git");
        let has_git_file = !checkouts.is_empty()
            && project
                .lstat(&git_file)
                .is_ok_and(|stat| stat.kind() == FileKind::File);
        checkouts.retain(|checkout| {
            let name = checkout.strip_prefix(&dir).unwrap_or(checkout).join(".git");
            let filter = CompiledFileFilter::unless_ignored([(&ignored, &name)]);
            has_git_file || !filter.is_ok_and(|filter| filter.may_select_source(false))
        });
        let secret_rules = secret_rules.chain(has_git_file.then(|| literal_rule(&git_file)));
        Ok(DockerBuildContext {
            explicitly_ignored: ignored.explicit_rules(),
            checkouts,
            dir: display_path.to_path_buf(),
            ignored,
            ignore_file,
            secrets: secrets.clone(),
            ssh_ids: Vec::new(),
            release: ReleaseContext::default(),
            secret_files: DockerignoreFile::without_defaults(&secret_rules.collect::<String>()),
        })
    }

    /// Returns the project path of the build secret `id`, if it is a file.
    pub fn secret_file(&self, id: &str) -> Option<PathBuf> {
        self.secrets.get(id)?.file()
    }

    /// Returns instructions for excluding `path`, which is relative to the context.
    pub fn exclusion_hint(&self, path: &Path) -> String {
        let rule = literal_rule(path);
        format!(
            "add the line `{}` to {}",
            rule.trim_end_matches(['/', '\n']),
            self.ignore_file.display()
        )
    }
}

/// Returns `dir` if it has a `.git`, followed by its submodules.
fn find_checkouts(project: &ConfinedRootDir, dir: &Path) -> Vec<PathBuf> {
    const MAX_CHECKOUTS: usize = 100;
    let mut checkouts = Vec::new();
    let mut pending = vec![dir.to_path_buf()];
    while let Some(dir) = pending.pop().filter(|_| checkouts.len() < MAX_CHECKOUTS) {
        if !checkouts.contains(&dir) && project.exists(dir.join(".git")) {
            let modules = read(project, &dir.join(".gitmodules")).unwrap_or_default();
            let paths = modules
                .lines()
                .filter_map(|line| line.trim().strip_prefix("path = "));
            pending.extend(paths.map(|path| dir.join(path)));
            checkouts.push(dir);
        }
    }
    checkouts
}

/// Returns the `.dockerignore` line that matches only `path`.
pub fn literal_rule(path: &Path) -> String {
    let escape = |text: String, special| text.replace(special, &format!("\\{special}"));
    "\\*?[".chars().fold(format!("/{}/\n", path.display()), escape)
}

/// Resolves the symlinks in `path`. Both `path` and the result are relative to the project.
pub fn resolve_in_project(project: &ConfinedRootDir, path: &Path) -> io::Result<PathBuf> {
    let resolved = project.canonicalize_inside(path)?;
    let relative = resolved.strip_prefix(project.canonicalize_inside(".")?);
    Ok(relative.map(Path::to_path_buf).unwrap_or_default())
}
