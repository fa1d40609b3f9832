//! Moves the images and volumes out of `.vagga`, where they were up to 0.16.
//!
//! Each step is one rename, so the next command can continue after an interruption:
//!
//! 1. The old entries are collected in `.vagga/.outgoing`.
//! 2. That directory becomes `.incoming` in the storage directory. On another file system, it is first copied to
//!    `.partial`, and the original is deleted as `.vagga/.copied`.
//! 3. The entries of `.incoming` get their final places.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sys::fs::{CopyFilterDecision, DirTreeCopyOptions, FileKind, copy_selected, lock, remove_tree};
use sys::path::ConfinedRootDir;
use sys::process::ChildWaitStatus;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::{ids, sandbox};

use crate::container::repository::git::read_only_git;
use crate::storage::record::{is_own, volume_names};
use crate::storage::{ProjectStorage, VOLUMES_DIR, cross, is_image_entry, is_real_dir, ownership_hint};

/// An empty repository among the volumes, which kept `git clean` away from them.
pub(in crate::storage) const GIT_MARKER: &str = ".git";

const CHECKOUT_ENTRIES: [&str; 6] = [
    VOLUMES_DIR,
    ".service-roots",
    ".running",
    ".transient",
    ".home-cache",
    ".cache.own",
];
const OUTGOING: &str = ".outgoing";
const COPIED: &str = ".copied";
const PARTIAL: &str = ".partial";
const INCOMING: &str = ".incoming";
const OPAQUE_XATTR: &str = "user.overlay.opaque";

/// The images and volumes inside a checkout.
pub(in crate::storage) struct CheckoutData {
    vagga_dir: PathBuf,
    entries: Vec<PathBuf>,
}

impl CheckoutData {
    pub fn find(vagga_dir: &Path) -> CheckoutData {
        let is_old = |path: &PathBuf| {
            let is_known = is_image_entry(path) || CHECKOUT_ENTRIES.iter().any(|name| path.ends_with(name));
            is_known && !path.is_symlink()
        };
        CheckoutData {
            vagga_dir: vagga_dir.into(),
            entries: children(vagga_dir).filter(is_old).collect(),
        }
    }

    pub fn exists(&self) -> bool {
        !self.entries.is_empty() || self.vagga_dir.join(OUTGOING).exists()
    }

    pub fn has_images(&self) -> bool {
        is_real_dir(&self.vagga_dir.join(".roots"))
    }

    /// Refuses data that another user has created, or that came with a repository.
    pub fn check_origin(&self) -> Result<(), VaggaError> {
        if let Some(path) = self.entries.iter().find(|path| !is_own(path)) {
            let owner = fs::metadata(path).with_path("read", path)?.uid();
            let hint = ownership_hint(path, owner, nix::unistd::geteuid().as_raw());
            return Err(VaggaError::new(format!("cannot move {path:?} out of the checkout")).with_hint(hint));
        }
        let staged = [OUTGOING, COPIED].map(|name| self.vagga_dir.join(name));
        let mut paths = self.entries.iter().chain(&staged);
        match paths.find(|path| path.symlink_metadata().is_ok() && is_tracked(path)) {
            Some(path) => Err(VaggaError::new(format!(
                "cannot trust {path:?}, because git tracks files in it"
            ))
            .with_hint(format!("remove it from the repository: git rm -r {path:?}"))),
            None => Ok(()),
        }
    }

    /// Fails if a stack, command or build uses the data, which therefore cannot move.
    pub fn check_unused(&self) -> Result<(), VaggaError> {
        if self.entries.is_empty() {
            return Ok(());
        }
        let mut files = Vec::from_iter(children(&self.vagga_dir.join(".running")));
        for base in cross::existing_dirs(&self.vagga_dir)
            .iter()
            .chain([&self.vagga_dir])
        {
            let dirs = [".roots", ".layers", VOLUMES_DIR].map(|name| base.join(name));
            let all = dirs
                .iter()
                .filter(|dir| is_real_dir(dir))
                .flat_map(|dir| children(dir));
            files.extend(all.filter(|path| path.as_os_str().as_encoded_bytes().ends_with(b".lock")));
            let images = children(&dirs[0]).filter(|_| is_real_dir(&dirs[0]));
            files.extend(images.map(|image| image.join("last_use")));
        }
        for file in files.iter().filter(|file| file.is_file() && !file.is_symlink()) {
            if lock(file, true, false).with_path("lock", file)?.is_none() {
                let message =
                    "cannot move the images and volumes out of .vagga, because an older vagga uses them";
                return Err(VaggaError::new(message).with_hint(format!(
                    "stop it with `fuser -k -TERM {file:?}`, which keeps its volumes, and run this command again"
                )));
            }
        }
        Ok(())
    }

