//! Opens container images, subject to the sandbox's rules, and reads files from them.
//!
//! Images are untrusted. Every path is resolved beneath the image's directory descriptor, and every read has
//! a size limit.

pub mod disk;
mod known;
pub mod trust;

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use self::trust::Look;
use super::config::{self, Container, Level, Master, Sandbox};
use crate::image::seal;
use crate::sys::at;
use crate::sys::fs::{identity, Identity, Stat};
use crate::sys::mount::{self, Flags};
use crate::sys::path::Root;

/// Maximum size of a file that is read from an image.
const LARGEST: u64 = 1 << 20;

/// The directory or file on the host that stores an image.
#[derive(Debug)]
pub enum Content {
    /// An image stored as a directory tree.
    Tree(Root),
    /// An image stored as a regular file, open for reading, and its path.
    File(File, PathBuf),
}

impl Content {
    /// Opens the image `name` in `dir`. Symlinks cannot escape `dir`.
    pub fn find(dir: &Root, name: &str) -> io::Result<Content> {
        match dir.sub(name) {
            Err(e) if e.kind() == io::ErrorKind::NotADirectory => {
                Ok(Content::File(dir.open_read(name)?, dir.path().join(name)))
            }
            tree => tree.map(Content::Tree),
        }
    }

    /// Returns the image's path, for error messages.
    pub fn path(&self) -> &Path {
        match self {
            Content::Tree(root) => root.path(),
            Content::File(_, path) => path,
        }
    }

    /// Computes the digest of the image's entire contents.
    pub fn digest(&self) -> io::Result<String> {
        match self {
            Content::Tree(root) => seal::of_tree(root),
            Content::File(file, _) => seal::of_file(file),
        }
    }

    fn stat(&self) -> io::Result<Stat> {
        at::fstat(self.as_fd())
    }
}

impl AsFd for Content {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Content::Tree(root) => root.as_fd(),
            Content::File(file, _) => file.as_fd(),
        }
    }
}

/// An open container image whose files can be read.
#[derive(Debug)]
pub struct Image {
    /// Identity of the directory or file that the image name resolved to. `None` if the file system cannot
    /// provide it.
    pub identity: Option<Identity>,
    /// The image's root directory. The file system in an image file stays mounted while this is open.
    pub root: Root,
    is_file: bool,
}

impl Image {
    /// Returns the image's root as a detached mount, including all submounts.
    pub fn detach(&self) -> io::Result<OwnedFd> {
        match self.is_file {
            true => self.root.as_fd().try_clone_to_owned(),
            false => mount::detach(self.root.as_fd(), Flags::empty()),
        }
    }
}

/// Opens an image whose name has already been validated against the sandbox. As when the image is mounted,
/// symlinks in its path cannot escape `image-dir`.
///
/// An error is a single line that names the image.
pub fn open(master: &Master, sandbox: &Sandbox, image: &str, look: Look) -> Result<Image, String> {
    let path = sandbox.image_dir.join(image);
    let fail = |e: &dyn std::fmt::Display| format!("image {}: {e}", path.display());
    let dir = Root::open(&sandbox.image_dir).map_err(|e| fail(&e))?;
    let content = Content::find(&dir, image).map_err(|e| fail(&e))?;
    if matches!(content, Content::File(..)) && !sandbox.image_files {
        return Err(fail(
            &"is a file; set `image-files: true` in the sandbox to allow image files",
        ));
    }
    if !sandbox.image_keys.is_empty() {
        let keys = &sandbox.image_keys;
        trust::require(&master.runtime_dir, keys, &dir, image, &content, look).map_err(|e| fail(&e))?;
    }
    let identity = identity(content.as_fd()).ok();
    match content {
        Content::Tree(root) => Ok(Image {
            identity,
            root,
            is_file: false,
        }),
        Content::File(file, path) => disk::mount(&file).map_err(|e| fail(&e)).map(|top| Image {
            identity,
            root: Root::from_fd(top, path),
            is_file: true,
        }),
    }
}

/// Reads and validates the container file at `path` in `image`.
///
/// The error is either a read failure or a list of all problems with their locations.
pub fn read_container(image: &Root, path: &str) -> Result<Container, String> {
    read_container_marked(image, path).map(|(container, _)| container)
}

/// Like [`read_container`], but also returns the file's fingerprint for change detection.
pub fn read_container_marked(image: &Root, path: &str) -> Result<(Container, u64), String> {
    let (shown, bytes) = read(image, Path::new(path))?;
    config::parse_marked(&shown, &bytes).map_err(|problems| problems.to_string())
}

/// Reads and validates a configuration file of type `T` from `image`.
pub fn read_config<T: Level>(image: &Root, path: &Path) -> Result<T, String> {
    let (shown, bytes) = read(image, path)?;
    config::parse(&shown, &bytes).map_err(|problems| problems.to_string())
}

/// Reads a regular file from `image`. Returns its host path, for error messages, and its contents.
pub fn read(image: &Root, path: &Path) -> Result<(String, Vec<u8>), String> {
    let below = path.strip_prefix("/").unwrap_or(path);
    let shown = image.path().join(below).display().to_string();
    // Most container files fit into this buffer, so a single read is enough.
    let mut bytes = Vec::with_capacity(4096);
    image
        .open_read(path)
        .and_then(|file| file.take(LARGEST + 1).read_to_end(&mut bytes))
        .map_err(|e| format!("{shown}: {e}"))?;
    match bytes.len() as u64 > LARGEST {
        true => Err(format!(
            "{shown}: the file is larger than 1 MiB, which is the limit for configuration files in an \
             image; shorten it and rebuild the image"
        )),
        false => Ok((shown, bytes)),
    }
}
