//! Lets `RUN` read the git history where Docker would have copied `.git`, without storing it in a layer.
//!
//! `COPY` only records the place. While a command runs, a symlink there leads to a [`GitSnapshot`] on a tmpfs. Unlike a
//! mount point, a symlink can be deleted or moved, and `chown -R` does not follow it.
//!
//! The access times on the tmpfs show whether the command has read the history. The file `.git-readers` beside the images lists
//! those instructions, and only their version hash includes the history. A lost record causes one more run of the
//! instruction, because no layer that has read the history is stored under a key without it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use common::container::plan::FileOwnerOverride;
use common::container::{BindMountSource, MountOperation};
use sys::fs::{FileKind, FileTimestamp, LockedTempDir, for_each_entry};
use sys::mount;
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::git_snapshot::GitSnapshot;
use crate::config::VaggaProject;
use crate::dockerfile::context::DockerBuildContext;
use crate::images::build::builder::ImageBuilder;
use crate::images::build::command::InContainerBuildCommand;
use crate::images::version::{RecordFile, VersionHashInputEncoder};
use crate::storage::ProjectStorage;

/// Has one git directory for each of the context's checkouts, named by its index.
const MOUNT_POINT: &str = "/dev/.git-history";
const TAGS_DIR: &str = "refs/tags";
/// A read updates an access time that is older than the modification time.
const NEVER_READ: FileTimestamp = FileTimestamp { sec: 0, nsec: 0 };
const WRITTEN: FileTimestamp = FileTimestamp { sec: 1, nsec: 0 };
/// The file in a stage's directory that lists its [`GitLinks`].
const LINKS_FILE: &str = "git_links";
const READERS_FILE: RecordFile = RecordFile {
    name: ".git-readers",
    max_records: 500,
};

/// The project path of a checkout, by each absolute path in the image at which Docker would have its `.git`.
pub type GitLinks = BTreeMap<PathBuf, PathBuf>;

/// A private storage is temporary, so it uses the file of the project's storage.
fn readers_dir(storage: &ProjectStorage) -> &Path {
    let public = storage.public_layers.as_deref().and_then(Path::parent);
    public.unwrap_or(&storage.images)
}

/// Returns whether the instruction `key` has read the history in its latest run.
pub fn is_reader(storage: &ProjectStorage, key: &str) -> bool {
    READERS_FILE.find(readers_dir(storage), key).as_deref() == Some("true")
}

pub fn set_reader(storage: &ProjectStorage, key: &str, has_read: bool) -> Result<(), VaggaError> {
    READERS_FILE.add(
        readers_dir(storage),
        key,
        &has_read.to_string(),
        NEVER_READ,
        SystemTime::now(),
    );
    if is_reader(storage, key) == has_read {
        return Ok(());
    }
    let path = readers_dir(storage).join(READERS_FILE.name);
    Err(VaggaError::new(format!(
        "cannot update {path:?}; check that its directory is writable"
    )))
}

/// Returns a value that changes when a build has changed the list of readers, and thus some version hashes.
pub fn readers_state(storage: &ProjectStorage) -> String {
    READERS_FILE.read(readers_dir(storage))
}

pub fn hash(e: &mut VersionHashInputEncoder, key: &str, context: &DockerBuildContext) {
    if !context.checkouts.is_empty() && is_reader(e.storage, key) {
        for checkout in &context.checkouts {
            e.field("history", identity(e.project, checkout));
        }
    }
}

fn identity(project: &VaggaProject, checkout: &Path) -> String {
    GitSnapshot::read(project, checkout).map_or(String::new(), |snapshot| snapshot.identity())
}

/// Saves the links of a finished stage for the instructions with `--from`.
pub fn save_links(b: &ImageBuilder) -> io::Result<()> {
    match b
        .state
        .docker
        .as_ref()
        .filter(|docker| !docker.git_links.is_empty())
    {
        Some(docker) => {
            let file = ConfinedRootDir::open(&b.image_dir)?.create(LINKS_FILE, 0o644)?;
            Ok(serde_json::to_writer(file, &docker.git_links)?)
        }
        None => Ok(()),
    }
}

/// Returns the links of the stage in `image_dir` that are below its directory `source`, relative to that directory.
pub fn links_below(image_dir: &Path, source: &Path) -> GitLinks {
    let text = sys::fs::read_small(image_dir.join(LINKS_FILE)).unwrap_or_default();
    let links: GitLinks = serde_json::from_slice(&text).unwrap_or_default();
    let source = Path::new("/").join(source);
    let relative = |(path, checkout): (PathBuf, _)| Some((path.strip_prefix(&source).ok()?.into(), checkout));
    links.into_iter().filter_map(relative).collect()
}

/// The git directories of one `RUN` instruction.
pub struct MountedHistory<'a> {
    context: &'a DockerBuildContext,
    scratch: LockedTempDir,
    repositories: Vec<MountedRepository<'a>>,
    /// The symlinks that were created.
    links: Vec<PathBuf>,
}

struct MountedRepository<'a> {
    checkout: &'a Path,
    dir: ConfinedRootDir,
    /// The files whose access times are watched.
    files: Vec<PathBuf>,
    /// An error matters only if the command reads the history.
    snapshot: io::Result<GitSnapshot>,
}

