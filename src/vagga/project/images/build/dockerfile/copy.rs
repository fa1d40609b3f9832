//! Implements the Dockerfile instructions `COPY`, `ADD` and `WORKDIR`.

use std::io::Write;
use std::path::{Path, PathBuf};

use sys::fs::{
    CopyFilterDecision, CopyPermissionPolicy, DirTreeCopyOptions, DirTreeCopyStats, FileKind,
    FileStatMetadata, copy_selected,
};
use sys::path::ConfinedRootDir;
use vagga_base::archive::{ArchiveUnpackOptions, UnpackedFileOwnership, decompress, is_tar};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::selection::{FilteredDirWalkError, is_transient, walk};

use super::{DockerVariableExpander, git_history};
use crate::container::account::ImageUserAccount;
use crate::dockerfile::context::DockerBuildContext;
use crate::dockerfile::context_source::ContextSource;
use crate::dockerfile::flag_value::{DockerfileFlagValue, apply_chmod};
use crate::dockerfile::instruction::DockerfileCopyInstruction;
use crate::dockerfile::sources::{
    DockerSourceFinder, ResolvedDockerCopySource, follow_symlinks, has_wildcards, normalize,
};
use crate::images::build::builder::ImageBuilder;
use crate::images::build::incremental_copy;
use crate::images::build::reproducibility::DOCKERFILE_COPY_TIME;
use crate::images::build::step::archives::unpack;
use crate::images::build::step::files::copy::warn_about_skipped;
use crate::images::version::tree::{FileAttributesToHash, FileTreeToHash};
use crate::images::version::{VersionHashError, VersionHashInputEncoder};

/// Permission bits (write access for group and others) that are cleared on files copied from the project.
/// Otherwise the image would depend on the umask of the user who checked out the project.
const UMASK: u32 = 0o022;

/// Adds the names, contents and executable bits of the files that the instruction `copy` reads to the
/// container's version hash, which determines when the image is rebuilt.
pub fn hash(
    e: &mut VersionHashInputEncoder,
    copy: &DockerfileCopyInstruction,
    context: &DockerBuildContext,
) -> Result<(), VersionHashError> {
    if let Some(container) = &copy.from {
        return e.container_steps(container);
    }
    super::downloads::hash(e, copy);
    let project = e.project_root()?;
    for source in copy.sources.iter().filter(|source| !is_url(source)) {
        let finder = source_finder(copy, &project, Some(context));
        hash_source(e, &ContextSource::of_copy(copy, context, source), &finder)?;
    }
    Ok(())
}

/// Adds the files that match one source pattern of an instruction to the container's version hash, which
/// determines when the image is rebuilt.
pub fn hash_source(
    e: &mut VersionHashInputEncoder,
    source: &ContextSource,
    finder: &DockerSourceFinder,
) -> Result<(), VersionHashError> {
    for (file, production) in source.env_files() {
        e.path("production file", &file.copied_name);
        e.field("identity", &production.identity);
    }
    for (file, _) in source.git_dirs() {
        e.path("git directory", &file.copied_name);
    }
    if source.is_generated() {
        return Ok(());
    }
    for source in finder.find(source.pattern).map_err(VersionHashError::failed)? {
        let tree = FileTreeToHash {
            root: finder.root,
            source: &source.resolved_path,
            hashed_path: source.name.clone(),
            uses_digests: true,
            attributes: FileAttributesToHash::ModeAndOwner {
                umask: Some(UMASK),
                uid: Some(0),
                gid: Some(0),
            },
        };
        tree.hash(e, &source.selection).map_err(|error| match error {
            VersionHashError::Failed(failure) => {
                VersionHashError::Failed(failure.with_hint(exclusion_hint(finder, &source)))
            }
            other => other,
        })?;
    }
    Ok(())
}

/// Returns the hint for a source that cannot be hashed.
fn exclusion_hint(finder: &DockerSourceFinder, source: &ResolvedDockerCopySource) -> String {
    let fix = match (finder.context, first_unreadable(finder.root, source)) {
        (Some(context), Some(path)) => context.exclusion_hint(&path),
        _ => "add it to .dockerignore".into(),
    };
    format!("if the image does not need this path, such as the directory of a database, {fix}")
}

