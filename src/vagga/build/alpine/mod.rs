//! Installs Alpine Linux packages with Alpine's own `apk`, which the `program` module runs in the build's
//! root filesystem.
//!
//! vagga downloads and verifies all input to `apk` itself, in the same way for every release. `repository`
//! and `sources` determine the URLs, `cache` downloads the files, and `keys`, `index` and `apk` verify them.
//! Build steps use the interface in `system`.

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
