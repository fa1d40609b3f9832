//! Steps that need a base system with apt.

use std::path::Path;

use crate::vagga::build::debian::mirror::Family;
use crate::vagga::build::debian::system::AptSystem;
use crate::vagga::build::step::{Builder, Encoder, Failure, VersionError};

/// Calls the active system if it is one with apt; otherwise names both.
pub fn with_apt(
    b: &mut Builder,
    step: &str,
    call: impl FnOnce(&mut AptSystem, &mut Builder) -> Result<(), Failure>,
) -> Result<(), Failure> {
    b.with_distribution(|distribution, b| {
        let name = distribution.name();
        match distribution.as_apt() {
            Some(system) => call(system, b),
            None => Err(Failure::new(format!(
                "step !{step} requires Ubuntu or Debian, but the container is based on {name}"
            ))),
        }
    })
}

/// The same for Ubuntu only.
pub fn with_ubuntu(
    b: &mut Builder,
    step: &str,
    call: impl FnOnce(&mut AptSystem, &mut Builder) -> Result<(), Failure>,
) -> Result<(), Failure> {
    with_apt(b, step, |system, b| match system.family() {
        Family::Ubuntu => call(system, b),
        Family::Debian => Err(Failure::new(format!(
            "step !{step} requires Ubuntu, but the container is based on Debian {}",
            system.codename()
        ))),
    })
}

/// What decides whose packages are accepted, as far as it is said: path and contents of the keyring,
/// `F(trusted)`.
pub fn hash_trust(e: &mut Encoder, keyring: Option<&Path>, trusted: bool) -> Result<(), VersionError> {
    if let Some(keyring) = keyring {
        e.path("keyring", keyring);
        e.project_file("keyring", keyring)?;
    }
    if trusted {
        e.field("trusted", true);
    }
    Ok(())
}