/// Returns the first entry of `source` that cannot be copied, relative to the build context.
fn first_unreadable(root: &ConfinedRootDir, source: &ResolvedDockerCopySource) -> Option<PathBuf> {
    let top = &source.resolved_path;
    let result = walk(root, top, &source.selection, &mut |relative, stat| {
        let path: PathBuf = top.iter().chain(relative).collect();
        let opened = match stat.kind() {
            FileKind::Dir | FileKind::Symlink => Ok(()),
            FileKind::File => root.open_read(&path).map(drop),
            _ => Err(std::io::ErrorKind::Unsupported.into()),
        };
        opened.map_err(|error| FilteredDirWalkError { path, error })
    });
    Some(source.name.join(result.err()?.path.strip_prefix(top).ok()?))
}

pub fn source_finder<'a>(
    copy: &'a DockerfileCopyInstruction,
    root: &'a ConfinedRootDir,
    context: Option<&'a DockerBuildContext>,
) -> DockerSourceFinder<'a> {
    DockerSourceFinder {
        root,
        context,
        exclude: &copy.exclude,
        parents: copy.parents,
    }
}

pub fn is_url(source: &str) -> bool {
    ["http://", "https://", "git@", "ssh://", "git://"]
        .iter()
        .any(|scheme| source.starts_with(scheme))
}

/// The destination path, owner and permissions of a `COPY` or `ADD` instruction.
struct DockerfileCopyDestination {
    path: PathBuf,
    /// Whether the instruction requires the destination `path` to be a directory, regardless of what
    /// currently exists at that path.
    is_dir: bool,
    uid: u32,
    gid: u32,
    /// The expanded and validated value of `--chmod`.
    chmod: Option<String>,
}

impl DockerfileCopyDestination {
    /// Returns the destination path for a source file called `name`. A destination that is a symlink is
    /// followed.
    fn path_for(&self, root: &ConfinedRootDir, name: impl AsRef<Path>) -> Result<PathBuf, VaggaError> {
        let is_dir = || {
            root.stat(&self.path)
                .is_ok_and(|stat| stat.kind() == FileKind::Dir)
        };
        if self.is_dir || is_dir() {
            Ok(self.path.join(name))
        } else {
            follow_symlinks(root, &self.path).with_path("resolve", &self.path)
        }
    }

    /// Applies `--chmod` to the permission bits `original`.
    fn mode(&self, original: u32, is_dir: bool) -> u32 {
        let changed = self
            .chmod
            .as_ref()
            .and_then(|change| apply_chmod(change, original, is_dir));
        changed.unwrap_or(original)
    }

    /// Creates `dir` and its missing parents, owned by the owner of the copied files.
    fn make_dir(&self, root: &ConfinedRootDir, dir: &Path) -> Result<(), VaggaError> {
        make_dir(root, dir, self.uid, self.gid)
    }
}

/// Creates `dir` and its missing parents, owned by `uid` and `gid`.
pub fn make_dir(root: &ConfinedRootDir, dir: &Path, uid: u32, gid: u32) -> Result<(), VaggaError> {
    let all: Vec<&Path> = dir.ancestors().collect();
    let missing: Vec<&Path> = all
        .into_iter()
        .rev()
        .filter(|dir| root.stat(dir).is_err())
        .collect();
    super::super::finish::ensure_dir(root, dir)?;
    for created in missing.into_iter().filter(|_| (uid, gid) != (0, 0)) {
        root.chown(created, uid, gid)
            .with_path("change the owner of", created)?;
    }
    Ok(())
}

/// Implements `WORKDIR`, which sets the working directory of later instructions and of the image's command.
pub fn set_work_dir(b: &mut ImageBuilder, dir: &str) -> Result<(), VaggaError> {
    let path = absolute_path(&b.state.startup.work_dir, dir)?;
    // The user may be created later. Until then, new directories belong to root.
    let account = ImageUserAccount::find(&b.root, &b.state.startup.user);
    let (uid, gid) = account.map_or((0, 0), |account| (account.uid, account.gid));
    make_dir(&b.root, &path, uid, gid)?;
    b.state.startup.work_dir = path.to_string_lossy().into_owned();
    Ok(())
}

