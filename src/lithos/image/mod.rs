//! Opens container images according to the rules in the sandbox file, and reads files from them.
//!
//! Images are untrusted. Every path is resolved beneath the image's directory descriptor, and every read has
//! a size limit.

pub mod base;
mod digest_cache;
pub mod disk;
pub mod trust;

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use common::image::content_digest;
use sys::at;
use sys::fs::{FileStatMetadata, InodeAndBirthTime, identity};
use sys::mount::{self, MountFlags};
use sys::path::ConfinedRootDir;

use self::trust::ImageVerificationMode;
use crate::config::{self, LithosConfigFileKind, LithosContainerConfig, LithosMasterConfig, SandboxConfig};

/// Maximum size of a file that is read from an image.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The directory or file on the host that stores an image.
#[derive(Debug)]
pub enum ImageDirOrFile {
    /// An image stored as a directory tree.
    Directory(ConfinedRootDir),
    /// An image stored as a regular file, open for reading, and its path.
    File(File, PathBuf),
}

impl ImageDirOrFile {
    /// Opens the image `name` in `dir`. Symlinks cannot escape `dir`.
    pub fn open(dir: &ConfinedRootDir, name: &str) -> io::Result<ImageDirOrFile> {
        match dir.subroot(name) {
            Err(e) if e.kind() == io::ErrorKind::NotADirectory => {
                Ok(ImageDirOrFile::File(dir.open_read(name)?, dir.path().join(name)))
            }
            tree => tree.map(ImageDirOrFile::Directory),
        }
    }

    /// Returns the image's path, for error messages.
    pub fn path(&self) -> &Path {
        match self {
            ImageDirOrFile::Directory(root) => root.path(),
            ImageDirOrFile::File(_, path) => path,
        }
    }

    /// Computes the digest of the image's entire contents.
    pub fn digest(&self) -> io::Result<String> {
        match self {
            ImageDirOrFile::Directory(root) => content_digest::digest_tree(root),
            ImageDirOrFile::File(file, _) => content_digest::digest_file(file),
        }
    }

    fn stat(&self) -> io::Result<FileStatMetadata> {
        at::fstat(self.as_fd())
    }
}

impl AsFd for ImageDirOrFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            ImageDirOrFile::Directory(root) => root.as_fd(),
            ImageDirOrFile::File(file, _) => file.as_fd(),
        }
    }
}

/// An open container image whose files can be read.
#[derive(Debug)]
pub struct OpenedImage {
    /// Identity of the directory or file that the image name resolved to, used to detect that the image was
    /// replaced under the same name. `None` if the file system cannot provide it.
    pub identity: Option<InodeAndBirthTime>,
    /// The image's root directory. If the image is a squashfs or erofs file, it stays mounted for as long as
    /// this directory is open.
    pub root: ConfinedRootDir,
    /// If `root` is an overlay, the directories of the image and of its base image.
    pub layers: Vec<ConfinedRootDir>,
    is_detached_mount: bool,
}

impl OpenedImage {
    /// Returns the lower directories, highest first, for an overlay that shows the image.
    pub fn overlay_layers(&self) -> Vec<BorrowedFd<'_>> {
        match &self.layers[..] {
            [] => vec![self.root.as_fd()],
            layers => layers.iter().map(AsFd::as_fd).collect(),
        }
    }

    /// Returns the image's root as a detached mount, including all submounts.
    pub fn detach(&self) -> io::Result<OwnedFd> {
        if self.is_detached_mount {
            self.root.as_fd().try_clone_to_owned()
        } else {
            mount::detached_private_bind(self.root.as_fd(), MountFlags::empty())
        }
    }
}

