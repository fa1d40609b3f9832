//! Implements the build steps `!Debian`, `!Ubuntu` and their variants with more options. They install and
//! configure a base system in an empty root filesystem.

use std::io::Write;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::ProxySettingsSource;
use vagga_base::signature::armor;

use super::acquire::{self, AptReleaseSignaturePolicy, BasePackageSelectionRequest, VerifiedDebianSuite};
use super::host::{self, HostAptConfig};
use super::mirror::{self, AptDistroFamily, AptMirror, AptSuiteLocation};
use super::release_quirks::{self, DebianReleaseQuirks};
use super::selection::SelectedDebianPackage;
use super::sources::{self, AptSourceEntry};
use super::store::{DebianDownloadCache, HttpMirrorTransport};
use super::system::AptPackageManager;
use super::variant::DebianBootstrapVariant;
use super::{apt_conf, apt_files, install, system_cache};
use crate::images::build::builder::ImageBuilder;
use crate::images::build::command::InContainerBuildCommand;

/// The Debian or Ubuntu base system that a build step requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DebianBootstrapSpec {
    pub family: AptDistroFamily,
    /// Release codename or suite, such as `trixie`, `stable` or `noble`.
    pub codename: String,
    /// The mirror URL specified by the build step. It overrides the mirror in vagga's settings.
    pub mirror: Option<String>,
    pub arch: String,
    pub variant: DebianBootstrapVariant,
    pub components: Vec<String>,
    /// Path of a keyring file, relative to the project directory.
    pub keyring: Option<PathBuf>,
    /// Whether to accept missing and invalid signatures.
    pub trusted: bool,
    /// Whether to skip `fsync` while installing packages.
    pub eatmydata: bool,
    /// Packages to install in addition to the predefined package set, such as `minbase`.
    #[serde(rename = "also")]
    pub extra_packages: Vec<String>,
}

impl DebianBootstrapSpec {
    /// Creates a spec with the distribution's defaults and the architecture of new images.
    pub fn new(family: AptDistroFamily, codename: &str) -> DebianBootstrapSpec {
        DebianBootstrapSpec {
            family,
            codename: codename.to_string(),
            mirror: None,
            arch: mirror::target_arch().to_string(),
            variant: DebianBootstrapVariant::Minbase,
            components: family.default_components(),
            keyring: None,
            trusted: false,
            eatmydata: true,
            extra_packages: Vec::new(),
        }
    }

    /// Returns the package mirror specified by the build step or vagga's settings. If neither specifies one,
    /// returns the default mirrors in the order in which to try them.
    pub fn mirrors(&self, b: &ImageBuilder) -> Vec<AptMirror> {
        let setting = match self.family {
            AptDistroFamily::Debian => &b.project.settings.debian_mirror,
            AptDistroFamily::Ubuntu => &b.project.settings.ubuntu_mirror,
        };
        let configured = self.mirror.as_deref().or(setting.as_deref());
        mirror::candidates(
            self.family,
            &self.codename,
            configured,
            &HostAptConfig::read(),
            &self.arch,
        )
    }

    /// Returns the properties of this release that affect bootstrapping, such as its apt version and `/usr`
    /// layout.
    pub fn quirks(&self) -> &'static DebianReleaseQuirks {
        release_quirks::quirks(self.family, &self.codename)
    }

    /// Returns the path in the image of the sources file that lists the distribution's own archives.
    pub fn sources_path(&self) -> PathBuf {
        let extension = if self.quirks().reads_deb822() {
            "sources"
        } else {
            "list"
        };
        format!("/etc/apt/sources.list.d/{}.{extension}", self.family.id()).into()
    }
}

/// Installs the Debian or Ubuntu base system and selects its package manager for later build steps.
pub fn bootstrap(b: &mut ImageBuilder, release: &DebianBootstrapSpec) -> Result<(), VaggaError> {
    b.state
        .set_distribution(Box::new(AptPackageManager::new(release.clone())))?;
    validate_spec(release)?;
    let suites = install_base_system(b, release)?;
    let archives: Vec<AptSuiteLocation> = suites.into_iter().map(|s| s.archive).collect();
    configure_apt(b, release, &archives)?;
    prepare(b)
}

fn prepare(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    b.with_distribution(|distribution, b| distribution.as_apt().map_or(Ok(()), |system| system.prepare(b)))
}

