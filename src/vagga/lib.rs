//! vagga runs rootless containers for development.
//!
//! | Topic | Where to start reading |
//! |---|---|
//! | `vagga NAME` | [`cli`] looks up the command in [`config`], [`build`] updates its container, and [`run`] starts it |
//! | Builds | `build/lifecycle`; [`version`] computes the image version, [`layers`] provides cached steps, and [`build::step`] runs the others |
//! | Files on disk | [`storage`] |
//! | Error messages | [`failure`] |

pub mod account;
pub mod application;
pub mod archive;
pub mod build;
pub mod check;
pub mod clean;
pub mod cli;
pub mod config;
pub mod dockerfile;
pub mod docopt;
pub mod doctor;
pub mod expansion;
pub mod failure;
pub mod fetch;
pub mod host_integration;
mod host_program;
pub mod ids;
pub mod image;
pub mod import;
pub mod layers;
pub mod log;
pub mod masking;
pub mod network;
pub mod oci;
pub mod options;
pub mod platform;
pub mod program;
pub mod proxies;
pub mod repository;
pub mod run;
pub mod sandbox;
pub mod secret_reference;
pub mod selection;
pub mod signature;
pub mod storage;
pub mod symlinks;
pub mod to_lithos;
pub mod version;
mod yaml;

/// Entry point of the `vagga` executable; returns the process exit code.
pub fn main() -> i32 {
    if let Err(e) = crate::sys::startup::init_process() {
        crate::report!(
            "vagga: cannot open /dev/null: {e}; check that /dev is mounted and that /dev/null \
            is a device with mode 666"
        );
        return failure::exit::LAUNCHER.into();
    }
    cli::dispatch::main().into()
}

/// The part of a deploy file's name that follows the application's name.
pub const DEPLOY_FILE_SUFFIX: &str = ".deploy.yaml";
