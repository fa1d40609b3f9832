//! Implements the Dockerfile build context, and resolves the source paths of `COPY` and `ADD` within it.

use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use crate::sys::fs::Kind;
use crate::sys::path::{leads_out, Root};
use crate::vagga::selection::{whole_path, IgnoreFile, Selection};

/// Maximum size of a Dockerfile or `.dockerignore` file.
const MAX: u64 = 1 << 20;

/// Maximum number of symlinks to follow, which matches the kernel's limit.
const MAX_LINKS: u32 = 40;

/// A Dockerfile build context: a project directory and its ignore rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Context {
    /// The context directory, relative to the project.
    pub dir: PathBuf,
    /// The rules from the context's `.dockerignore`.
    pub ignored: IgnoreFile,
}

/// A file or directory that a `COPY` source pattern matched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The path relative to the build context.
    pub name: PathBuf,
    /// The path relative to the project, with symlinks resolved.
    pub place: PathBuf,
}

/// Reads a small text file from the project. Error messages do not include the path.
pub fn read(project: &Root, path: &Path) -> io::Result<String> {
    let mut text = String::new();
    let file = project.read_inside(path)?;
    if file.take(MAX + 1).read_to_string(&mut text)? as u64 > MAX {
        return Err(io::Error::other(format!(
            "the file is larger than {MAX} bytes, which is the limit for a Dockerfile or .dockerignore"
        )));
    }
    Ok(text)
}

impl Context {
    /// Opens the build context `dir`. A `NAME.dockerignore` file next to the Dockerfile takes precedence over
    /// `.dockerignore`.
    pub fn open(project: &Root, dir: &Path, dockerfile: &Path) -> Result<Context, String> {
        let unreadable = |path: &Path, e: &io::Error| match leads_out(e) {
            true => format!(
                "{path:?} points outside the project; copy the files that the build needs into the \
                 build context"
            ),
            false => format!("cannot read {path:?}: {e}"),
        };
        let dir: PathBuf = dir
            .components()
            .filter(|c| !matches!(c, Component::CurDir))
            .collect();
        let shown = if dir.as_os_str().is_empty() {
            Path::new(".")
        } else {
            &dir
        };
        let place = project.path_inside(shown).map_err(|e| unreadable(shown, &e))?;
        if !place.is_dir() {
            return Err(format!(
                "the build context {shown:?} is not a directory; set `context` of !Dockerfile to a \
                 directory in the project"
            ));
        }
        let mut own = dockerfile.as_os_str().to_owned();
        own.push(".dockerignore");
        let mut ignored = IgnoreFile::default();
        for path in [PathBuf::from(own), dir.join(".dockerignore")] {
            match read(project, &path) {
                Ok(text) => {
                    ignored = IgnoreFile::new(&text);
                    break;
                }
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(unreadable(&path, &e)),
            }
        }
        Ok(Context { dir, ignored })
    }

    /// Returns the filter for the files under `source`, which combines `.dockerignore` with the `exclude`
    /// patterns.
    pub fn selection(&self, source: &Source, exclude: &[String]) -> Result<Selection, String> {
        let below = source.name.to_string_lossy();
        // An instruction's exclude patterns are relative to its source.
        let extra: Vec<String> = exclude.iter().map(|line| format!("{below}/{line}")).collect();
        Selection::unless_ignored(&self.ignored, &extra, &below)
    }