    pub fn move_to(&self, storage: &ProjectStorage) -> Result<(), VaggaError> {
        self.transfer(storage)?;
        if self.entries.is_empty() {
            return Ok(());
        }
        if is_real_dir(&self.vagga_dir.join(VOLUMES_DIR)) {
            check_conflict(&self.vagga_dir, &storage.base)?;
        }
        let outgoing = self.vagga_dir.join(OUTGOING);
        fs::create_dir(&outgoing).with_path("create directory", &outgoing)?;
        for path in &self.entries {
            rename(path, &outgoing.join(path.file_name().unwrap_or_default()))?;
        }
        self.transfer(storage)?;
        common::report!(
            "vagga: moved the images and volumes from .vagga to {:?}",
            storage.base
        );
        Ok(())
    }

    /// Performs the steps 2 and 3, as far as they are pending.
    fn transfer(&self, storage: &ProjectStorage) -> Result<(), VaggaError> {
        let [outgoing, copied] = [OUTGOING, COPIED].map(|name| self.vagga_dir.join(name));
        let incoming = storage.base.join(INCOMING);
        if is_real_dir(&outgoing) && !incoming.exists() {
            match fs::rename(&outgoing, &incoming) {
                Err(e) if e.kind() == io::ErrorKind::CrossesDevices => copy(&outgoing, &incoming)?,
                result => result.with_path("move", &outgoing)?,
            }
        }
        if is_real_dir(&outgoing) {
            remove(&copied)?;
            rename(&outgoing, &copied)?;
            sync_dir(&self.vagga_dir).with_path("sync", &self.vagga_dir)?;
        }
        for path in children(&incoming) {
            let parent = if is_image_entry(&path) {
                &storage.images
            } else {
                &storage.base
            };
            let target = parent.join(path.file_name().unwrap_or_default());
            if path.ends_with(VOLUMES_DIR) && !volume_names(&path).is_empty() {
                check_conflict(&incoming, parent)?;
                remove(&target)?;
            }
            if target.symlink_metadata().is_err() {
                rename(&path, &target)?;
            }
        }
        // A failure to list the directory must not be mistaken for an empty one.
        if !volume_names(&incoming.join(VOLUMES_DIR)).is_empty() {
            return Err(VaggaError::new(format!(
                "cannot list {incoming:?}; run the command again"
            )));
        }
        let marker = storage.base.join(VOLUMES_DIR).join(GIT_MARKER);
        [incoming, copied, marker]
            .iter()
            .try_for_each(|path| remove(path))
    }
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    Vec::from_iter(entries.map(|entry| entry.path())).into_iter()
}

fn is_tracked(path: &Path) -> bool {
    let Some(work_tree) = path.ancestors().skip(2).find(|dir| dir.join(".git").exists()) else {
        return false;
    };
    let mut git = read_only_git(work_tree);
    // Otherwise git could mistake the contents of a directory for a bare repository.
    git.arg("--git-dir").arg(work_tree.join(".git"));
    git.arg("--work-tree").arg(work_tree);
    git.args(["--literal-pathspecs", "ls-files", "-z", "--"]);
    git.arg(path.strip_prefix(work_tree).unwrap_or(path));
    git.output().is_ok_and(|listed| !listed.stdout.is_empty())
}

/// Fails if both directories have volumes.
fn check_conflict(source: &Path, target: &Path) -> Result<(), VaggaError> {
    let [old, new] = [source, target].map(|dir| dir.join(VOLUMES_DIR));
    if volume_names(&old).is_empty() || volume_names(&new).is_empty() {
        return Ok(());
    }
    Err(
        VaggaError::new(format!("this checkout has volumes in both {old:?} and {new:?}"))
            .with_hint("rename the directory that vagga should not use"),
    )
}

