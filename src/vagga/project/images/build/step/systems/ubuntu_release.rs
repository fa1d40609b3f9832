//! The `!UbuntuRelease` build step, which installs an Ubuntu base system with additional options.

use std::path::{Path, PathBuf};

use vagga_base::archive::ArchiveUnpackOptions;

use super::apt::hash_trust;
use super::ubuntu::{finish, with_locales};
use crate::images::build::debian::bootstrap::{self, DebianBootstrapSpec};
use crate::images::build::debian::mirror::{AptDistroFamily, target_arch};
use crate::images::build::debian::release_quirks;
use crate::images::build::debian::system::AptPackageManager;
use crate::images::build::step::archives::unpack;
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs a minimal Ubuntu base system, with additional options.
    pub struct UbuntuReleaseStep {
        /// Release name, such as `noble`.
        codename: Option<String>,
        /// Release number, such as `24.04`. Deprecated in favor of `codename`.
        version: Option<String>,
        /// URL of a root file system archive to unpack instead of installing packages.
        url: Option<String>,
        /// CPU architecture. Defaults to the host's architecture.
        #[serde(serialize_with = "serialize_arch")]
        arch: Option<String>,
        /// Keeps the real `chfn` command. By default, it is replaced with a no-op.
        keep_chfn_command: bool,
        /// Skips disk syncs (fsync) during the build.
        eatmydata: bool = true,
        /// File in the project that contains the trusted signing keys.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keyring: Option<PathBuf>,
        /// Trusts the repository without a valid signature.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        trusted: bool,
    }
}

impl BuildStep for UbuntuReleaseStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.opt("codename", &self.codename);
        e.opt("version", &self.version);
        e.opt("url", &self.url);
        e.field("arch", arch_or_default(&self.arch));
        e.field("keep_chfn_command", self.keep_chfn_command);
        hash_trust(e, self.keyring.as_deref(), self.trusted)
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        if let Some(url) = &self.url {
            return self.unpack_root(b, url);
        }
        if self.version.is_some() {
            b.progress
                .warn("`version` of !UbuntuRelease is deprecated; use `codename`");
        }
        bootstrap::bootstrap(b, &with_locales(self.release()?))?;
        finish(b, self.keep_chfn_command)
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let mut release = self.release()?;
        if let Some(codename) = self.url.as_ref().and_then(|_| codename_in_root(b).ok()) {
            release.codename = codename;
        }
        let system = AptPackageManager::new(release);
        b.state.set_distribution(Box::new(system))
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }

    fn project_files(&self) -> Vec<PathBuf> {
        let archive = self.url.as_deref().and_then(unpack::in_project);
        self.keyring.iter().cloned().chain(archive).collect()
    }
}

impl UbuntuReleaseStep {
    fn release(&self) -> Result<DebianBootstrapSpec, VaggaError> {
        let codename = match (&self.codename, &self.version) {
            (Some(codename), _) => codename.clone(),
            (None, Some(version)) => codename_of(version)?.to_string(),
            (None, None) if self.url.is_some() => "unknown".to_string(),
            (None, None) => {
                return Err(VaggaError::new(
                    "!UbuntuRelease requires one of `codename`, `version` or `url`; add one, such as \
                     `codename: noble`",
                ));
            }
        };
        let mut release = DebianBootstrapSpec::new(AptDistroFamily::Ubuntu, &codename);
        release.arch = arch_or_default(&self.arch).into();
        release.eatmydata = self.eatmydata;
        release.keyring = self.keyring.clone();
        release.trusted = self.trusted;
        Ok(release)
    }

    /// Unpacks the Ubuntu root file system from a tarball and prepares it for apt. Device nodes and name
    /// resolution files, such as `/etc/resolv.conf`, are skipped.
    fn unpack_root(&self, b: &mut ImageBuilder, url: &str) -> Result<(), VaggaError> {
        let skip = ["dev", "sys", "proc", "run", "etc/resolv.conf", "etc/hosts"];
        let options = ArchiveUnpackOptions {
            skip: skip.map(PathBuf::from).into(),
            ..ArchiveUnpackOptions::default()
        };
        let source = b.fetch(&[url.to_string()], None)?;
        unpack::tar(b, &source, Path::new("/"), &options)
            .map_err(|e| VaggaError::new(format!("{url}: {}", e.message)))?;
        b.refresh_resolver()?;
        let mut release = self.release()?;
        release.codename = codename_in_root(b)?;
        bootstrap::adopt(b, &release)?;
        if !b.root.exists("/usr/sbin/locale-gen") {
            b.with_distribution(|d, b| d.install(b, &["locales".to_string()]))?;
        }
        finish(b, self.keep_chfn_command)
    }
}

fn arch_or_default(arch: &Option<String>) -> &str {
    arch.as_deref().unwrap_or(target_arch())
}

/// Layer cache keys include the serialized step, and existing keys contain the default value instead of null.
fn serialize_arch<S: serde::Serializer>(arch: &Option<String>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(arch_or_default(arch))
}

fn codename_of(version: &str) -> Result<&'static str, VaggaError> {
    release_quirks::ubuntu_codename(version).ok_or_else(|| {
        VaggaError::new(format!("unknown Ubuntu version {version:?}"))
            .with_hint("use `codename` instead, for example `codename: noble`")
    })
}

/// Reads the Ubuntu release codename from `/etc/lsb-release` in the image being built.
fn codename_in_root(b: &ImageBuilder) -> Result<String, VaggaError> {
    let text = b
        .root
        .open_read("/etc/lsb-release")
        .and_then(std::io::read_to_string)
        .with_path("read", "/etc/lsb-release")?;
    text.lines()
        .find_map(|line| line.strip_prefix("DISTRIB_CODENAME="))
        .map(|name| name.trim_matches('"').to_string())
        .ok_or_else(|| {
            VaggaError::new(
                "/etc/lsb-release in the image has no DISTRIB_CODENAME; check that `url` of !UbuntuRelease \
                 points to an Ubuntu root file system",
            )
        })
}
