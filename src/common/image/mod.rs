//! Text formats that describe the contents of an image: an index with a digest of every block, the attributes
//! of all files, and the image ID that is computed from both.
//!
//! vagga names exported images by their ID. Programs that copy, verify or compare images read the same
//! formats.

pub mod architecture;
pub mod content_digest;
pub mod content_times;
pub mod description;
pub mod digest;
pub mod digest_cache;
pub mod index;
pub mod layout;
pub mod limits;
pub mod scan;
pub mod signature;

/// The name of the file that lists the images that the cluster needs, one per line. The file is in the
/// directory that stores the images. verwalter writes it, and `lithos_clean` does not delete the listed
/// images.
pub const NEEDED_IMAGES_FILE: &str = ".needed";

/// The symlink in an image's root directory that names its base image. verwalter adds it, and lithos mounts
/// the image on top of the base image.
pub const BASE_IMAGE_LINK: &str = ".lithos-base";

/// Returns whether `path` is Python source or bytecode. Bytecode records the modification time of its source, so
/// a new time would invalidate it.
pub fn is_python_module(path: &std::path::Path) -> bool {
    path.extension().is_some_and(|end| end == "py" || end == "pyc")
}
