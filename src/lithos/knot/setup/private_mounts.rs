//! Creates the detached mounts that belong to a single container: its root and its private volumes.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use common::container::{BindMountSource, DetachedMountSource, MountOperation};
use common::lithos_config::layers::LayerMount;
use nix::fcntl::OFlag;
use sys::mount::{self, MountFlags};
use sys::path::ConfinedRootDir;

use crate::image::OpenedImage;
use crate::knot::planning::private_volume::{FileContent, HostOwner, PopulatedTmpfs, PrivateVolume};
use crate::knot::setup::scratch::ContainerScratch;

const TMPFS_FLAGS: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

/// Returns the container's root file system as a detached mount.
pub fn create_root(
    image: &OpenedImage,
    is_writable: bool,
    scratch: &mut ContainerScratch,
) -> Result<OwnedFd, String> {
    if is_writable {
        writable_image(image, [Path::new("/"); 2], scratch).map_err(|e| format!("writable-root: {e}"))
    } else {
        image
            .detach()
            .map_err(|e| format!("cannot mount the image {}: {e}", image.root.path().display()))
    }
}

/// Creates `volumes` and makes them the sources of their operations in `ops`. The returned descriptors must stay
/// open until the operations have run.
pub fn create_volumes(
    mut volumes: BTreeMap<PathBuf, PrivateVolume>,
    ops: &mut [MountOperation],
    image: &OpenedImage,
    scratch: &mut ContainerScratch,
) -> Result<Vec<OwnedFd>, String> {
    let mut trees = Vec::new();
    for op in ops {
        let flags = match op {
            MountOperation::Volume { flags, .. } => *flags,
            MountOperation::Tmpfs { .. } => TMPFS_FLAGS,
            _ => continue,
        };
        let Some((target, volume)) = volumes.remove_entry(op.target()) else {
            continue;
        };
        let tree = create_volume(&volume, &target, flags, image, scratch)
            .map_err(|e| format!("volume {} ({volume}): {e}", target.display()))?;
        let source = BindMountSource::Detached(DetachedMountSource::Open(tree.as_raw_fd()));
        *op = MountOperation::Volume {
            source,
            target,
            flags,
        };
        trees.push(tree);
    }
    Ok(trees)
}

fn create_volume(
    volume: &PrivateVolume,
    point: &Path,
    flags: MountFlags,
    image: &OpenedImage,
    scratch: &mut ContainerScratch,
) -> io::Result<OwnedFd> {
    match volume {
        PrivateVolume::Image { path, writable } => {
            let source = image.root.open_with(path, OFlag::O_PATH, 0).map_err(|e| {
                io::Error::other(format!(
                    "{e}; add the path to the image, or correct the volume's `path`"
                ))
            })?;
            if *writable {
                mount::detached_subtree(writable_image(image, [point, path], scratch)?, path, flags)
            } else if image.layers.is_empty() {
                mount::detached_private_bind(source.as_fd(), flags).map_err(|e| {
                    io::Error::other(format!("{e}; before Linux 6.15, the image must be a directory"))
                })
            } else {
                mount::detached_subtree(
                    mount::detached_overlay(&image.overlay_layers(), None, false)?,
                    path,
                    flags,
                )
            }
        }
        PrivateVolume::Scratch { mode, owner } => {
            let dir = scratch.create_subdir()?;
            set_owner_and_mode(&dir, Path::new("."), *owner, *mode)?;
            mount::detached_private_bind(dir.as_fd(), flags)
        }
        PrivateVolume::File { content, mode, owner } => {
            let name = Path::new("file");
            let tree = mount::detached_filesystem("tmpfs", TMPFS_FLAGS, "mode=700".as_ref())?;
            let top = ConfinedRootDir::from_fd(tree.try_clone()?, "/".into());
            write_file(&top, name, content, *owner, *mode)?;
            mount::detached_subtree(tree, name, flags)
        }
        PrivateVolume::Tmpfs(tmpfs) => populated_tmpfs(tmpfs),
    }
}

/// Returns an overlay of the whole image, whose `path` the container gets at `point`.
fn writable_image(
    image: &OpenedImage,
    [point, path]: [&Path; 2],
    scratch: &mut ContainerScratch,
) -> io::Result<OwnedFd> {
    // The overlay's root directory gets the owner and mode of the upper directory.
    let top = image.root.stat("/")?;
    let initialize = |upper: &ConfinedRootDir| {
        set_owner_and_mode(upper, Path::new("."), (top.uid, top.gid), top.mode & 0o777)
    };
    let [upper, work] = if let Some(layer) = &scratch.layer {
        layer.overlay_dirs(&LayerMount::new(&image.root, point, path)?, initialize)?
    } else {
        let upper = scratch.create_subdir()?;
        initialize(&upper)?;
        [upper, scratch.create_subdir()?]
    };
    let is_volatile = scratch.layer.is_none();
    mount::detached_overlay(&image.overlay_layers(), Some([upper.as_fd(), work.as_fd()]), is_volatile).map_err(|e| {
        io::Error::other(format!(
            "cannot mount an overlay over the image: {e}; use a directory image, a kernel with overlayfs, and a \
             `scratch-dir` on a local file system such as ext4 or XFS"
        ))
    })
}

/// Fills the tmpfs before it is attached, so that no symlink or other volume can redirect its paths.
fn populated_tmpfs(tmpfs: &PopulatedTmpfs) -> io::Result<OwnedFd> {
    let (uid, gid) = tmpfs.owner;
    let options = format!("mode={:o},size={},uid={uid},gid={gid}", tmpfs.mode, tmpfs.size);
    let tree = mount::detached_filesystem("tmpfs", TMPFS_FLAGS, options.as_ref())?;
    let top = ConfinedRootDir::from_fd(tree.try_clone()?, "/".into());
    for (path, mode) in &tmpfs.subdirs {
        top.mkdir(path, 0o700)?;
        set_owner_and_mode(&top, path, tmpfs.content_owner, *mode)?;
    }
    for (path, content) in &tmpfs.files {
        write_file(&top, path, content, tmpfs.content_owner, 0o644).map_err(|e| {
            io::Error::other(format!(
                "cannot write {path:?}: {e}; check the volume's `files` and `size`"
            ))
        })?;
    }
    Ok(tree)
}

fn write_file(
    dir: &ConfinedRootDir,
    path: &Path,
    content: &FileContent,
    owner: HostOwner,
    mode: u32,
) -> io::Result<()> {
    dir.create_new(path, 0o600)?.write_all(content.0.as_bytes())?;
    set_owner_and_mode(dir, path, owner, mode & 0o777)
}

fn set_owner_and_mode(
    dir: &ConfinedRootDir,
    path: &Path,
    (uid, gid): HostOwner,
    mode: u32,
) -> io::Result<()> {
    dir.chown(path, uid, gid)?;
    dir.chmod(path, mode)
}
