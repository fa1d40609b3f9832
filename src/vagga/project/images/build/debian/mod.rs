//! Bootstraps Debian and Ubuntu systems, including signature verification, index parsing and dependency
//! resolution.
//!
//! Bootstrapping needs neither debootstrap nor root privileges. vagga downloads and verifies `InRelease` and
//! reads `Packages`. It then selects and downloads a predefined package set, such as `minbase`, and unpacks
//! the packages with its own extractor, which cannot write outside the image. Finally, dpkg configures the
//! packages in the container.
//!
//! * Parsing and resolution: `deb822`, `version`, `relation`, `release`, `packages`, `resolve` and `sources`.
//! * Mirrors and downloads: `host`, `release_quirks`, `mirror`, `keyrings`, `store` and `acquire`.
//! * Installation: `deb`, `unpack` and `install`.
//!
//! Packages that later build steps request are installed by apt in the container. The `apt_files` module
//! contains apt's configuration, and the `fingerprint` module checks downloaded signing keys.

pub mod acquire;
pub mod apt_conf;
pub mod apt_files;
pub mod bootstrap;
mod build_deps;
pub mod deb;
pub mod deb822;
pub mod features;
pub mod fingerprint;
pub mod host;
pub mod install;
pub mod keyrings;
pub mod keys;
pub mod lists;
pub mod local_archives;
pub mod mirror;
pub mod packages;
pub mod relation;
pub mod release;
pub mod release_quirks;
pub mod resolve;
pub mod selection;
pub mod sources;
pub mod store;
pub mod system;
mod system_cache;
pub mod unpack;
pub mod variant;
pub mod version;
