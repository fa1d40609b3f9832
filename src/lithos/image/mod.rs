//! Images, which are hostile: every path is resolved beneath the image by descriptor, and no file is assumed
//! to have an end. Images are opened only as the sandbox permits.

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

/// Largest file that is read, bytes.
const LARGEST: u64 = 1 << 20;

/// What the name of an image leads to.
#[derive(Debug)]
pub enum Content {
    /// A directory.
    Tree(Root),
    /// A regular file, open for reading, and its path.
    File(File, PathBuf),
}

impl Content {
    /// Links cannot lead out of the directory.
    pub fn find(dir: &Root, name: &str) -> io::Result<Content> {
        match dir.sub(name) {
            Err(e) if e.kind() == io::ErrorKind::NotADirectory => {
                Ok(Content::File(dir.open_read(name)?, dir.path().join(name)))
            }
            tree => tree.map(Content::Tree),
        }
    }

    /// For messages.
    pub fn path(&self) -> &Path {
        match self {
            Content::Tree(root) => root.path(),
            Content::File(_, path) => path,
        }
    }

    /// The number of everything in it, see [`seal`].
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

/// An open image.
#[derive(Debug)]
pub struct Image {
    /// What its name leads to at the moment; `None` = the file system cannot say.
    pub identity: Option<Identity>,
    /// Its top directory; of a file that of the file system in it, mounted for as long as this is open.
    pub root: Root,
    is_file: bool,
}

impl Image {
    /// The root as a mount that is attached nowhere, with everything mounted below it.
    pub fn detach(&self) -> io::Result<OwnedFd> {
        match self.is_file {
            true => self.root.as_fd().try_clone_to_owned(),
            false => mount::detach(self.root.as_fd(), Flags::empty()),
        }
    }
}

/// Opens an image whose name has been checked against the sandbox; links in it cannot lead out of
/// `image-dir`, as when it is mounted.
///
/// Errors: one line that names the image.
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

/// Reads and checks a container file.
///
/// Errors: the file cannot be read, or everything that is wrong in it, with places.
pub fn read_container(image: &Root, path: &str) -> Result<Container, String> {
    read_container_marked(image, path).map(|(container, _)| container)
}

/// The same with the number of [`config::read_marked`].
pub fn read_container_marked(image: &Root, path: &str) -> Result<(Container, u64), String> {
    let (shown, bytes) = read(image, Path::new(path))?;
    config::parse_marked(&shown, &bytes).map_err(|problems| problems.to_string())
}

/// Reads and checks any file of configuration in the image.
pub fn read_config<T: Level>(image: &Root, path: &Path) -> Result<T, String> {
    let (shown, bytes) = read(image, path)?;
    config::parse(&shown, &bytes).map_err(|problems| problems.to_string())
}

/// The bytes of a regular file of the image, and its path on the host for messages.
pub fn read(image: &Root, path: &Path) -> Result<(String, Vec<u8>), String> {
    let below = path.strip_prefix("/").unwrap_or(path);
    let shown = image.path().join(below).display().to_string();
    // What container files rarely are larger than: then one read does.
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
