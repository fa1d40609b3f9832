//! The `!NpmConfig` build step, which configures npm and Yarn.

use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Configures npm and Yarn for the following steps.
    pub struct NpmConfigStep {
        /// Name or path of the npm executable.
        npm_exe: String = "npm",
        /// Installs Node.js, npm, headers and a compiler. If false, the container's own are used and no
        /// compiler is installed.
        install_node: bool = true,
        /// Installs Yarn and keeps it in the image.
        install_yarn: bool = true,
        /// Name or path of the Yarn executable. A custom executable is used as is.
        yarn_exe: String = super::yarn::DEFAULT_YARN_EXE,
        /// Yarn 1 version to install. Defaults to 1.22.22, whose checksum is verified.
        yarn_version: Option<String>,
    }
}

impl BuildStep for NpmConfigStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("npm_exe", &self.npm_exe);
        e.field("install_node", self.install_node);
        if !self.install_yarn {
            e.field("install_yarn", false);
        }
        if self.yarn_exe != "yarn" {
            e.field("yarn_exe", &self.yarn_exe);
        }
        e.opt("yarn_version", &self.yarn_version);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        b.state.npm = Some(self.clone());
        Ok(())
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.build(b)
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
