//! Implements the Dockerfile build context, and resolves the source paths of `COPY` and `ADD` within it.

use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use crate::sys::fs::FileKind;
use crate::sys::path::{is_escape_error, ConfinedRootDir};
use crate::vagga::selection::{compile_path_glob, CompiledFileFilter, DockerignoreFile};

/// Maximum size of a Dockerfile or `.dockerignore` file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Maximum number of symlinks to follow, which matches the kernel's limit.
const MAX_LINKS: u32 = 40;

/// A Dockerfile build context: a project directory and its ignore rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DockerBuildContext {
    /// The context directory, relative to the project.
    pub dir: PathBuf,
    /// The rules from the context's `.dockerignore`.
    pub ignored: DockerignoreFile,
}

/// A file or directory that a `COPY` source pattern matched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedDockerCopySource {
    /// The path relative to the build context.
    pub name: PathBuf,
    /// The path relative to the project, with symlinks resolved.
    pub resolved_path: PathBuf,
}

/// Reads a small text file from the project. Error messages do not include the path.
pub fn read(project: &ConfinedRootDir, path: &Path) -> io::Result<String> {
    let mut text = String::new();
    let file = project.read_inside(path)?;
    if file.take(MAX_FILE_BYTES + 1).read_to_string(&mut text)? as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other(format!(
            "the file is larger than {MAX_FILE_BYTES} bytes, which is the limit for a Dockerfile or .dockerignore"
        )));
    }
    Ok(text)
}

impl DockerBuildContext {
    /// Opens the build context `dir`. A `NAME.dockerignore` file next to the Dockerfile takes precedence over
    /// `.dockerignore`.
    pub fn open(
        project: &ConfinedRootDir,
        dir: &Path,
        dockerfile: &Path,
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
        let mut specific_ignore_file = dockerfile.as_os_str().to_owned();
        specific_ignore_file.push(".dockerignore");
        let mut ignored = DockerignoreFile::default();
        for path in [PathBuf::from(specific_ignore_file), dir.join(".dockerignore")] {
            match read(project, &path) {
                Ok(text) => {
                    ignored = DockerignoreFile::new(&text);
                    break;
                }
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(unreadable(&path, &e)),
            }
        }
        Ok(DockerBuildContext { dir, ignored })
    }

    /// Returns the filter for the files under `source`, which combines `.dockerignore` with the `exclude`
    /// patterns.
    pub fn selection(
        &self,
        source: &ResolvedDockerCopySource,
        exclude: &[String],
    ) -> Result<CompiledFileFilter, String> {
        let prefix = source.name.to_string_lossy();
        // The `--exclude` patterns of a `COPY` instruction are relative to its source path, so prepend that
        // path.
        let extra: Vec<String> = exclude.iter().map(|line| format!("{prefix}/{line}")).collect();
        CompiledFileFilter::unless_ignored(&self.ignored, &extra, &prefix)
    }

    /// Returns the paths in the build context that match `source_pattern`, which may contain wildcards. Fails
    /// if nothing matches or a match is outside the project directory.
    pub fn find(
        &self,
        project: &ConfinedRootDir,
        source_pattern: &str,
    ) -> Result<Vec<ResolvedDockerCopySource>, String> {
        let mut names = vec![PathBuf::new()];
        for component in Path::new(source_pattern).components() {
            match component {
                Component::Normal(part) => {
                    let part = part.to_string_lossy();
                    names = self.expand_component(project, names, &part, source_pattern)?;
                }
                Component::ParentDir => {
                    return Err(format!(
                        "{source_pattern:?} points outside the build context; copy the files that the build needs \
                     into the build context"
                    ))
                }
                _ => {}
            }
        }
        let has_wildcards = has_wildcards(source_pattern);
        let mut found = Vec::new();
        for name in names {
            let source = match self.resolve_path(project, &name) {
                Ok(resolved) => ResolvedDockerCopySource { name, resolved_path: resolved },
                Err(e) if is_escape_error(&e) => {
                    return Err(format!(
                        "{source_pattern:?} points outside the project; copy the files that the build needs into \
                     the build context"
                    ))
                }
                Err(_) => continue,
            };
            if self.selection(&source, &[])?.selects_source() || source.name.as_os_str().is_empty() {
                found.push(source);
            }
        }
        match found.is_empty() {
            false => Ok(found),
            true if has_wildcards => Err(format!(
                "no files in the build context {:?} match {source_pattern:?}; check the pattern and \
                 .dockerignore",
                self.display_dir()
            )),
            true => Err(format!(
                "{source_pattern:?} is not in the build context {:?}, or is excluded by .dockerignore; \
                 check the path and that file",
                self.display_dir()
            )),
        }
    }

