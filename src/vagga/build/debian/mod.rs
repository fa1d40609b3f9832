//! Bootstraps Debian and Ubuntu systems, including signature verification, index parsing and dependency
//! resolution.
//!
//! Bootstrapping needs neither debootstrap nor root privileges. vagga downloads and verifies `InRelease`,
//! reads `Packages`, selects and downloads the packages of a variant, and unpacks them with its own confined
//! writer. dpkg then configures them in the container.
//!
//! * Parsing and resolution: `deb822`, `version`, `relation`, `release`, `packages`, `resolve` and `sources`.
//! * Mirrors and downloads: `host`, `releases`, `mirror`, `keyrings`, `store` and `acquire`.
//! * Installation: `deb`, `unpack` and `install`.
//!
//! Later packages are installed by apt in the container. `apt_files` contains its configuration, and
//! `fingerprint` checks downloaded keys.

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