/// Selects apt as the package manager for later build steps, without installing anything. The root filesystem
/// must already contain a Debian or Ubuntu system, for example one unpacked from a tarball.
pub fn adopt(b: &mut ImageBuilder, release: &DebianBootstrapSpec) -> Result<(), VaggaError> {
    b.state
        .set_distribution(Box::new(AptPackageManager::new(release.clone())))?;
    let archives = archives(b, release);
    b.root
        .remove_all("/etc/apt/sources.list")
        .with_path("remove", "/etc/apt/sources.list")?;
    write(b, "/etc/dpkg/dpkg.cfg.d/02apt-speedup", apt_files::DPKG_SPEEDUP)?;
    configure_apt(b, release, &archives)?;
    prepare(b)
}

/// Returns the locations of the release's suites (main, updates and security) on the first mirror that would
/// be tried. Does not check that the mirror has the release.
pub(super) fn archives(b: &ImageBuilder, release: &DebianBootstrapSpec) -> Vec<AptSuiteLocation> {
    let mirrors = release.mirrors(b);
    let first = mirrors.first();
    first.map_or_else(Vec::new, |m| {
        mirror::archives(release.family, &release.codename, m)
    })
}

fn validate_spec(release: &DebianBootstrapSpec) -> Result<(), VaggaError> {
    let is_valid_name =
        |s: &str| !s.is_empty() && s.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if !is_valid_name(&release.codename) || !is_valid_name(&release.arch) {
        return Err(VaggaError::new(format!(
            "invalid codename {:?} or architecture {:?}: both must consist of letters, digits, `-`, `.` \
             and `_`",
            release.codename, release.arch
        ))
        .with_hint(format!(
            "use the codename of a release of {}, for example {}",
            release.family.name(),
            example_codename(release.family)
        )));
    }
    Ok(())
}

/// If the image is for another CPU architecture, checks that the host can run its programs through emulation.
/// Otherwise the build would fail later, in a package's installation script.
fn check_emulation(b: &mut ImageBuilder, release: &DebianBootstrapSpec) -> Result<(), VaggaError> {
    let native = mirror::native_arch();
    if release.arch == native {
        return Ok(());
    }
    let mut command = InContainerBuildCommand::new(["/bin/true"]);
    command.work_dir = "/".into();
    b.run(&command).map_err(|e| {
        VaggaError::new(format!(
            "cannot run {} programs on this host ({native}): {e}",
            release.arch
        ))
        .with_hint(
            "install a binfmt emulator on the host; on Debian, install qemu-user-static and binfmt-support \
             (since trixie: qemu-user-binfmt)",
        )
    })
}

fn example_codename(family: AptDistroFamily) -> &'static str {
    match family {
        AptDistroFamily::Debian => "trixie",
        AptDistroFamily::Ubuntu => "noble",
    }
}

/// Downloads, verifies, unpacks and configures the base packages. Returns the suites that the mirror
/// provides.
fn install_base_system(
    b: &mut ImageBuilder,
    release: &DebianBootstrapSpec,
) -> Result<Vec<VerifiedDebianSuite>, VaggaError> {
    let proxies = if b.project.settings.proxy_env_vars {
        ProxySettingsSource::EnvironmentWithFallback(apt_conf::proxies(Path::new(host::APT_CONFIG_DIR)))
    } else {
        ProxySettingsSource::None
    };
    let keyring = release
        .keyring
        .as_ref()
        .map(|k| b.project.resolve_path(k))
        .transpose()?;
    let trust = AptReleaseSignaturePolicy::new(release.family, keyring.as_deref(), release.trusted);
    let mirrors = release.mirrors(b);
    let dir = b.storage.shared.join("debian");
    let mut http = HttpMirrorTransport::new(proxies);
    let mut store = DebianDownloadCache::open(&dir, &mut http).with_path("open the cache", &dir)?;
    let suites = find_suites(&mut store, release, &mirrors, &trust)?;
    if let Some(suite) = suites.first().filter(|_| release.trusted) {
        b.progress.warn(&format!(
            "signatures of {} are not verified, because `trusted: true` is set for this repository; \
             remove that key unless you trust the mirror and the network",
            suite.archive.site.url
        ));
    }
    let mut extra_packages = release.extra_packages.clone();
    if suites.iter().any(|s| s.archive.site.url.starts_with("https:")) {
        extra_packages.extend(
            release
                .quirks()
                .packages_for_https()
                .iter()
                .map(ToString::to_string),
        );
    }
    let request = BasePackageSelectionRequest {
        arch: &release.arch,
        components: &release.components,
        variant: release.variant,
        extra_packages: &extra_packages,
    };
    let choices = acquire::select_packages(&mut store, &suites, &request)?;
    let cache_key = system_cache::cache_key(b, release, &choices);
    let cached_system = cache_key.map(|key| store.system_path(&key));
    if !cached_system
        .as_ref()
        .is_some_and(|path| system_cache::restore(b, path))
    {
        install(b, release, &mut store, &suites, &choices)?;
        if let Some(path) = &cached_system {
            system_cache::save(b, path, store.tmp());
        }
    }
    Ok(suites)
}