/// Opens an image. The caller must already have validated the image name against the rules in the sandbox
/// file. Symlinks in the image's path cannot escape `image-dir`, neither here nor later when the image is
/// mounted. If the image has a base image, both must pass the same checks.
///
/// An error is a single line that names the image.
pub fn open(
    master: &LithosMasterConfig,
    sandbox: &SandboxConfig,
    image: &str,
    verification: ImageVerificationMode,
) -> Result<OpenedImage, String> {
    let top = open_without_base(master, sandbox, image, verification)?;
    let path = sandbox.image_dir.join(image);
    let fail = |reason: String| format!("image {}: {reason}", path.display());
    let Some(name) = base::base_image_name(&top.root, Path::new(image)).map_err(fail)? else {
        return Ok(top);
    };
    base::check_owner(sandbox, Path::new(image), &name).map_err(fail)?;
    let base = open_without_base(master, sandbox, &name.to_string_lossy(), verification)
        .map_err(|reason| fail(format!("cannot open the base image: {reason}")))?;
    // `lithos_clean` can recognize the layers of a running overlay only by their names.
    let is_plain_dir = |layer: &OpenedImage| !layer.is_detached_mount && !layer.root.path().is_symlink();
    if !is_plain_dir(&top) || !is_plain_dir(&base) {
        return Err(fail(format!(
            "cannot use the base image {name:?}; both images must be directories, not files or symlinks"
        )));
    }
    let overlay = mount::detached_overlay(&[top.root.as_fd(), base.root.as_fd()], None, false).map_err(|e| {
        fail(format!(
            "cannot mount the overlay with base image {name:?}: {e}; run lithos as root, on a kernel with overlayfs"
        ))
    })?;
    Ok(OpenedImage {
        identity: top.identity,
        root: ConfinedRootDir::from_fd(overlay, path),
        layers: vec![top.root, base.root],
        is_detached_mount: true,
    })
}

fn open_without_base(
    master: &LithosMasterConfig,
    sandbox: &SandboxConfig,
    image: &str,
    verification: ImageVerificationMode,
) -> Result<OpenedImage, String> {
    let path = sandbox.image_dir.join(image);
    let fail = |e: &dyn std::fmt::Display| format!("image {}: {e}", path.display());
    let dir = ConfinedRootDir::open(&sandbox.image_dir).map_err(|e| fail(&e))?;
    let content = ImageDirOrFile::open(&dir, image).map_err(|e| fail(&e))?;
    if matches!(content, ImageDirOrFile::File(..)) && !sandbox.image_files {
        return Err(fail(
            &"is a file, but the sandbox allows only directories as images; set `image-files: true` in the \
                sandbox file",
        ));
    }
    if !sandbox.image_keys.is_empty() {
        let keys = &sandbox.image_keys;
        trust::verify(&master.runtime_dir, keys, &dir, image, &content, verification)
            .map_err(|e| fail(&e))?;
    }
    let identity = identity(content.as_fd()).ok();
    match content {
        ImageDirOrFile::Directory(root) => Ok(OpenedImage {
            identity,
            root,
            layers: Vec::new(),
            is_detached_mount: false,
        }),
        ImageDirOrFile::File(file, path) => disk::mount(&file).map_err(|e| fail(&e)).map(|top| OpenedImage {
            identity,
            root: ConfinedRootDir::from_fd(top, path),
            layers: Vec::new(),
            is_detached_mount: true,
        }),
    }
}

/// Reads and validates the container file at `path` in `image`.
///
/// The error is either a read failure or a list of all problems with their locations.
pub fn read_container(image: &ConfinedRootDir, path: &str) -> Result<LithosContainerConfig, String> {
    read_container_with_fingerprint(image, path).map(|(container, _)| container)
}

/// Reads and validates the container file at `path` in `image`. Also returns the file's fingerprint for
/// change detection.
pub fn read_container_with_fingerprint(
    image: &ConfinedRootDir,
    path: &str,
) -> Result<(LithosContainerConfig, u64), String> {
    let (display_path, bytes) = read(image, Path::new(path))?;
    config::parse_with_fingerprint(&display_path, &bytes).map_err(|problems| problems.to_string())
}

/// Reads and validates a configuration file of type `T` from `image`.
pub fn read_config<T: LithosConfigFileKind>(image: &ConfinedRootDir, path: &Path) -> Result<T, String> {
    let (display_path, bytes) = read(image, path)?;
    config::parse(&display_path, &bytes).map_err(|problems| problems.to_string())
}

/// Reads a regular file from `image`. Returns its host path, for error messages, and its contents.
pub fn read(image: &ConfinedRootDir, path: &Path) -> Result<(String, Vec<u8>), String> {
    let relative = path.strip_prefix("/").unwrap_or(path);
    let display_path = image.path().join(relative).display().to_string();
    // Most container files fit into this buffer, so a single read is enough.
    let mut bytes = Vec::with_capacity(4096);
    image
        .open_read(path)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|e| format!("cannot read {display_path}: {e}"))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        Err(format!(
            "{display_path}: the file is larger than 1 MiB, which is the limit for configuration files in an \
             image; shorten it and rebuild the image"
        ))
    } else {
        Ok((display_path, bytes))
    }
}