/// Resolves the Dockerfile path `text` against `dir` to a normalized absolute path. Fails for paths under
/// `/work`, where vagga mounts the project.
pub fn absolute_path(dir: &str, text: &str) -> Result<PathBuf, VaggaError> {
    let path = Path::new("/").join(normalize(Path::new(dir).join(text)));
    if path.starts_with("/work") {
        return Err(
            VaggaError::new("/work is reserved: vagga mounts the project there")
                .with_hint("use another directory in the Dockerfile, such as /app"),
        );
    }
    Ok(path)
}

/// Executes a `COPY` or `ADD` instruction. `expand_word` and `expand_heredoc` substitute variables in
/// arguments and here-documents.
pub fn copy(
    b: &mut ImageBuilder,
    copy: &DockerfileCopyInstruction,
    context: &DockerBuildContext,
    expand_word: DockerVariableExpander,
    expand_heredoc: DockerVariableExpander,
) -> Result<(), VaggaError> {
    let text = expand_word(b, &copy.target)?;
    let owner = match &copy.owner {
        Some(owner) => resolve_owner(&b.root, &expand_word(b, owner)?)?,
        None => (0, 0),
    };
    let chmod = match &copy.mode {
        Some(DockerfileFlagValue::Number(mode)) => Some(format!("{mode:o}")),
        Some(DockerfileFlagValue::Text(text)) => Some(expand_word(b, text)?),
        None => None,
    };
    if let Some(text) = chmod
        .as_ref()
        .filter(|text| apply_chmod(text, 0, false).is_none())
    {
        return Err(VaggaError::new(format!(
            "--chmod={text}: expected a mode such as 755 or u+x"
        )));
    }
    // `COPY default.conf local.conf* /app.conf` names an optional replacement for a single file.
    let required_sources = copy
        .sources
        .iter()
        .filter(|source| is_url(source) || !has_wildcards(source));
    let has_multiple_sources = required_sources.count() + copy.documents.len() > 1;
    let target = DockerfileCopyDestination {
        path: absolute_path(&b.state.startup.work_dir, &text)?,
        is_dir: has_multiple_sources
            || text.ends_with('/')
            || matches!(text.as_str(), "." | "..")
            || text.ends_with("/."),
        uid: owner.0,
        gid: owner.1,
        chmod,
    };
    for inline in &copy.documents {
        let path = target.path_for(&b.root, &inline.name)?;
        let content = if inline.expands {
            expand_heredoc(b, &inline.content)?
        } else {
            inline.content.clone()
        };
        write(b, &target, &path, content.as_bytes(), 0o644)?;
    }
    for source in &copy.sources {
        let source = &if copy.has_image_variables {
            expand_word(b, source)?
        } else {
            source.clone()
        };
        match (is_url(source), &copy.from) {
            (true, _) => fetch(b, copy, source, &target)?,
            (false, Some(container)) => from_container(b, copy, container, source, &target)?,
            (false, None) => {
                let source = ContextSource::of_copy(copy, context, source);
                if !source.is_generated() {
                    from_context(b, copy, context, source.pattern, &target)?;
                }
                add_generated(b, copy, &source, &target)?;
            }
        }
    }
    Ok(())
}

/// Writes the production files that `source` selects, and records where later commands find the git history.
fn add_generated(
    b: &mut ImageBuilder,
    copy: &DockerfileCopyInstruction,
    source: &ContextSource,
    target: &DockerfileCopyDestination,
) -> Result<(), VaggaError> {
    for (file, production) in source.env_files() {
        let path = match file.is_direct && !copy.parents {
            true => target.path_for(&b.root, &file.copied_name)?,
            false => target.path.join(&file.copied_name),
        };
        write(
            b,
            target,
            &path,
            production.text_for(b.storage.is_private)?,
            0o644,
        )?;
    }
    for (file, checkout) in source.git_dirs() {
        let path = match file.is_direct && !copy.parents {
            true => target.path.clone(),
            false => target.path.join(&file.copied_name),
        };
        if file.is_direct {
            target.make_dir(&b.root, path.parent().unwrap_or(&path))?;
        }
        b.state
            .docker
            .get_or_insert_default()
            .git_links
            .insert(path, checkout.clone());
    }
    Ok(())
}