/// Downloads, unpacks and configures the selected packages.
fn install(
    b: &mut ImageBuilder,
    release: &DebianBootstrapSpec,
    store: &mut DebianDownloadCache<'_>,
    suites: &[VerifiedDebianSuite],
    choices: &[SelectedDebianPackage],
) -> Result<(), VaggaError> {
    let progress = &mut b.progress;
    let files = acquire::fetch_packages(store, suites, choices, &mut |done, total| {
        progress.report_bytes("packages", done, total)
    })?;
    let merged_usr = release.quirks().has_merged_usr();
    let preserve_owners = !b.ids.is_single_id();
    let unpacked = install::unpack(&b.root, choices, &files, merged_usr, preserve_owners, store.tmp())?;
    write(b, "/etc/dpkg/dpkg.cfg.d/02apt-speedup", apt_files::DPKG_SPEEDUP)?;
    write(b, "/usr/sbin/policy-rc.d", apt_files::POLICY_RC_D)?;
    b.root
        .chmod("/usr/sbin/policy-rc.d", 0o755)
        .with_path("change the mode of", "/usr/sbin/policy-rc.d")?;
    check_emulation(b, release)?;
    configure(b, release, &install::configure_script(choices, &unpacked))
}

/// Returns the suites of the release from the first mirror that has it.
fn find_suites(
    store: &mut DebianDownloadCache<'_>,
    release: &DebianBootstrapSpec,
    mirrors: &[AptMirror],
    trust: &AptReleaseSignaturePolicy,
) -> Result<Vec<VerifiedDebianSuite>, VaggaError> {
    let mut mirror_errors = Vec::new();
    for mirror in mirrors {
        let archives = mirror::archives(release.family, &release.codename, mirror);
        match acquire::fetch_suites(store, release.family, &archives, trust) {
            Ok(Some(suites)) => return Ok(suites),
            Ok(None) => {
                mirror_errors.push(format!("{} has no suite {:?}", mirror.main.url, release.codename))
            }
            Err(e) if mirror_errors.is_empty() => return Err(e),
            Err(e) => mirror_errors.push(e.message),
        }
    }
    Err(VaggaError::new(mirror_errors.join("; ")).with_hint(format!(
        "check the codename, the step's `mirror` key and the `{}` setting",
        release.family.mirror_setting_name()
    )))
}

/// Log file for the output of dpkg, which is shown only if dpkg fails.
const DPKG_LOG_PATH: &str = "/run/vagga/dpkg.log";

/// Runs `script` in the container to configure the unpacked packages, which runs their maintainer scripts.
fn configure(b: &mut ImageBuilder, release: &DebianBootstrapSpec, script: &str) -> Result<(), VaggaError> {
    b.root
        .mkdir_all("/run/vagga", 0o755)
        .with_path("create directory", "/run/vagga")?;
    write(b, "/run/vagga/maintainer-scripts", script)?;
    let disable_makedev = apt_files::DISABLE_MAKEDEV_COMMAND;
    let wrapper_script = format!(
        "{disable_makedev}\n/bin/sh /run/vagga/maintainer-scripts >{DPKG_LOG_PATH} 2>&1 && exit\ncode=$?\ntail -n 60 {DPKG_LOG_PATH} >&2\n\
         exit $code\n"
    );
    write(b, "/run/vagga/configure", &wrapper_script)?;
    let mut command = InContainerBuildCommand::new(["/bin/sh", "/run/vagga/configure"]);
    command.work_dir = "/".into();
    command.environ = [
        ("DEBIAN_FRONTEND", "noninteractive"),
        ("DEBCONF_NONINTERACTIVE_SEEN", "true"),
        ("LC_ALL", "C.UTF-8"),
    ]
    .map(|(k, v)| (k.to_string(), v.to_string()))
    .into();
    command.skip_sync = release.eatmydata;
    b.run(&command).map_err(|e| {
        VaggaError::new(format!(
            "cannot configure the packages of {}: {e}; see the output of dpkg above for the package that \
             failed",
            release.codename
        ))
    })
}

