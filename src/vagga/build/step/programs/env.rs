//! The `!Env` build step, which sets environment variables for later steps.

use std::collections::BTreeMap;

use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};

keys! {
    /// Sets environment variables for the following build steps.
    pub struct Env(BTreeMap<String, String>);
}

impl BuildStep for Env {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        for (key, value) in &self.0 {
            e.field("key", key);
            e.field("value", value);
        }
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        b.environ.extend(self.0.clone());
        Ok(())
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        self.build(b)
    }

    fn spares_project(&self) -> bool {
        true
    }
}
