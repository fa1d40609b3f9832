//! The `!UbuntuUniverse` build step, which enables Ubuntu's `universe` component.

use super::apt::{with_apt, with_ubuntu};
use crate::config::keys::Typed;
use crate::config::schema::Kind;
use crate::vagga::build::step::{BuildStep, Builder, Encoder, Failure, VersionError};

/// The `!UbuntuUniverse` step, which takes no value.
pub struct UbuntuUniverse;

impl Typed for UbuntuUniverse {
    const KIND: Kind = Kind::Nothing;
    const ABOUT: &'static str = "Enables Ubuntu's `universe` component.";
}

impl BuildStep for UbuntuUniverse {
    fn hash(&self, _: &mut Encoder) -> Result<(), VersionError> {
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        with_ubuntu(b, "UbuntuUniverse", |system, b| system.enable_universe(b))
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        with_apt(b, "UbuntuUniverse", |system, _| {
            system.replay_universe();
            Ok(())
        })
    }

    fn spares_project(&self) -> bool {
        true
    }
}
