//! The `!PipConfig` build step, which configures pip.

use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Configures pip for the following steps.
    pub struct PipConfigStep {
        /// URLs or paths passed to pip as `--find-links`.
        find_links: Vec<String>,
        /// Package index URLs, starting with the primary index. Defaults to the host's pip configuration.
        index_urls: Vec<String>,
        /// Hosts whose TLS certificates are not verified.
        trusted_hosts: Vec<String>,
        /// If `true`, pip resolves all dependencies. If `false`, only the listed packages are installed, even if
        /// their versions conflict. By default, the listed packages are installed and their missing dependencies are then added.
        dependencies: Option<bool>,
        /// Caches built wheels, separately for each base system.
        cache_wheels: bool = true,
        /// Installs the Python interpreter, headers and a compiler. If false, the container's own are used.
        install_python: bool = true,
        /// Allows pre-release versions.
        allow_pre_releases: bool,
        /// Python interpreter, which must provide pip or `ensurepip`. Defaults to `python3`.
        python_exe: Option<String>,
    }
}

impl BuildStep for PipConfigStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.list("find_links", &self.find_links);
        e.list("index_urls", &self.index_urls);
        e.list("trusted_hosts", &self.trusted_hosts);
        // Hash an unset `dependencies` option as `false`, which was its default in earlier vagga versions.
        e.field("dependencies", self.dependencies.unwrap_or(false));
        e.field("cache_wheels", self.cache_wheels);
        e.field("install_python", self.install_python);
        if self.allow_pre_releases {
            e.field("allow_pre_releases", true);
        }
        e.opt("python_exe", &self.python_exe);
        Ok(())
    }

    fn revision(&self) -> u32 {
        1 // Revision 1 installs missing dependencies.
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        b.state.pip = Some(self.clone());
        Ok(())
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.build(b)
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}
