//! Implements the Dockerfile instructions `COPY`, `ADD` and `WORKDIR`.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Component, Path, PathBuf};

use crate::sys::fs::{copy_selected, CopyOptions, Kind, Mode, Stat, Verdict};
use crate::sys::path::Root;
use crate::vagga::account::Account;
use crate::vagga::archive::Options;
use crate::vagga::build::builder::Builder;
use crate::vagga::build::step::archives::unpack;
use crate::vagga::build::step::files::copy::{report, FIXED_TIME};
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::selection::{is_passing, walk, Selection, WalkError};
use crate::vagga::version::tree::{Attributes, Tree};
use crate::vagga::version::{Encoder, VersionError};

use super::context::{in_image, Context, Source};
use super::instruction::Copy;

/// Permission bits that are cleared on files copied from the project, because their values depend on who made
/// the checkout.
const UMASK: u32 = 0o022;
/// File extensions of the archives that `ADD` unpacks.
const ARCHIVES: [&str; 8] = [
    ".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tbz2", ".tar.xz", ".txz", ".tar.zst",
];

/// Adds the names, contents and executable bits of the files that `copy` reads to the version hash.
pub fn hash(e: &mut Encoder, copy: &Copy, context: &Context) -> Result<(), VersionError> {
    if let Some(container) = &copy.from {
        return e.steps_of(container);
    }
    for word in copy.sources.iter().filter(|word| !is_address(word)) {
        hash_word(e, word, context, &copy.exclude)?;
    }
    Ok(())
}

/// Adds the files that match one source pattern to the version hash.
pub fn hash_word(
    e: &mut Encoder,
    word: &str,
    context: &Context,
    exclude: &[String],
) -> Result<(), VersionError> {
    let project = e.project_root()?;
    for source in context.find(&project, word).map_err(VersionError::failed)? {
        let selection = context
            .selection(&source, exclude)
            .map_err(VersionError::failed)?;
        let tree = Tree {
            root: &project,
            source: &source.place,
            shown: source.name.clone(),
            attributes: Attributes::Result {
                umask: Some(UMASK),
                uid: Some(0),
                gid: Some(0),
            },
        };
        tree.hash(e, &selection)?;
    }
    Ok(())
}

fn is_address(word: &str) -> bool {
    ["http://", "https://", "git@", "ssh://", "git://"]
        .iter()
        .any(|scheme| word.starts_with(scheme))
}

/// The destination path and owner of a `COPY` or `ADD` instruction.
struct Target {
    path: PathBuf,
    /// Whether the instruction requires `path` to be a directory, regardless of what exists there.
    is_dir: bool,
    uid: u32,
    gid: u32,
}

impl Target {
    /// Returns the destination path for a source file called `name`.
    fn of(&self, root: &Root, name: &OsString) -> PathBuf {
        let is_dir = || root.stat(&self.path).is_ok_and(|stat| stat.kind() == Kind::Dir);
        match self.is_dir || is_dir() {
            true => self.path.join(name),
            false => self.path.clone(),
        }
    }

    /// Creates `dir` and its missing parents, owned by the owner of the copied files.
    fn make_dir(&self, root: &Root, dir: &Path) -> Result<(), Failure> {
        make_dir(root, dir, self.uid, self.gid)
    }
}

/// Creates `dir` and its missing parents, owned by `uid` and `gid`.
pub fn make_dir(root: &Root, dir: &Path, uid: u32, gid: u32) -> Result<(), Failure> {
    let all: Vec<&Path> = dir.ancestors().collect();
    let missing: Vec<&Path> = all
        .into_iter()
        .rev()
        .filter(|dir| root.stat(dir).is_err())
        .collect();
    super::super::finish::ensure_dir(root, dir)?;
    for made in missing.into_iter().filter(|_| (uid, gid) != (0, 0)) {
        root.chown(made, uid, gid).at("change the owner of", made)?;
    }
    Ok(())
}