    fn display_dir(&self) -> &Path {
        if self.dir.as_os_str().is_empty() {
            Path::new(".")
        } else {
            &self.dir
        }
    }

    fn resolve_path(&self, project: &ConfinedRootDir, name: &Path) -> io::Result<PathBuf> {
        let path = self.dir.join(name);
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            &path
        };
        let resolved = project.canonicalize_inside(path)?;
        let project_dir = project.canonicalize_inside(".")?;
        Ok(resolved
            .strip_prefix(project_dir)
            .map(Path::to_path_buf)
            .unwrap_or_default())
    }

    /// Appends the path component `part` to each path in `names`. If `part` contains wildcards, each path is
    /// replaced by the paths of the files in that directory that match `part`.
    fn expand_component(
        &self,
        project: &ConfinedRootDir,
        names: Vec<PathBuf>,
        part: &str,
        source_pattern: &str,
    ) -> Result<Vec<PathBuf>, String> {
        if !has_wildcards(part) {
            return Ok(names.into_iter().map(|name| name.join(part)).collect());
        }
        if part.contains("**") {
            return Err(format!(
                "{source_pattern:?}: `**` is not supported in a source path; copy the whole directory, or use `*` \
                 for each level"
            ));
        }
        let pattern = compile_path_glob(&part.replace('{', "\\{").replace('}', "\\}"))?;
        let mut found = Vec::new();
        for name in names {
            let Ok(resolved) = self.resolve_path(project, &name) else {
                continue;
            };
            let entries = project
                .read_dir(Path::new("/").join(resolved))
                .unwrap_or_default();
            let matching = entries
                .iter()
                .filter_map(|e| e.name.to_str())
                .filter(|n| pattern.is_match(n));
            found.extend(matching.map(|entry| name.join(entry)));
        }
        found.sort();
        Ok(found)
    }
}

/// Returns the paths in `image` that match `source_pattern`, which is relative to the image's root.
pub fn find_in_image(
    image: &ConfinedRootDir,
    source_pattern: &str,
) -> Result<Vec<ResolvedDockerCopySource>, String> {
    let mut names = vec![PathBuf::from("/")];
    for component in Path::new(source_pattern).components() {
        let Component::Normal(part) = component else {
            continue;
        };
        let text = part.to_string_lossy();
        if !has_wildcards(&text) {
            names.iter_mut().for_each(|name| name.push(part));
            continue;
        }
        let pattern = compile_path_glob(&text.replace('{', "\\{").replace('}', "\\}"))?;
        let entries = names.iter().flat_map(|name| {
            let entries = image.read_dir(name).unwrap_or_default();
            entries.into_iter().map(move |entry| name.join(entry.name))
        });
        let is_match = |path: &PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str());
            name.is_some_and(|name| pattern.is_match(name))
        };
        names = entries.filter(is_match).collect();
        names.sort();
    }
    let found: Vec<ResolvedDockerCopySource> = names
        .into_iter()
        .filter_map(|name| follow_symlinks(image, name))
        .collect();
    if found.is_empty() {
        Err(format!(
            "{source_pattern:?} not found in the source stage or image; check the path, which is relative to the root \
             of the `--from` source"
        ))
    } else {
        Ok(found)
    }
}

/// Follows symlinks in the last component of `name` inside `image`.
fn follow_symlinks(image: &ConfinedRootDir, name: PathBuf) -> Option<ResolvedDockerCopySource> {
    let mut resolved = name.clone();
    for _ in 0..MAX_LINKS {
        match image.lstat(&resolved).ok()?.kind() {
            FileKind::Symlink => resolved = resolved.parent()?.join(image.read_link(&resolved).ok()?),
            _ => {
                return Some(ResolvedDockerCopySource {
                    name,
                    resolved_path: resolved,
                })
            }
        }
    }
    None
}

fn has_wildcards(text: &str) -> bool {
    text.contains(['*', '?', '['])
}
