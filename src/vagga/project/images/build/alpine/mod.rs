//! Installs Alpine Linux packages with Alpine's own package manager `apk`. The `program` module runs `apk` in
//! the root filesystem of the image being built.
//!
//! vagga itself downloads and verifies all indexes and packages that `apk` reads, in the same way for every
//! Alpine release. The `repository` and `sources` modules determine the URLs, and the `cache` module
//! downloads the files. The `keys`, `index` and `apk` modules verify them. Build steps use the interface in
//! the `system` module.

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