/// Implements `WORKDIR`, which sets the working directory of later instructions and of the image's command.
pub fn enter(b: &mut Builder, dir: &str) -> Result<(), Failure> {
    let path = absolute(&b.state.startup.work_dir, dir)?;
    let account = Account::find(&b.root, &b.state.startup.user).map_err(Failure::new)?;
    make_dir(&b.root, &path, account.uid, account.gid)?;
    b.state.startup.work_dir = path.to_string_lossy().into_owned();
    Ok(())
}

/// Resolves the Dockerfile path `text` against `dir` to a normalized absolute path. Fails for paths under
/// `/work`, where vagga mounts the project.
pub fn absolute(dir: &str, text: &str) -> Result<PathBuf, Failure> {
    let mut path = PathBuf::from("/");
    for component in Path::new("/").join(dir).join(text).components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::ParentDir => drop(path.pop()),
            _ => {}
        }
    }
    if path.starts_with("/work") {
        return Err(Failure::new("/work is reserved: vagga mounts the project there")
            .with_hint("use another directory in the Dockerfile, such as /app"));
    }
    Ok(path)
}

/// Executes a `COPY` or `ADD` instruction. `expand_word` and `expand_heredoc` substitute variables in
/// arguments and here-documents.
pub fn copy(
    b: &mut Builder,
    copy: &Copy,
    context: &Context,
    word: &dyn Fn(&Builder, &str) -> Result<String, Failure>,
    document: &dyn Fn(&Builder, &str) -> Result<String, Failure>,
) -> Result<(), Failure> {
    let text = word(b, &copy.target)?;
    let owner = match &copy.owner {
        Some(owner) => owner_of(&b.root, &word(b, owner)?)?,
        None => (0, 0),
    };
    let several = copy.sources.len() + copy.documents.len() > 1;
    let target = Target {
        path: absolute(&b.state.startup.work_dir, &text)?,
        is_dir: several || text.ends_with('/') || matches!(text.as_str(), "." | "..") || text.ends_with("/."),
        uid: owner.0,
        gid: owner.1,
    };
    for inline in &copy.documents {
        let path = target.of(&b.root, &inline.name.clone().into());
        let content = match inline.expands {
            true => document(b, &inline.content)?,
            false => inline.content.clone(),
        };
        write(b, &target, &path, content.as_bytes(), copy.mode.unwrap_or(0o644))?;
    }
    for source in &copy.sources {
        match (is_address(source), &copy.from) {
            (true, _) => fetch(b, copy, source, &target)?,
            (false, Some(container)) => from_container(b, copy, container, source, &target)?,
            (false, None) => from_context(b, copy, context, source, &target)?,
        }
    }
    Ok(())
}

fn owner_of(root: &Root, text: &str) -> Result<(u32, u32), Failure> {
    let account = Account::find(root, text).map_err(|why| Failure::new(format!("--chown={text}: {why}")))?;
    // A numeric user ID without a group is also used as the group ID.
    let gid = match text.parse() {
        Ok(uid) => uid,
        Err(_) => account.gid,
    };
    Ok((account.uid, gid))
}

fn write(b: &mut Builder, target: &Target, path: &Path, content: &[u8], mode: u32) -> Result<(), Failure> {
    target.make_dir(&b.root, path.parent().unwrap_or(Path::new("/")))?;
    b.root.remove_all(path).at("replace", path)?;
    let made = b
        .root
        .create(path, 0o600)
        .and_then(|mut file| file.write_all(content));
    made.and_then(|()| b.root.chown(path, target.uid, target.gid))
        .and_then(|()| b.root.chmod(path, mode))
        .at("write", path)
}

fn fetch(b: &mut Builder, copy: &Copy, address: &str, target: &Target) -> Result<(), Failure> {
    let name = address
        .split(['?', '#'])
        .next()
        .and_then(|path| path.rsplit('/').next());
    let name = name.filter(|name| !name.is_empty() && address.starts_with("http"));
    let Some(name) = name.filter(|name| !name.ends_with(".git")) else {
        let text = format!("{address}: adding a Git repository is not supported");
        return Err(
            Failure::new(text).with_hint("use `RUN git clone`, or clone the repository into the project")
        );
    };
    let file = b.fetch(&[address.to_string()], copy.sha256.as_deref())?;
    let content = std::fs::read(&file).at("read", &file)?;
    let path = target.of(&b.root, &name.into());
    write(b, target, &path, &content, copy.mode.unwrap_or(0o600))
}

