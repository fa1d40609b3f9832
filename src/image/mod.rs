//! What is in an image, as text: its index with a digest of every block, the attributes of all files, and the id
//! that stands for both.
//!
//! vagga names images by their id when it exports them; programs that copy, check or compare images read the
//! same texts.

mod blake3;
pub mod description;
pub mod digest;
pub mod index;
#[cfg(feature = "verwalter")]
pub mod layout;
pub mod scan;
#[cfg(any(feature = "lithos", feature = "verwalter"))]
pub mod seal;
#[cfg(any(feature = "lithos", feature = "verwalter"))]
pub mod signature;

/// A file in a directory of images with the names of those that a cluster needs, one a line: verwalter writes it, `lithos_clean`
/// keeps them.
#[cfg(any(feature = "lithos", feature = "verwalter"))]
pub const NEEDED: &str = ".needed";