/// Writes the apt sources and configuration into a newly installed system.
fn configure_apt(
    b: &mut ImageBuilder,
    release: &DebianBootstrapSpec,
    archives: &[AptSuiteLocation],
) -> Result<(), VaggaError> {
    let signed_by = keyring_in_image(b, release)?;
    let source = |archive: &AptSuiteLocation| AptSourceEntry {
        signed_by: signed_by.clone(),
        trusted: release.trusted && release.keyring.is_none(),
        ..distribution_source(release, archive)
    };
    let distribution_sources: Vec<AptSourceEntry> = archives.iter().map(source).collect();
    let text = if release.quirks().reads_deb822() {
        sources::format_deb822(&distribution_sources)
    } else {
        sources::format_lines(&distribution_sources)
    };
    write(b, release.sources_path(), &text)?;
    write(b, "/etc/apt/apt.conf.d/01norecommend", apt_files::NO_RECOMMENDS)
}

/// Returns the apt source entry for `archive`, one of the distribution's official suites.
pub(super) fn distribution_source(
    release: &DebianBootstrapSpec,
    archive: &AptSuiteLocation,
) -> AptSourceEntry {
    AptSourceEntry {
        url: archive.site.url.clone(),
        suite: archive.suite.clone(),
        components: release.components.clone(),
        // When vagga installs the base system, it accepts an expired `Release` file if the repository is no
        // longer updated or is marked as `trusted`. Make apt accept the file too.
        frozen: archive.site.frozen || release.trusted,
        ..AptSourceEntry::default()
    }
}

/// Returns the keyring path for the `signed-by` option of the distribution's apt sources. If the build step
/// specifies a keyring file, that file is copied into the image and used. Otherwise the path is that of the
/// keyring which the distribution's keyring package installs.
///
/// Returns `None` if apt should use all trusted keys. Versions of apt without `signed-by` support always do.
fn keyring_in_image(
    b: &mut ImageBuilder,
    release: &DebianBootstrapSpec,
) -> Result<Option<String>, VaggaError> {
    let supports_signed_by = release.quirks().reads_deb822();
    if let Some(keyring) = &release.keyring {
        let bytes = b.project.read(keyring)?;
        let dir = if supports_signed_by {
            "/etc/apt/keyrings"
        } else {
            TRUSTED_KEYS_DIR
        };
        let target = write_key(b, release, dir, release.family.id(), &bytes)?;
        return Ok(if supports_signed_by { Some(target) } else { None });
    }
    let distribution_keyring = apt_files::keyring_in_image(release.family);
    let use_distribution_keyring =
        !release.trusted && supports_signed_by && b.root.exists(distribution_keyring);
    Ok(use_distribution_keyring.then(|| distribution_keyring.to_string()))
}

/// Directory of the keys that apt trusts for sources without `signed-by`.
pub(super) const TRUSTED_KEYS_DIR: &str = "/etc/apt/trusted.gpg.d";

/// Writes a key file to `dir` in a format that the release's apt can read. Returns the path of the file.
pub(super) fn write_key(
    b: &mut ImageBuilder,
    release: &DebianBootstrapSpec,
    dir: &str,
    name: &str,
    bytes: &[u8],
) -> Result<String, VaggaError> {
    let armored = armor::is_armored(bytes);
    if !armored || release.quirks().reads_armored_keys() {
        let path = format!("{dir}/{name}.{}", if armored { "asc" } else { "gpg" });
        write_bytes(b, &path, bytes)?;
        return Ok(path);
    }
    let binary = armor::dearmor(bytes).ok_or_else(|| {
        VaggaError::new(format!(
            "signing key {name:?} is not a valid ASCII-armored key; replace the key file that this step \
             uses with the output of `gpg --export --armor FINGERPRINT`"
        ))
    })?;
    let path = format!("{dir}/{name}.gpg");
    write_bytes(b, &path, &binary)?;
    Ok(path)
}

/// Writes `text` to a file in the root filesystem, creating its parent directories.
pub fn write(b: &mut ImageBuilder, path: impl AsRef<Path>, text: &str) -> Result<(), VaggaError> {
    write_bytes(b, path, text.as_bytes())
}

/// Writes `bytes` to a file in the root filesystem, creating its parent directories.
pub fn write_bytes(b: &mut ImageBuilder, path: impl AsRef<Path>, bytes: &[u8]) -> Result<(), VaggaError> {
    let path = path.as_ref();
    let dir = path.parent().unwrap_or(Path::new("/"));
    b.root.mkdir_all(dir, 0o755).with_path("create directory", dir)?;
    b.root
        .create(path, 0o644)
        .and_then(|mut f| f.write_all(bytes))
        .with_path("write", path)
}
