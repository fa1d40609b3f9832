//! Installs Alpine Linux packages with Alpine's own `apk`, which the `program` module runs in the build's
//! root filesystem.
//!
//! vagga itself downloads and verifies all input to `apk`, in the same way for every release. The
//! `repository` and `sources` modules determine the URLs, and the `cache` module downloads the files. The
//! `keys`, `index` and `apk` modules verify them. Build steps use the interface in the `system` module.

pub mod apk;
mod bundled_keys;
pub mod cache;
pub mod digest;
pub mod features;
pub mod index;
pub mod installed;
pub mod keys;
pub mod package;
pub mod program;
pub mod repository;
pub mod request;
pub mod segment;
pub mod sources;
pub mod system;
