//! The `!ComposerConfig` build step, which configures PHP and Composer.

use std::path::PathBuf;

use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Configures Composer for the following steps.
    pub struct ComposerConfigStep {
        /// PHP interpreter. Defaults to `/usr/bin/php`. A custom interpreter is symlinked to that path if it
        /// does not exist.
        runtime_exe: Option<String>,
        /// PHP `include_path`. Defaults to `.:/usr/local/lib/composer`.
        include_path: Option<String>,
        /// Installs PHP.
        install_runtime: bool = true,
        /// Installs a compiler and the PHP headers.
        install_dev: bool,
        /// Keeps Composer in the image.
        keep_composer: bool,
        /// Directory to install packages in. Defaults to `/usr/local/lib/composer/vendor`.
        vendor_dir: Option<PathBuf>,
    }
}

impl BuildStep for ComposerConfigStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.opt("runtime_exe", &self.runtime_exe);
        e.opt("include_path", &self.include_path);
        e.field("install_runtime", self.install_runtime);
        e.field("install_dev", self.install_dev);
        e.field("keep_composer", self.keep_composer);
        e.opt_path("vendor_dir", &self.vendor_dir);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        b.state.composer = Some(self.clone());
        Ok(())
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.build(b)
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
