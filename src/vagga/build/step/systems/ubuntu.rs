//! The `!Ubuntu` build step, and Ubuntu-specific setup that `!UbuntuRelease` shares.

use std::path::Path;

use crate::vagga::build::command::GuestCommand;
use crate::vagga::build::debian::bootstrap::{self, Release};
use crate::vagga::build::debian::mirror::Family;
use crate::vagga::build::debian::system::AptSystem;
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, IoContext, VersionError};

keys! {
    /// Installs a minimal Ubuntu base system of the given release.
    pub struct Ubuntu(String);
}

impl BuildStep for Ubuntu {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        e.field("codename", &self.0);
        Ok(())
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        let release = with_locales(Release::new(Family::Ubuntu, &self.0));
        bootstrap::bootstrap(b, &release)?;
        finish(b, false)
    }

    fn replay(&self, b: &mut Builder) -> Result<(), Failure> {
        let system = AptSystem::new(Release::new(Family::Ubuntu, &self.0));
        b.state.set_distribution(Box::new(system))
    }

    fn title(&self) -> String {
        self.0.clone()
    }

    fn spares_project(&self) -> bool {
        true
    }
}

/// Adds the `locales` package to `release`. Ubuntu does not ship `en_US.UTF-8`, so it must be generated.
pub fn with_locales(mut release: Release) -> Release {
    release.also.push("locales".to_string());
    release
}

/// Generates the `en_US.UTF-8` locale. Unless `keep_chfn` is set, also replaces `chfn` with a no-op, because
/// it fails without certain host services.
pub fn finish(b: &mut Builder, keep_chfn: bool) -> Result<(), Failure> {
    if b.root.exists("/usr/sbin/locale-gen") {
        let mut command = GuestCommand::new(["locale-gen", "en_US.UTF-8"]);
        command.work_dir = "/".into();
        b.run(&command)?;
    }
    let chfn = Path::new("/usr/bin/chfn");
    if !keep_chfn {
        b.root
            .remove_all(chfn)
            .and_then(|()| b.root.symlink("/bin/true", chfn))
            .at("replace", chfn)?;
    }
    Ok(())
}
