//! A project's configuration and its images.
//!
//! | Module | Contents |
//! |---|---|
//! | [`config`] | The keys of `vagga.yaml` and the settings, and the code that loads them |
//! | [`import`] | The `vagga.yaml` that `import` and `init` generate |
//! | [`importable`] | The files from which they generate it |
//! | [`dockerfile`] | The Dockerfile parser |
//! | [`storage`] | The directories for images and volumes |
//! | [`container`] | The host files and settings that both builds and commands get |
//! | [`images`] | Builds, version hashes, the layer cache and registries |
//!
//! The configuration and the images share a crate, because each build step keeps its keys, its hash and its logic in
//! one file.

pub mod config;
pub mod container;
pub mod dockerfile;
pub mod images;
pub mod import;
pub mod importable;
pub mod storage;
pub mod testing;
