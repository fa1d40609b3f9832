//! Resolves the source paths of `COPY`, `ADD` and `RUN --mount` in a build context or an image.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use sys::fs::FileKind;
use sys::path::{ConfinedRootDir, is_escape_error};
use vagga_base::DEPLOY_FILE_SUFFIX;
use vagga_base::selection::{
    CompiledFileFilter, DockerignoreFile, FilteredDirWalkError, compile_path_glob, walk,
};

use super::context::DockerBuildContext;

static DEPLOY_FILES: LazyLock<DockerignoreFile> =
    LazyLock::new(|| DockerignoreFile::without_defaults(&format!("*{DEPLOY_FILE_SUFFIX}")));

/// Maximum number of symlinks to follow, which matches the kernel's limit.
const MAX_LINKS: u32 = 40;

/// A file or directory that a source pattern matched.
#[derive(Debug)]
pub struct ResolvedDockerCopySource {
    /// The path relative to the build context or image.
    pub name: PathBuf,
    /// The path relative to the project or image, with symlinks resolved.
    pub resolved_path: PathBuf,
    /// The path below the destination directory. It is empty if only a directory's contents are copied.
    pub copied_name: PathBuf,
    /// Selects the files below a directory.
    pub selection: CompiledFileFilter,
}

/// A path that matches the leading components of a source pattern.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PartialSourceMatch {
    name: PathBuf,
    resolved_path: PathBuf,
    is_dir: bool,
}

/// Finds the sources of one instruction.
pub struct DockerSourceFinder<'a> {
    /// The project directory, or the root of an image.
    pub root: &'a ConfinedRootDir,
    /// The build context, or `None` for an image.
    pub context: Option<&'a DockerBuildContext>,
    /// The patterns of `COPY --exclude`.
    pub exclude: &'a [String],
    /// Whether `COPY --parents` was specified.
    pub parents: bool,
}

impl<'a> DockerSourceFinder<'a> {
    pub fn new(root: &'a ConfinedRootDir, context: Option<&'a DockerBuildContext>) -> Self {
        DockerSourceFinder {
            root,
            context,
            exclude: &[],
            parents: false,
        }
    }

    /// Returns the paths that match `pattern`, sorted by name. As in Docker, only a path without wildcards
    /// must exist.
    pub fn find(&self, pattern: &str) -> Result<Vec<ResolvedDockerCopySource>, String> {
        let excluded = DockerignoreFile::without_defaults(&self.exclude.join("\n"));
        // `COPY --parents a/./b/c` keeps only the directories after the dot.
        let stripped = pattern
            .split_once("/./")
            .map_or(0, |(base, _)| normalize(base).iter().count());
        let mut matches = Vec::new();
        for found in self.expand(pattern)? {
            if self.has_selected_files(&found)? {
                matches.push(found);
            }
        }
        if matches.is_empty() && !has_wildcards(pattern) {
            return Err(self.not_found_message(pattern));
        }
        let mut sources = Vec::new();
        for found in matches {
            let copied_name: PathBuf = match (self.parents, found.is_dir) {
                (true, _) => found.name.iter().skip(stripped).collect(),
                (false, true) => PathBuf::new(),
                (false, false) => found.name.file_name().unwrap_or_default().into(),
            };
            let selection = self.selection(&found, Some((&excluded, &copied_name)))?;
            if selection.may_select_source(found.is_dir) {
                let PartialSourceMatch {
                    name, resolved_path, ..
                } = found;
                sources.push(ResolvedDockerCopySource {
                    name,
                    resolved_path,
                    copied_name,
                    selection,
                });
            }
        }
        Ok(sources)
    }

    pub fn not_found_message(&self, pattern: &str) -> String {
        match self.context {
            Some(context) if context.release.omits_untracked_files() => format!(
                "{pattern:?} is not in the build context {:?} of a release, which has only tracked files; check \
                 .dockerignore, and run `git add` or list the path under `include` in the deploy file",
                context.dir
            ),
            Some(context) => format!(
                "{pattern:?} is not in the build context {:?}, is excluded by .dockerignore, or is a build \
                 secret; check the path and .dockerignore",
                context.dir
            ),
            None => format!(
                "{pattern:?} not found in the source stage or image; check the path, which is relative to \
                 the root of the `--from` source"
            ),
        }
    }

    fn selection(
        &self,
        found: &PartialSourceMatch,
        extra: Option<(&DockerignoreFile, &PathBuf)>,
    ) -> Result<CompiledFileFilter, String> {
        let rules = self.context.into_iter().flat_map(|context| {
            [
                (&context.ignored, &found.name),
                (&context.secret_files, &found.resolved_path),
                (&context.release.omitted, &found.resolved_path),
            ]
        });
        // A changed production setting must not rebuild an image that has `COPY .`.
        let is_project = self.context.is_some() && found.resolved_path.as_os_str().is_empty();
        let deploy_files = is_project.then(|| (&*DEPLOY_FILES, &found.resolved_path));
        let filter = CompiledFileFilter::unless_ignored(rules.chain(deploy_files).chain(extra))?;
        Ok(match self.context {
            Some(context) => context.release.restrict(filter, &found.resolved_path),
            None => filter,
        })
    }