fn from_container(
    b: &mut Builder,
    copy: &Copy,
    container: &str,
    word: &str,
    target: &Target,
) -> Result<(), Failure> {
    let image = b.image(container)?;
    let _held = b.storage.use_image(&image);
    let root = Root::open(image.root()).at("open", image.root())?;
    let sources = in_image(&root, word).map_err(Failure::new)?;
    let options = CopyOptions {
        uid: Some(target.uid),
        gid: Some(target.gid),
        tolerate_owner: true,
        ..CopyOptions::default()
    };
    let selection = Selection::from_rules(&[]).map_err(Failure::new)?;
    for source in sources {
        place(b, copy, (&root, &source, &selection), target, &options)?;
    }
    Ok(())
}

fn from_context(
    b: &mut Builder,
    copy: &Copy,
    context: &Context,
    word: &str,
    target: &Target,
) -> Result<(), Failure> {
    let project = Root::open(&b.project.root).at("open", &b.project.root)?;
    let options = CopyOptions {
        mode: Mode::Umask(UMASK),
        uid: Some(target.uid),
        gid: Some(target.gid),
        tolerate_owner: true,
        times: Some(FIXED_TIME),
        without_xattrs: true,
        refuse_special: true,
        ..CopyOptions::default()
    };
    for source in context.find(&project, word).map_err(Failure::new)? {
        let name = source.name.to_string_lossy().into_owned();
        if copy.adds && ARCHIVES.iter().any(|end| name.ends_with(end)) {
            target.make_dir(&b.root, &target.path)?;
            let file = b.project.file(&source.place)?;
            unpack::tar(b, &file, &target.path, &Options::default())?;
            continue;
        }
        let selection = context.selection(&source, &copy.exclude).map_err(Failure::new)?;
        place(b, copy, (&project, &source, &selection), target, &options)?;
    }
    Ok(())
}

/// Copies one source to the destination. For a directory, copies its contents.
fn place(
    b: &mut Builder,
    copy: &Copy,
    (from, source, selection): (&Root, &Source, &Selection),
    target: &Target,
    options: &CopyOptions,
) -> Result<(), Failure> {
    let stat = from.lstat(&source.place).at("read", &source.name)?;
    let is_dir = stat.kind() == Kind::Dir;
    let path = match (copy.parents, is_dir) {
        (true, _) => target.path.join(&source.name),
        (false, true) => target.path.clone(),
        (false, false) => target.of(&b.root, &source.name.file_name().unwrap_or_default().into()),
    };
    match is_dir {
        true => target.make_dir(&b.root, &path)?,
        false => target.make_dir(&b.root, path.parent().unwrap_or(Path::new("/")))?,
    }
    let mut select = |path: &Path, stat: &Stat| {
        if options.refuse_special && is_passing(path, stat) {
            return Ok(Verdict::NONE);
        }
        let decision = selection.decide(&path.to_string_lossy(), stat.kind() == Kind::Dir);
        Ok(Verdict {
            select: decision.select,
            descend: decision.descend,
        })
    };
    let stats = copy_selected(from, &source.place, &b.root, &path, options, &mut select)
        .map_err(|e| Failure::io(&format!("copy {:?} to", source.name), &path, &e))?;
    report(b, &stats);
    match copy.mode {
        Some(mode) => set_mode(b, (from, source, selection), &path, mode),
        None => Ok(()),
    }
}

fn set_mode(
    b: &Builder,
    (from, source, selection): (&Root, &Source, &Selection),
    path: &Path,
    mode: u32,
) -> Result<(), Failure> {
    walk(from, &source.place, selection, &mut |relative, stat| {
        let copied = if relative.as_os_str().is_empty() {
            path.to_path_buf()
        } else {
            path.join(relative)
        };
        match stat.kind() {
            Kind::Symlink => Ok(()),
            _ => b
                .root
                .chmod(&copied, mode)
                .map_err(|error| WalkError { path: copied, error }),
        }
    })
    .map_err(|e: WalkError| Failure::new(format!("cannot set permissions of {:?}: {}", e.path, e.error)))
}