fn resolve_owner(root: &ConfinedRootDir, text: &str) -> Result<(u32, u32), VaggaError> {
    let account = ImageUserAccount::find(root, text)
        .map_err(|reason| VaggaError::new(format!("--chown={text}: {reason}")))?;
    // As in Docker, a numeric user ID in `--chown` without a group is also used as the group ID.
    let gid = match text.parse() {
        Ok(uid) => uid,
        Err(_) => account.gid,
    };
    Ok((account.uid, gid))
}

fn write(
    b: &mut ImageBuilder,
    target: &DockerfileCopyDestination,
    path: &Path,
    content: &[u8],
    mode: u32,
) -> Result<(), VaggaError> {
    target.make_dir(&b.root, path.parent().unwrap_or(Path::new("/")))?;
    b.root.remove_all(path).with_path("replace", path)?;
    let written = b
        .root
        .create(path, 0o600)
        .and_then(|mut file| file.write_all(content));
    written
        .and_then(|()| b.root.chown(path, target.uid, target.gid))
        .and_then(|()| b.root.chmod(path, target.mode(mode, false)))
        .with_path("write", path)
}

fn fetch(
    b: &mut ImageBuilder,
    copy: &DockerfileCopyInstruction,
    url: &str,
    target: &DockerfileCopyDestination,
) -> Result<(), VaggaError> {
    let name = url
        .split(['?', '#'])
        .next()
        .and_then(|path| path.rsplit('/').next());
    let name = name.filter(|name| !name.is_empty() && url.starts_with("http"));
    let Some(name) = name.filter(|name| !name.ends_with(".git")) else {
        let text = format!("{url}: adding a Git repository is not supported");
        return Err(
            VaggaError::new(text).with_hint("use `RUN git clone`, or clone the repository into the project")
        );
    };
    let file = b.fetch(&[url.to_string()], copy.sha256.as_deref())?;
    let content = std::fs::read(&file).with_path("read", &file)?;
    let path = target.path_for(&b.root, name)?;
    write(b, target, &path, &content, 0o600)
}

fn from_container(
    b: &mut ImageBuilder,
    copy: &DockerfileCopyInstruction,
    container: &str,
    pattern: &str,
    target: &DockerfileCopyDestination,
) -> Result<(), VaggaError> {
    let image = b.image(container)?;
    let _image_guard = b.storage.use_image(&image);
    let root = ConfinedRootDir::open(image.root()).with_path("open", image.root())?;
    let sources = source_finder(copy, &root, None)
        .find(pattern)
        .map_err(VaggaError::new)?;
    let options = DirTreeCopyOptions {
        uid: copy.owner.is_some().then_some(target.uid),
        gid: copy.owner.is_some().then_some(target.gid),
        ignore_chown_errors: true,
        overwrite_dir_attributes: true,
        ..DirTreeCopyOptions::default()
    };
    for source in sources {
        copy_source(b, copy, &root, &source, target, &options)?;
        for (path, checkout) in git_history::links_below(&image.dir, &source.resolved_path) {
            let path = target.path.join(&source.copied_name).join(path);
            b.state
                .docker
                .get_or_insert_default()
                .git_links
                .insert(path, checkout);
        }
    }
    Ok(())
}

fn from_context(
    b: &mut ImageBuilder,
    copy: &DockerfileCopyInstruction,
    context: &DockerBuildContext,
    pattern: &str,
    target: &DockerfileCopyDestination,
) -> Result<(), VaggaError> {
    let project = ConfinedRootDir::open(&b.project.root).with_path("open", &b.project.root)?;
    let options = DirTreeCopyOptions {
        mode: CopyPermissionPolicy::Umask(UMASK),
        uid: Some(target.uid),
        gid: Some(target.gid),
        ignore_chown_errors: true,
        overwrite_dir_attributes: true,
        times: Some(DOCKERFILE_COPY_TIME),
        skip_xattrs: true,
        reject_special_files: true,
        ..DirTreeCopyOptions::default()
    };
    let sources = source_finder(copy, &project, Some(context)).find(pattern);
    for source in sources.map_err(VaggaError::new)? {
        let is_archive = || {
            project
                .open_read(&source.resolved_path)
                .and_then(decompress)
                .is_ok_and(is_tar)
        };
        if copy.is_add && is_archive() {
            target.make_dir(&b.root, &target.path)?;
            let file = b.project.resolve_path(&source.resolved_path)?;
            let options = ArchiveUnpackOptions {
                owners: UnpackedFileOwnership::KeepWherePossible,
                is_layer: true,
                ..ArchiveUnpackOptions::default()
            };
            unpack::tar(b, &file, &target.path, &options)?;
        } else {
            copy_source(b, copy, &project, &source, target, &options)?;
        }
    }
    Ok(())
}

