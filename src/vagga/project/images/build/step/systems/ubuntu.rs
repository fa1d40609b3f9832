//! The `!Ubuntu` build step, and the Ubuntu-specific setup code that it shares with `!UbuntuRelease`.

use std::path::Path;

use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::debian::bootstrap::{self, DebianBootstrapSpec};
use crate::images::build::debian::mirror::AptDistroFamily;
use crate::images::build::debian::system::AptPackageManager;
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs a minimal Ubuntu base system of the given release.
    pub struct UbuntuStep(String);
}

impl BuildStep for UbuntuStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("codename", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let release = with_locales(DebianBootstrapSpec::new(AptDistroFamily::Ubuntu, &self.0));
        bootstrap::bootstrap(b, &release)?;
        finish(b, false)
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let system = AptPackageManager::new(DebianBootstrapSpec::new(AptDistroFamily::Ubuntu, &self.0));
        b.state.set_distribution(Box::new(system))
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}

/// Adds the `locales` package to `release`. Ubuntu does not ship `en_US.UTF-8`, so it must be generated.
pub fn with_locales(mut release: DebianBootstrapSpec) -> DebianBootstrapSpec {
    release.extra_packages.push("locales".to_string());
    release
}

/// Generates the `en_US.UTF-8` locale. Unless `keep_chfn` is set, also replaces the `chfn` program with a
/// no-op, because `chfn` fails without certain host services.
pub fn finish(b: &mut ImageBuilder, keep_chfn: bool) -> Result<(), VaggaError> {
    if b.root.exists("/usr/sbin/locale-gen") {
        let mut command = InContainerBuildCommand::new(["locale-gen", "en_US.UTF-8"]);
        command.work_dir = "/".into();
        b.run(&command)?;
    }
    let chfn = Path::new("/usr/bin/chfn");
    if !keep_chfn {
        b.root
            .remove_all(chfn)
            .and_then(|()| b.root.symlink("/bin/true", chfn))
            .with_path("replace", chfn)?;
    }
    Ok(())
}
