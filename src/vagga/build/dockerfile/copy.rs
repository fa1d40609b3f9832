//! Implements the Dockerfile instructions `COPY`, `ADD` and `WORKDIR`.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Component, Path, PathBuf};

use crate::sys::fs::{
    copy_selected, CopyFilterDecision, CopyPermissionPolicy, DirTreeCopyOptions, FileKind, FileStatMetadata,
};
use crate::sys::path::ConfinedRootDir;
use crate::vagga::account::ImageUserAccount;
use crate::vagga::archive::ArchiveUnpackOptions;
use crate::vagga::build::builder::ImageBuilder;
use crate::vagga::build::step::archives::unpack;
use crate::vagga::build::step::files::copy::{warn_about_skipped, FIXED_TIME};
use crate::vagga::dockerfile::context::{find_in_image, DockerBuildContext, ResolvedDockerCopySource};
use crate::vagga::dockerfile::instruction::DockerfileCopyInstruction;
use crate::vagga::failure::{IoErrorContextExt, VaggaError};
use crate::vagga::selection::{is_transient, walk, CompiledFileFilter, FilteredDirWalkError};
use crate::vagga::version::tree::{FileAttributesToHash, FileTreeToHash};
use crate::vagga::version::{VersionHashError, VersionHashInputEncoder};

/// Permission bits (write access for group and others) that are cleared on files copied from the project.
/// Otherwise the image would depend on the umask of the user who checked out the project.
const UMASK: u32 = 0o022;
/// File extensions of the archives that `ADD` unpacks.
const ARCHIVE_EXTENSIONS: [&str; 8] = [
    ".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tbz2", ".tar.xz", ".txz", ".tar.zst",
];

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
    for source in copy.sources.iter().filter(|source| !is_url(source)) {
        hash_source(e, source, context, &copy.exclude)?;
    }
    Ok(())
}

/// Adds the files that match one source pattern of an instruction to the container's version hash, which
/// determines when the image is rebuilt.
pub fn hash_source(
    e: &mut VersionHashInputEncoder,
    pattern: &str,
    context: &DockerBuildContext,
    exclude: &[String],
) -> Result<(), VersionHashError> {
    let project = e.project_root()?;
    for source in context
        .find(&project, pattern)
        .map_err(VersionHashError::failed)?
    {
        let selection = context
            .selection(&source, exclude)
            .map_err(VersionHashError::failed)?;
        let tree = FileTreeToHash {
            root: &project,
            source: &source.resolved_path,
            hashed_path: source.name.clone(),
            attributes: FileAttributesToHash::ModeAndOwner {
                umask: Some(UMASK),
                uid: Some(0),
                gid: Some(0),
            },
        };
        tree.hash(e, &selection)?;
    }
    Ok(())
}

fn is_url(source: &str) -> bool {
    ["http://", "https://", "git@", "ssh://", "git://"]
        .iter()
        .any(|scheme| source.starts_with(scheme))
}

/// The destination path and owner of a `COPY` or `ADD` instruction.
struct DockerfileCopyDestination {
    path: PathBuf,
    /// Whether the instruction requires the destination `path` to be a directory, regardless of what
    /// currently exists at that path.
    is_dir: bool,
    uid: u32,
    gid: u32,
}