impl<'a> MountedHistory<'a> {
    /// Creates the symlinks `links`, and adds the mounts of their targets to `command`.
    pub fn attach(
        b: &ImageBuilder,
        context: &'a DockerBuildContext,
        links: &GitLinks,
        command: &mut InContainerBuildCommand,
    ) -> io::Result<Self> {
        let scratch = LockedTempDir::new(&b.image_dir, "history")?;
        let top = ConfinedRootDir::open(scratch.path())?;
        top.mkdir("tmpfs", 0o755)?;
        mount::tmpfs(&top, "tmpfs", None, 0o755, None, None)?;
        let tmpfs = scratch.path().join("tmpfs");
        command.mounts.extend([
            MountOperation::Dir {
                path: MOUNT_POINT.into(),
                mode: 0o755,
                owner: FileOwnerOverride::default(),
            },
            MountOperation::Bind {
                source: BindMountSource::Host(tmpfs.clone()),
                target: MOUNT_POINT.into(),
                write: true,
            },
        ]);
        let mut history = MountedHistory {
            context,
            scratch,
            repositories: Vec::new(),
            links: Vec::new(),
        };
        for (index, checkout) in context.checkouts.iter().enumerate() {
            let host_dir = tmpfs.join(index.to_string());
            std::fs::create_dir(&host_dir)?;
            let dir = ConfinedRootDir::open(host_dir)?;
            dir.chmod("/", 0o777)?;
            dir.create("HEAD", 0o644)?;
            let mut files = vec!["HEAD".into()];
            let snapshot = GitSnapshot::read(b.project, checkout).and_then(|snapshot| {
                let objects = snapshot.objects(command.user_id)?;
                files = snapshot.write(&dir)?;
                files.push(TAGS_DIR.into());
                let target = link_target(index).join("objects");
                command.mounts.push(MountOperation::read_only(objects, target));
                Ok(snapshot)
            });
            if snapshot.is_err() {
                // git reads `HEAD` of a directory only together with these entries.
                dir.mkdir_all("objects", 0o755)?;
                dir.mkdir_all("refs", 0o755)?;
            }
            for file in &files {
                dir.set_times(file, NEVER_READ, WRITTEN)?;
            }
            for (path, _) in links.iter().filter(|(_, other)| *other == checkout) {
                let parent = b.root.stat(path.parent().unwrap_or(path));
                if let (Ok(parent), Err(_)) = (parent, b.root.lstat(path)) {
                    b.root.symlink(link_target(index), path)?;
                    // git refuses a repository of another user.
                    b.root.chown(path, parent.uid, parent.gid)?;
                    history.links.push(path.clone());
                }
            }
            history.repositories.push(MountedRepository {
                checkout,
                dir,
                files,
                snapshot,
            });
        }
        Ok(history)
    }

    /// Fails if the command has read a history from which it cannot get the right version. Otherwise returns whether
    /// it has read any.
    pub fn check(&self, project: &VaggaProject) -> Result<bool, VaggaError> {
        let mut has_read = false;
        for repository in &self.repositories {
            let is_read = |file: &Path| {
                !repository
                    .dir
                    .lstat(file)
                    .is_ok_and(|stat| stat.atime == NEVER_READ)
            };
            if !repository.files.iter().any(|file| is_read(file)) {
                continue;
            }
            has_read = true;
            let git_dir = repository.checkout.join(".git");
            let exclusion = format!("add `.git` to {}", self.context.ignore_file.display());
            let (problem, hint) = match &repository.snapshot {
                Err(e) => (
                    e.to_string(),
                    format!("if the image needs no history, {exclusion}"),
                ),
                Ok(snapshot) if snapshot.lacks_tags && is_read(Path::new(TAGS_DIR)) => (
                    "this shallow clone ends before the latest tag".into(),
                    "run `git fetch --unshallow --tags`, or set `fetch-depth: 0` in the CI job".into(),
                ),
                Ok(snapshot) if snapshot.identity() != identity(project, repository.checkout) => {
                    ("it has changed during the build".into(), "build again".into())
                }
                Ok(_) => continue,
            };
            let message = format!("cannot give the history in {git_dir:?} to the command: {problem}");
            return Err(VaggaError::new(message).with_hint(hint));
        }
        Ok(has_read)
    }

    /// Removes the symlinks, including the copies that the command has made. Returns their places.
    pub fn detach(mut self, b: &ImageBuilder) -> Result<GitLinks, VaggaError> {
        let mut candidates = std::mem::take(&mut self.links);
        if let Some(stack) = &b.stack {
            let search = stack.changes().and_then(|changes| {
                for_each_entry(&changes, &mut |path, stat| {
                    if stat.kind() == FileKind::Symlink && path.ends_with(".git") {
                        candidates.push(Path::new("/").join(path));
                    }
                    Ok(())
                })
            });
            search.with_action("inspect the current build layer")?;
        }
        let mut links = GitLinks::new();
        for path in candidates {
            let target = b.root.read_link(&path).ok();
            let mut checkouts = self.context.checkouts.iter().enumerate();
            if let Some((_, checkout)) = checkouts.find(|(index, _)| target == Some(link_target(*index))) {
                b.root.unlink(&path).with_path("remove", &path)?;
                links.insert(path, checkout.clone());
            }
        }
        Ok(links)
    }
}

impl Drop for MountedHistory<'_> {
    fn drop(&mut self) {
        // The tmpfs disappears with the builder's mount namespace in any case.
        let _ = ConfinedRootDir::open(self.scratch.path()).and_then(|top| mount::umount(&top, "tmpfs"));
    }
}

fn link_target(index: usize) -> PathBuf {
    Path::new(MOUNT_POINT).join(index.to_string())
}
