//! The `!Repo` build step, which enables a package repository of the distribution.

use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Enables a component or suite of the distribution, such as `contrib`, `trixie-backports/main` or
    /// `community`.
    pub struct RepoStep(String);
}

impl BuildStep for RepoStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("name", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let name = &self.0;
        if name.matches('/').count() > 1 {
            return Err(
                VaggaError::new(format!("invalid repository name {name:?}")).with_hint(
                    "write `!Repo COMPONENT` or `!Repo SUITE/COMPONENT` with at most one slash, for \
                    example `!Repo universe`",
                ),
            );
        }
        b.with_distribution(|d, b| d.add_repo(b, name))
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