    /// Returns the context paths that match `source_pattern`, which may contain wildcards. Fails if nothing
    /// matches or a match is outside the project.
    pub fn find(&self, project: &Root, word: &str) -> Result<Vec<Source>, String> {
        let mut names = vec![PathBuf::new()];
        for component in Path::new(word).components() {
            match component {
                Component::Normal(part) => {
                    let part = part.to_string_lossy();
                    names = self.next(project, names, &part, word)?;
                }
                Component::ParentDir => {
                    return Err(format!(
                        "{word:?} points outside the build context; copy the files that the build needs \
                     into the build context"
                    ))
                }
                _ => {}
            }
        }
        let has_wildcards = has_wildcards(word);
        let mut found = Vec::new();
        for name in names {
            let source = match self.place(project, &name) {
                Ok(place) => Source { name, place },
                Err(e) if leads_out(&e) => {
                    return Err(format!(
                        "{word:?} points outside the project; copy the files that the build needs into \
                     the build context"
                    ))
                }
                Err(_) => continue,
            };
            if self.selection(&source, &[])?.takes_source() || source.name.as_os_str().is_empty() {
                found.push(source);
            }
        }
        match found.is_empty() {
            false => Ok(found),
            true if has_wildcards => Err(format!(
                "no files in the build context {:?} match {word:?}",
                self.shown()
            )),
            true => Err(format!(
                "{word:?} is not in the build context {:?}, or is excluded by .dockerignore",
                self.shown()
            )),
        }
    }

    fn shown(&self) -> &Path {
        match self.dir.as_os_str().is_empty() {
            true => Path::new("."),
            false => &self.dir,
        }
    }

    fn place(&self, project: &Root, name: &Path) -> io::Result<PathBuf> {
        let path = self.dir.join(name);
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            &path
        };
        let place = project.path_inside(path)?;
        let top = project.path_inside(".")?;
        Ok(place.strip_prefix(top).map(Path::to_path_buf).unwrap_or_default())
    }

    /// Extends each of `names` by the path component `part`, expanding wildcards.
    fn next(
        &self,
        project: &Root,
        names: Vec<PathBuf>,
        part: &str,
        word: &str,
    ) -> Result<Vec<PathBuf>, String> {
        if !has_wildcards(part) {
            return Ok(names.into_iter().map(|name| name.join(part)).collect());
        }
        if part.contains("**") {
            return Err(format!(
                "{word:?}: `**` is not supported in a source path; copy the whole directory, or use `*` \
                 for each level"
            ));
        }
        let pattern = whole_path(&part.replace('{', "\\{").replace('}', "\\}"))?;
        let mut found = Vec::new();
        for name in names {
            let Ok(place) = self.place(project, &name) else {
                continue;
            };
            let entries = project.read_dir(Path::new("/").join(place)).unwrap_or_default();
            let fitting = entries
                .iter()
                .filter_map(|e| e.name.to_str())
                .filter(|n| pattern.is_match(n));
            found.extend(fitting.map(|entry| name.join(entry)));
        }
        found.sort();
        Ok(found)
    }
}

/// Returns the paths in `image` that match `source_pattern`, which is relative to the image's root.
pub fn in_image(image: &Root, word: &str) -> Result<Vec<Source>, String> {
    let mut names = vec![PathBuf::from("/")];
    for component in Path::new(word).components() {
        let Component::Normal(part) = component else {
            continue;
        };
        let text = part.to_string_lossy();
        if !has_wildcards(&text) {
            names.iter_mut().for_each(|name| name.push(part));
            continue;
        }
        let pattern = whole_path(&text.replace('{', "\\{").replace('}', "\\}"))?;
        let entries = names.iter().flat_map(|name| {
            let entries = image.read_dir(name).unwrap_or_default();
            entries.into_iter().map(move |entry| name.join(entry.name))
        });
        let fits = |path: &PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str());
            name.is_some_and(|name| pattern.is_match(name))
        };
        names = entries.filter(fits).collect();
        names.sort();
    }
    let found: Vec<Source> = names
        .into_iter()
        .filter_map(|name| followed(image, name))
        .collect();
    match found.is_empty() {
        true => Err(format!(
            "{word:?} not found in the source stage or image; check the path, which is relative to the root \
             of the `--from` source"
        )),
        false => Ok(found),
    }
}

/// Follows symlinks in the last component of `name` inside `image`.
fn followed(image: &Root, name: PathBuf) -> Option<Source> {
    let mut place = name.clone();
    for _ in 0..MAX_LINKS {
        match image.lstat(&place).ok()?.kind() {
            Kind::Symlink => place = place.parent()?.join(image.read_link(&place).ok()?),
            _ => return Some(Source { name, place }),
        }
    }
    None
}

fn has_wildcards(text: &str) -> bool {
    text.contains(['*', '?', '['])
}