impl DockerfileCopyDestination {
    /// Returns the destination path for a source file called `name`.
    fn path_for(&self, root: &ConfinedRootDir, name: &OsString) -> PathBuf {
        let is_dir = || {
            root.stat(&self.path)
                .is_ok_and(|stat| stat.kind() == FileKind::Dir)
        };
        if self.is_dir || is_dir() {
            self.path.join(name)
        } else {
            self.path.clone()
        }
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
    let account = ImageUserAccount::find(&b.root, &b.state.startup.user).map_err(VaggaError::new)?;
    make_dir(&b.root, &path, account.uid, account.gid)?;
    b.state.startup.work_dir = path.to_string_lossy().into_owned();
    Ok(())
}

/// Resolves the Dockerfile path `text` against `dir` to a normalized absolute path. Fails for paths under
/// `/work`, where vagga mounts the project.
pub fn absolute_path(dir: &str, text: &str) -> Result<PathBuf, VaggaError> {
    let mut path = PathBuf::from("/");
    for component in Path::new("/").join(dir).join(text).components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::ParentDir => drop(path.pop()),
            _ => {}
        }
    }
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
    expand_word: &dyn Fn(&ImageBuilder, &str) -> Result<String, VaggaError>,
    expand_heredoc: &dyn Fn(&ImageBuilder, &str) -> Result<String, VaggaError>,
) -> Result<(), VaggaError> {
    let text = expand_word(b, &copy.target)?;
    let owner = match &copy.owner {
        Some(owner) => resolve_owner(&b.root, &expand_word(b, owner)?)?,
        None => (0, 0),
    };
    let has_multiple_sources = copy.sources.len() + copy.documents.len() > 1;
    let target = DockerfileCopyDestination {
        path: absolute_path(&b.state.startup.work_dir, &text)?,
        is_dir: has_multiple_sources
            || text.ends_with('/')
            || matches!(text.as_str(), "." | "..")
            || text.ends_with("/."),
        uid: owner.0,
        gid: owner.1,
    };
    for inline in &copy.documents {
        let path = target.path_for(&b.root, &inline.name.clone().into());
        let content = if inline.expands {
            expand_heredoc(b, &inline.content)?
        } else {
            inline.content.clone()
        };
        write(b, &target, &path, content.as_bytes(), copy.mode.unwrap_or(0o644))?;
    }
    for source in &copy.sources {
        match (is_url(source), &copy.from) {
            (true, _) => fetch(b, copy, source, &target)?,
            (false, Some(container)) => from_container(b, copy, container, source, &target)?,
            (false, None) => from_context(b, copy, context, source, &target)?,
        }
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
        .and_then(|()| b.root.chmod(path, mode))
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
    let path = target.path_for(&b.root, &name.into());
    write(b, target, &path, &content, copy.mode.unwrap_or(0o600))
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
    let sources = find_in_image(&root, pattern).map_err(VaggaError::new)?;
    let options = DirTreeCopyOptions {
        uid: Some(target.uid),
        gid: Some(target.gid),
        ignore_chown_errors: true,
        ..DirTreeCopyOptions::default()
    };
    let selection = CompiledFileFilter::from_rules(&[]).map_err(VaggaError::new)?;
    for source in sources {
        copy_source(b, copy, (&root, &source, &selection), target, &options)?;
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
        times: Some(FIXED_TIME),
        skip_xattrs: true,
        reject_special_files: true,
        ..DirTreeCopyOptions::default()
    };
    for source in context.find(&project, pattern).map_err(VaggaError::new)? {
        let name = source.name.to_string_lossy().into_owned();
        if copy.is_add
            && ARCHIVE_EXTENSIONS
                .iter()
                .any(|extension| name.ends_with(extension))
        {
            target.make_dir(&b.root, &target.path)?;
            let file = b.project.resolve_path(&source.resolved_path)?;
            unpack::tar(b, &file, &target.path, &ArchiveUnpackOptions::default())?;
            continue;
        }
        let selection = context
            .selection(&source, &copy.exclude)
            .map_err(VaggaError::new)?;
        copy_source(b, copy, (&project, &source, &selection), target, &options)?;
    }
    Ok(())
}

/// Copies one source to the destination. For a directory, copies its contents.
fn copy_source(
    b: &mut ImageBuilder,
    copy: &DockerfileCopyInstruction,
    (from, source, selection): (&ConfinedRootDir, &ResolvedDockerCopySource, &CompiledFileFilter),
    target: &DockerfileCopyDestination,
    options: &DirTreeCopyOptions,
) -> Result<(), VaggaError> {
    let stat = from
        .lstat(&source.resolved_path)
        .with_path("read", &source.name)?;
    let is_dir = stat.kind() == FileKind::Dir;
    let path = match (copy.parents, is_dir) {
        (true, _) => target.path.join(&source.name),
        (false, true) => target.path.clone(),
        (false, false) => target.path_for(&b.root, &source.name.file_name().unwrap_or_default().into()),
    };
    if is_dir {
        target.make_dir(&b.root, &path)?
    } else {
        target.make_dir(&b.root, path.parent().unwrap_or(Path::new("/")))?
    }
    let mut select = |path: &Path, stat: &FileStatMetadata| {
        if options.reject_special_files && is_transient(path, stat) {
            return Ok(CopyFilterDecision::NONE);
        }
        let decision = selection.decide(&path.to_string_lossy(), stat.kind() == FileKind::Dir);
        Ok(CopyFilterDecision {
            select: decision.select,
            descend: decision.descend,
        })
    };
    let stats = copy_selected(from, &source.resolved_path, &b.root, &path, options, &mut select)
        .map_err(|e| VaggaError::io(&format!("copy {:?} to", source.name), &path, &e))?;
    warn_about_skipped(b, &stats);
    match copy.mode {
        Some(mode) => set_mode(b, (from, source, selection), &path, mode),
        None => Ok(()),
    }
}

fn set_mode(
    b: &ImageBuilder,
    (from, source, selection): (&ConfinedRootDir, &ResolvedDockerCopySource, &CompiledFileFilter),
    path: &Path,
    mode: u32,
) -> Result<(), VaggaError> {
    walk(from, &source.resolved_path, selection, &mut |relative, stat| {
        let copied = if relative.as_os_str().is_empty() {
            path.to_path_buf()
        } else {
            path.join(relative)
        };
        match stat.kind() {
            FileKind::Symlink => Ok(()),
            _ => b
                .root
                .chmod(&copied, mode)
                .map_err(|error| FilteredDirWalkError { path: copied, error }),
        }
    })
    .map_err(|e: FilteredDirWalkError| {
        VaggaError::new(format!(
            "cannot set permissions of {:?} in the image: {}; remove `--chmod` to keep \
         the permissions of the source files",
            e.path, e.error
        ))
    })
}