/// Copies one source to the destination. For a directory, copies its contents.
fn copy_source(
    b: &mut ImageBuilder,
    copy: &DockerfileCopyInstruction,
    from: &ConfinedRootDir,
    source: &ResolvedDockerCopySource,
    target: &DockerfileCopyDestination,
    options: &DirTreeCopyOptions,
) -> Result<(), VaggaError> {
    if source.copied_name.as_os_str().is_empty() {
        target.make_dir(&b.root, &target.path)?;
        let path = follow_symlinks(&b.root, &target.path).with_path("resolve", &target.path)?;
        let before = b.root.stat(&path).with_path("read", &path)?;
        copy_files(b, from, source, &path, target, options)?;
        // Subdirectories get the attributes of their sources, but the destination itself keeps its own.
        let restored = b
            .root
            .chown(&path, before.uid, before.gid)
            .and_then(|()| b.root.chmod(&path, before.permissions()));
        return restored.with_path("restore the attributes of", &path);
    }
    let path = if copy.parents {
        target.path.join(&source.copied_name)
    } else {
        target.path_for(&b.root, &source.copied_name)?
    };
    target.make_dir(&b.root, path.parent().unwrap_or(Path::new("/")))?;
    copy_files(b, from, source, &path, target, options)
}

/// Copies the selected files of `source` to `path`, and applies `--chmod` to them.
fn copy_files(
    b: &mut ImageBuilder,
    from: &ConfinedRootDir,
    source: &ResolvedDockerCopySource,
    path: &Path,
    target: &DockerfileCopyDestination,
    options: &DirTreeCopyOptions,
) -> Result<(), VaggaError> {
    // `--chmod` changes the copies in place, so they must not be hard links.
    if target.chmod.is_none() {
        let select = &mut entry_filter(source, options);
        let stats = incremental_copy::copy(b, Some(from), &source.resolved_path, path, options, select);
        warn_about_skipped(b, &stats.with_path(&format!("copy {:?} to", source.name), path)?);
        return Ok(());
    }
    let stats = copy_selection(from, source, &b.root, path, options)?;
    warn_about_skipped(b, &stats);
    walk(
        from,
        &source.resolved_path,
        &source.selection,
        &mut |relative, stat| {
            let copied: PathBuf = path.iter().chain(relative).collect();
            let mode = target.mode(options.mode.apply(stat), stat.kind() == FileKind::Dir);
            match stat.kind() {
                FileKind::Symlink => Ok(()),
                _ => b
                    .root
                    .chmod(&copied, mode)
                    .map_err(|error| FilteredDirWalkError { path: copied, error }),
            }
        },
    )
    .map_err(|e: FilteredDirWalkError| {
        VaggaError::new(format!(
            "cannot set permissions of {:?} in the image: {}; remove `--chmod` to keep \
         the permissions of the source files",
            e.path, e.error
        ))
    })
}

/// Copies the selected files of `source` to `path` inside `to`.
pub fn copy_selection(
    from: &ConfinedRootDir,
    source: &ResolvedDockerCopySource,
    to: &ConfinedRootDir,
    path: &Path,
    options: &DirTreeCopyOptions,
) -> Result<DirTreeCopyStats, VaggaError> {
    copy_selected(
        from,
        &source.resolved_path,
        to,
        path,
        options,
        &mut entry_filter(source, options),
    )
    .with_path(&format!("copy {:?} to", source.name), path)
}

fn entry_filter<'a>(
    source: &'a ResolvedDockerCopySource,
    options: &'a DirTreeCopyOptions,
) -> impl FnMut(&Path, &FileStatMetadata) -> std::io::Result<CopyFilterDecision> + 'a {
    |path, stat| {
        if options.reject_special_files && is_transient(path, stat) {
            return Ok(CopyFilterDecision::NONE);
        }
        let decision = source
            .selection
            .decide(&path.to_string_lossy(), stat.kind() == FileKind::Dir);
        Ok(CopyFilterDecision {
            select: decision.select,
            descend: decision.descend,
        })
    }
}
