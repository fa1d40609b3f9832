//! vagga runs rootless containers for development.
//!
//! | Topic | Where to start reading |
//! |---|---|
//! | `vagga NAME` | [`cli`] looks up the command in [`config`], [`build`] updates its container, and [`run`] starts it |
//! | Builds | `build/lifecycle`; [`version`] computes the image version, [`layers`] provides cached steps, and [`build::step`] runs the others |
//! | Files on disk | [`storage`] |
//! | Error messages | [`failure`] |

mod account;
mod application;
pub mod archive;
mod build;
mod check;
mod clean;
mod cli;
pub mod config;
mod dockerfile;
mod docopt;
mod doctor;
mod expansion;
pub mod failure;
mod fetch;
mod host_integration;
mod host_program;
mod hostname;
mod ids;
mod image;
mod import;
mod layers;
mod log;
mod masking;
mod network;
mod oci;
mod options;
mod platform;
mod program;
mod proxies;
mod repository;
mod run;
mod sandbox;
mod secret_reference;
mod selection;
mod signature;
mod spelling;
mod storage;
mod symlinks;
mod to_lithos;
mod version;
mod yaml;

// The fuzz targets and the reference pages need these items. Their modules stay private, so that the compiler
// finds unused code.
pub use self::application::deploy_file::ApplicationDeployConfig;
pub use self::build::alpine::{apk::ApkPackageFile, index as apk_index, keys::ApkKeyring};
pub use self::build::debian::deb::DebPackageFile;
pub use self::cli::{commands::ALL as BUILTIN_COMMANDS, manual::reference};

/// Entry point of the `vagga` executable; returns the process exit code.
pub fn main() -> i32 {
    if let Err(e) = sys::startup::init_process() {
        common::report!(
            "vagga: cannot open /dev/null: {e}; check that /dev is mounted and that /dev/null \
            is a device with mode 666"
        );
        return failure::exit::LAUNCHER.into();
    }
    cli::dispatch::main().into()
}

/// The part of a deploy file's name that follows the application's name.
pub const DEPLOY_FILE_SUFFIX: &str = ".deploy.yaml";
