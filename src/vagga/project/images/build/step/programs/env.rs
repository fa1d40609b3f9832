//! The `!Env` build step, which sets environment variables for later steps.

use std::collections::BTreeMap;

use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Sets environment variables for the following build steps.
    pub struct EnvStep(BTreeMap<String, String>);
}

impl BuildStep for EnvStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        for (key, value) in &self.0 {
            e.field("key", key);
            e.field("value", value);
        }
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        b.environ.extend(self.0.clone());
        Ok(())
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.build(b)
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