fn rename(from: &Path, to: &Path) -> Result<(), VaggaError> {
    fs::rename(from, to).with_path("move", from)
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn remove(path: &Path) -> Result<(), VaggaError> {
    if path.symlink_metadata().is_err() || remove_tree(path).is_ok() {
        return Ok(());
    }
    with_all_ids(|| remove_tree(path))
        .map_err(|e| e.with_hint(format!("remove the leftover with `sudo rm -r {path:?}`")))
}

/// Runs `work` with access to the files of the user's subordinate IDs.
fn with_all_ids(work: impl Fn() -> io::Result<()>) -> Result<(), VaggaError> {
    let run = || work().inspect_err(|e| common::report!("vagga: {e}")).is_ok();
    let has_succeeded = if nix::unistd::geteuid().is_root() {
        run()
    } else {
        let status = sandbox::run(&ids::maximal_maps()?, || u8::from(!run()))?;
        matches!(status, ChildWaitStatus::Exited(0))
    };
    has_succeeded
        .then_some(())
        .ok_or_else(|| VaggaError::new("cannot move the images and volumes out of .vagga"))
}

/// Copies `source` to another file system. `target` appears only when the copy is complete and on the disk.
fn copy(source: &Path, target: &Path) -> Result<(), VaggaError> {
    let partial = target.with_file_name(PARTIAL);
    common::report!("vagga: copying the images and volumes in .vagga to another file system, once...");
    remove(&partial)?;
    fs::create_dir(&partial).with_path("create directory", &partial)?;
    let work = || copy_files(&ConfinedRootDir::open(source)?, &ConfinedRootDir::open(&partial)?);
    if let Err(failure) = with_all_ids(work) {
        remove(&partial)?;
        return Err(failure.with_hint(format!(
            "nothing is lost, and the data is in {source:?}. Free some space in {:?}, or set storage-dir to a \
             directory on the checkout's file system",
            target.with_file_name("")
        )));
    }
    rename(&partial, target)?;
    sync_dir(&target.with_file_name("")).with_path("sync", target)
}

fn copy_files(source: &ConfinedRootDir, target: &ConfinedRootDir) -> io::Result<()> {
    // `copy_selected` omits the attributes of overlayfs, which layers and the files of services need.
    let mut opaque_dirs = Vec::new();
    let options = DirTreeCopyOptions::default();
    let stats = copy_selected(source, "/", target, "/", &options, &mut |path, stat| {
        if stat.kind() == FileKind::Dir {
            let value = source.get_xattr(path, OPAQUE_XATTR.as_ref()).ok().flatten();
            opaque_dirs.extend(value.map(|value| (path.to_path_buf(), value)));
        }
        Ok(CopyFilterDecision::ALL)
    })?;
    if stats.skipped_devices + stats.skipped_xattrs > 0 {
        return Err(io::Error::other(
            "the target cannot store all device files and extended attributes",
        ));
    }
    for (path, value) in opaque_dirs {
        target.set_xattr(path, OPAQUE_XATTR.as_ref(), &value)?;
    }
    keep_service_files(source, target)?;
    Ok(nix::unistd::syncfs(File::open(target.path())?)?)
}

/// A stopped service's record names the inode of its image, which a copy changes.
fn keep_service_files(source: &ConfinedRootDir, target: &ConfinedRootDir) -> io::Result<()> {
    let identity_text = |root: &ConfinedRootDir, image: &Path| {
        let (inode, birth_time) = sys::fs::identity(root.open_dir(image).ok()?.as_fd()).ok()?;
        Some(format!(" {inode} {birth_time} "))
    };
    let images = children(&source.path().join(".roots"));
    let replacements = Vec::from_iter(images.filter_map(|image| {
        let relative = image.strip_prefix(source.path()).ok()?;
        Some((identity_text(source, relative)?, identity_text(target, relative)?))
    }));
    for file in children(&target.path().join(".service-roots")).map(|dir| dir.join("identity")) {
        let text = fs::read_to_string(&file).unwrap_or_default();
        if let Some((old, new)) = replacements.iter().find(|(old, _)| text.contains(old)) {
            sys::fs::replace(&file, text.replacen(old, new, 1).as_bytes(), 0o644)?;
        }
    }
    Ok(())
}
