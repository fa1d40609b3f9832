//! The `!UbuntuRepo` build step, which adds an apt repository.

use super::apt::with_apt;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Adds an apt package repository.
    pub struct UbuntuRepoStep {
        /// Repository URL. Defaults to the configured mirror.
        url: Option<String>,
        /// Repository suite. Defaults to the container's release.
        suite: Option<String>,
        /// Repository components to enable. At least one is required.
        components: Vec<String>,
        /// Trusts the repository without a valid signature.
        trusted: bool,
    }
}

impl BuildStep for UbuntuRepoStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.opt("url", &self.url);
        e.opt("suite", &self.suite);
        e.list("components", &self.components);
        e.field("trusted", self.trusted);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        // Some configurations append the apt suite to `url` and put an apt component in the `suite` option.
        // Joining these values still gives a valid `sources.list` line.
        let url_includes_suite = self.url.as_deref().is_some_and(|url| url.trim().contains(' '));
        let is_flat = self.suite.as_deref().is_some_and(|suite| suite.ends_with('/'));
        if self.components.is_empty() && !url_includes_suite && !is_flat {
            return Err(VaggaError::new("!UbuntuRepo requires `components`")
                .with_hint("for example, add `components: [main]`"));
        }
        let (url, suite) = (self.url.as_deref(), self.suite.as_deref());
        with_apt(b, "UbuntuRepo", |system, b| {
            system.add_source(b, url, suite, &self.components, self.trusted)
        })
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