    /// An ignored directory is still part of the context if a `!` rule includes one of its files.
    fn has_selected_files(&self, found: &PartialSourceMatch) -> Result<bool, String> {
        let selection = self.selection(found, None)?;
        let mut is_selected = selection.may_select_source(false);
        if !is_selected {
            walk(self.root, &found.resolved_path, &selection, &mut |path, _| {
                is_selected |= !path.as_os_str().is_empty();
                Ok(())
            })
            .map_err(|e: FilteredDirWalkError| e.to_string())?;
        }
        Ok(is_selected)
    }

    fn expand(&self, pattern: &str) -> Result<Vec<PartialSourceMatch>, String> {
        let top = self.context.map_or(Path::new("/"), |context| &context.dir);
        let mut matches = vec![PartialSourceMatch {
            name: PathBuf::new(),
            resolved_path: self
                .resolve(top)
                .map_err(|e| format!("cannot read {top:?}: {e}"))?,
            is_dir: true,
        }];
        let path = normalize(pattern);
        let mut parts = path.iter().map(|part| part.to_string_lossy()).peekable();
        while let Some(part) = parts.next() {
            // Without `--parents`, Docker treats `**` like `*`.
            let is_recursive = self.parents && part == "**";
            let glob = has_wildcards(&part)
                .then(|| compile_path_glob(&part.replace('{', "\\{").replace('}', "\\}")));
            let glob = glob.transpose()?;
            let mut pending = std::mem::take(&mut matches);
            while let Some(parent) = pending.pop() {
                let Some(glob) = &glob else {
                    matches.extend(self.child(&parent, Path::new(&*part), true)?);
                    continue;
                };
                let entries = self.root.read_dir(Path::new("/").join(&parent.resolved_path));
                let is_last = parts.peek().is_none();
                for entry in entries.unwrap_or_default() {
                    let child = || self.child(&parent, Path::new(&entry.name), is_last);
                    if is_recursive && !is_last && entry.kind == FileKind::Dir {
                        pending.extend(child()?);
                    } else if !is_recursive && entry.name.to_str().is_some_and(|name| glob.is_match(name)) {
                        matches.extend(child()?);
                    }
                }
                matches.extend(is_recursive.then_some(parent));
            }
            matches.sort();
            matches.dedup();
        }
        Ok(matches)
    }

    /// Looks up `name` in `parent`. Returns `None` if the file is missing or ignored. A symlink that leaves the
    /// project is an error if `is_required` is set, and otherwise counts as missing.
    fn child(
        &self,
        parent: &PartialSourceMatch,
        name: &Path,
        is_required: bool,
    ) -> Result<Option<PartialSourceMatch>, String> {
        let mut child = PartialSourceMatch {
            name: parent.name.join(name),
            resolved_path: parent.resolved_path.join(name),
            is_dir: false,
        };
        let selection = self.selection(&child, None)?;
        if !selection.may_select_source(true) {
            return Ok(None);
        }
        let kind_of = |path: &Path| self.root.lstat(path).ok().map(|stat| stat.kind());
        let mut kind = kind_of(&child.resolved_path);
        if kind == Some(FileKind::Symlink) {
            child.resolved_path = match self.resolve(&child.resolved_path) {
                Ok(path) => path,
                Err(e) if is_escape_error(&e) && is_required && selection.may_select_source(false) => {
                    return Err(format!(
                        "{:?} points outside the project; copy the files that the build needs into the build \
                         context",
                        child.name
                    ));
                }
                Err(_) => return Ok(None),
            };
            kind = kind_of(&child.resolved_path);
        }
        child.is_dir = kind == Some(FileKind::Dir);
        Ok(kind.and(Some(child)))
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        match self.context {
            Some(_) => super::context::resolve_in_project(self.root, path),
            None => follow_symlinks(self.root, path),
        }
    }
}

/// Follows symlinks in the last component of `path` inside `image`. The result need not exist.
pub fn follow_symlinks(image: &ConfinedRootDir, path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_path_buf();
    for _ in 0..MAX_LINKS {
        match image.read_link(&path) {
            Ok(target) => path = path.parent().unwrap_or(Path::new("/")).join(target),
            Err(_) => return Ok(path),
        }
    }
    Err(io::Error::from_raw_os_error(libc::ELOOP))
}

/// Returns `path` as a relative path without `.` and `..`. As in Docker, `..` stops at the top directory.
pub fn normalize(path: impl AsRef<Path>) -> PathBuf {
    let absolute = sys::path::normalize(&Path::new("/").join(path));
    absolute.iter().skip(1).collect()
}

pub fn has_wildcards(text: &str) -> bool {
    text.contains(['*', '?', '['])
}
