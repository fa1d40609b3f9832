//! Builds, stores and transfers images. Start reading at `build/lifecycle`: [`version`] computes the version of an
//! image, [`layers`] provides the cached steps, and [`build::step`] runs the others.

pub mod build;
pub mod clean;
pub mod files;
pub mod layers;
pub mod oci;
pub mod version;
