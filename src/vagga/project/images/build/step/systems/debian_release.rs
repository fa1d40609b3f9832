//! The `!DebianRelease` build step, which installs a Debian base system with additional options.

use std::path::PathBuf;

use common::config::schema::ConfigKeyDefault;

use super::apt::hash_trust;
use crate::images::build::debian::bootstrap::{self, DebianBootstrapSpec};
use crate::images::build::debian::mirror::AptDistroFamily;
use crate::images::build::debian::system::AptPackageManager;
use crate::images::build::debian::variant::DebianBootstrapVariant;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs a minimal Debian base system, with additional options.
    #[scalar(codename)]
    pub struct DebianReleaseStep {
        /// Release name, such as `trixie` or `stable`.
        codename: String,
        /// URL of the Debian mirror.
        mirror: Option<String>,
        /// CPU architecture. Defaults to the host's architecture.
        arch: Option<String>,
        /// Initial package set: `essential`, `apt`, `minbase`, `buildd` or `standard`. Defaults to `minbase`.
        variant: Option<String>,
        /// Repository components to enable.
        components: Vec<String> = ConfigKeyDefault::Words(&["main"]),
        /// File in the project that contains the trusted signing keys.
        keyring: Option<PathBuf>,
        /// Trusts the repository without a valid signature.
        trusted: bool,
    }
}

impl BuildStep for DebianReleaseStep {
    /// Adds all options except the mirror URL to the container's version hash. The mirror is omitted because
    /// it depends only on where the build runs.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("codename", &self.codename);
        e.opt("arch", &self.arch);
        e.opt("variant", &self.variant);
        if self.components != ["main"] {
            e.list("components", &self.components);
        }
        hash_trust(e, self.keyring.as_deref(), self.trusted)
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        bootstrap::bootstrap(b, &self.release()?)
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let system = AptPackageManager::new(self.release()?);
        b.state.set_distribution(Box::new(system))
    }

    fn title(&self) -> String {
        self.codename.clone()
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }

    fn project_files(&self) -> Vec<PathBuf> {
        self.keyring.iter().cloned().collect()
    }
}

impl DebianReleaseStep {
    fn release(&self) -> Result<DebianBootstrapSpec, VaggaError> {
        let mut release = DebianBootstrapSpec::new(AptDistroFamily::Debian, &self.codename);
        if let Some(name) = &self.variant {
            release.variant = DebianBootstrapVariant::parse(name).ok_or_else(|| {
                VaggaError::new(format!("unknown variant {name:?}"))
                    .with_hint("use essential, apt, minbase, buildd or standard")
            })?;
        }
        if let Some(arch) = &self.arch {
            release.arch = arch.clone();
        }
        if !self.components.is_empty() {
            release.components = self.components.clone();
        }
        release.mirror = self.mirror.clone();
        release.keyring = self.keyring.clone();
        release.trusted = self.trusted;
        Ok(release)
    }
}
