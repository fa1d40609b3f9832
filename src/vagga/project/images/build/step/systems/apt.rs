//! Helpers for build steps that require a base system with apt.

use std::path::Path;

use crate::images::build::debian::mirror::AptDistroFamily;
use crate::images::build::debian::system::AptPackageManager;
use crate::images::build::step::{ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder};

/// Runs `call` with the container's apt package manager. If the container's distribution does not use apt,
/// returns an error that names the build step and the distribution.
pub fn with_apt(
    b: &mut ImageBuilder,
    step: &str,
    call: impl FnOnce(&mut AptPackageManager, &mut ImageBuilder) -> Result<(), VaggaError>,
) -> Result<(), VaggaError> {
    b.with_distribution(|distribution, b| {
        let name = distribution.name();
        match distribution.as_apt() {
            Some(system) => call(system, b),
            None => Err(VaggaError::new(format!(
                "step !{step} requires Ubuntu or Debian, but the container is based on {name}; remove the \
                 step, or change the base system"
            ))),
        }
    })
}

/// Like [`with_apt`], but accepts only Ubuntu.
pub fn with_ubuntu(
    b: &mut ImageBuilder,
    step: &str,
    call: impl FnOnce(&mut AptPackageManager, &mut ImageBuilder) -> Result<(), VaggaError>,
) -> Result<(), VaggaError> {
    with_apt(b, step, |system, b| match system.family() {
        AptDistroFamily::Ubuntu => call(system, b),
        AptDistroFamily::Debian => Err(VaggaError::new(format!(
            "step !{step} requires Ubuntu, but the container is based on Debian {}; remove the step, or \
             use !Ubuntu as the base system",
            system.codename()
        ))),
    })
}

/// Hashes a repository's trust settings: the keyring's path and contents, and the `trusted` flag. Each is
/// hashed only if it is set.
pub fn hash_trust(
    e: &mut VersionHashInputEncoder,
    keyring: Option<&Path>,
    trusted: bool,
) -> Result<(), VersionHashError> {
    if let Some(keyring) = keyring {
        e.path("keyring", keyring);
        e.project_file("keyring", keyring)?;
    }
    if trusted {
        e.field("trusted", true);
    }
    Ok(())
}
