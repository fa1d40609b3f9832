//! Implements `!Debian`, `!Ubuntu` and their detailed variants, which install and configure a base system in
//! an empty root filesystem.

use std::io::Write;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::acquire::{self, Request, Suite, Trust};
use super::apt_conf;
use super::apt_files;
use super::choice::Choice;
use super::host::{self, Host};
use super::install;
use super::mirror::{self, Archive, Family, Mirror};
use super::releases::{self, Traits};
use super::sources::{self, Source};
use super::store::{Http, Store};
use super::system::AptSystem;
use super::systems;
use super::variant::Variant;
use crate::vagga::build::builder::Builder;
use crate::vagga::build::command::GuestCommand;
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::fetch::Proxies;
use crate::vagga::signature::armor;

/// The Debian or Ubuntu base system that a build step requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub family: Family,
    /// Release codename or suite, such as `trixie`, `stable` or `noble`.
    pub codename: String,
    /// Mirror URL specified by the step. It overrides the mirror in the settings.
    pub mirror: Option<String>,
    pub arch: String,
    pub variant: Variant,
    pub components: Vec<String>,
    /// Path of a keyring file, relative to the project directory.
    pub keyring: Option<PathBuf>,
    /// Whether to accept missing and invalid signatures.
    pub trusted: bool,
    /// Whether to skip `fsync` while installing packages.
    pub eatmydata: bool,
    /// Packages to install in addition to the variant's packages.
    pub also: Vec<String>,
}

impl Release {
    /// Creates a spec with the distribution's defaults and the host's architecture.
    pub fn new(family: Family, codename: &str) -> Release {
        Release {
            family,
            codename: codename.to_string(),
            mirror: None,
            arch: mirror::native_arch().to_string(),
            variant: Variant::Minbase,
            components: family.components(),
            keyring: None,
            trusted: false,
            eatmydata: true,
            also: Vec::new(),
        }
    }

    /// Returns the mirror specified by the step or the settings, or else the default candidate mirrors.
    pub fn mirrors(&self, b: &Builder) -> Vec<Mirror> {
        let setting = match self.family {
            Family::Debian => &b.project.settings.debian_mirror,
            Family::Ubuntu => &b.project.settings.ubuntu_mirror,
        };
        let given = self.mirror.as_deref().or(setting.as_deref());
        mirror::candidates(self.family, &self.codename, given, &Host::read(), &self.arch)
    }

    /// Returns the properties in which this release differs from current releases.
    pub fn traits(&self) -> &'static Traits {
        releases::traits(self.family, &self.codename)
    }

    /// Returns the path in the image of the sources file that lists the distribution's own archives.
    pub fn sources_path(&self) -> PathBuf {
        let ending = match self.traits().reads_deb822() {
            true => "sources",
            false => "list",
        };
        format!("/etc/apt/sources.list.d/{}.{ending}", self.family.id()).into()
    }
}

/// Installs the base system and makes it the active distribution.
pub fn bootstrap(b: &mut Builder, release: &Release) -> Result<(), Failure> {
    b.state
        .set_distribution(Box::new(AptSystem::new(release.clone())))?;
    check(release)?;
    let suites = unpack(b, release)?;
    let archives: Vec<Archive> = suites.into_iter().map(|s| s.archive).collect();
    configure_apt(b, release, &archives)?;
    prepare(b)
}

fn prepare(b: &mut Builder) -> Result<(), Failure> {
    b.with_distribution(|distribution, b| distribution.as_apt().map_or(Ok(()), |system| system.prepare(b)))
}

/// Makes an existing system in the root filesystem, such as one unpacked from a tarball, the active
/// distribution.
pub fn adopt(b: &mut Builder, release: &Release) -> Result<(), Failure> {
    b.state
        .set_distribution(Box::new(AptSystem::new(release.clone())))?;
    let archives = archives(b, release);
    b.root
        .remove_all("/etc/apt/sources.list")
        .at("remove", "/etc/apt/sources.list")?;
    write(b, "/etc/dpkg/dpkg.cfg.d/02apt-speedup", apt_files::DPKG_SPEEDUP)?;
    configure_apt(b, release, &archives)?;
    prepare(b)
}

/// Returns the archives of the first mirror, without checking that the mirror has the release.
pub(super) fn archives(b: &Builder, release: &Release) -> Vec<Archive> {
    let mirrors = release.mirrors(b);
    let first = mirrors.first();
    first.map_or_else(Vec::new, |m| {
        mirror::archives(release.family, &release.codename, m)
    })
}

fn check(release: &Release) -> Result<(), Failure> {
    let plain = |s: &str| !s.is_empty() && s.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if !plain(&release.codename) || !plain(&release.arch) {
        return Err(Failure::new(format!(
            "invalid codename or architecture: {:?}, {:?}",
            release.codename, release.arch
        ))
        .with_hint(format!(
            "use the codename of a release of {}, for example {}",
            release.family.name(),
            example(release.family)
        )));
    }
    Ok(())
}

/// Checks that programs of a foreign architecture can run, so that the build does not fail halfway through a
/// maintainer script.
fn check_emulation(b: &mut Builder, release: &Release) -> Result<(), Failure> {
    let native = mirror::native_arch();
    if release.arch == native {
        return Ok(());
    }
    let mut command = GuestCommand::new(["/bin/true"]);
    command.work_dir = "/".into();
    b.run(&command).map_err(|e| {
        Failure::new(format!(
            "cannot run {} programs on this host ({native}): {e}",
            release.arch
        ))
        .with_hint(
            "install a binfmt emulator on the host; on Debian, install qemu-user-static and binfmt-support \
             (since trixie: qemu-user-binfmt)",
        )
    })
}

fn example(family: Family) -> &'static str {
    match family {
        Family::Debian => "trixie",
        Family::Ubuntu => "noble",
    }
}

/// Downloads, verifies, unpacks and configures the base packages. Returns the suites that the mirror
/// provides.
fn unpack(b: &mut Builder, release: &Release) -> Result<Vec<Suite>, Failure> {
    let proxies = match b.project.settings.proxy_env_vars {
        true => Proxies::EnvironmentElse(apt_conf::proxies(Path::new(host::APT))),
        false => Proxies::None,
    };
    let keyring = release.keyring.as_ref().map(|k| b.project.file(k)).transpose()?;
    let trust = Trust::new(release.family, keyring.as_deref(), release.trusted);
    let mirrors = release.mirrors(b);
    let dir = b.storage.shared.join("debian");
    let mut http = Http::new(proxies);
    let mut store = Store::open(&dir, &mut http).at("open the cache", &dir)?;
    let suites = find(&mut store, release, &mirrors, &trust)?;
    if let Some(suite) = suites.first().filter(|_| release.trusted) {
        b.progress.warn(&format!(
            "signatures of {} are not verified (trusted: true)",
            suite.archive.site.url
        ));
    }
    let mut also = release.also.clone();
    if suites.iter().any(|s| s.archive.site.url.starts_with("https:")) {
        also.extend(
            release
                .traits()
                .packages_for_https()
                .iter()
                .map(ToString::to_string),
        );
    }
    let request = Request {
        arch: &release.arch,
        components: &release.components,
        variant: release.variant,
        also: &also,
    };
    let choices = acquire::choose(&mut store, &suites, &request)?;
    let place = systems::place(b, release, &choices);
    let place = place.map(|key| store.system_path(&key));
    if !place.as_ref().is_some_and(|path| systems::unpack(b, path)) {
        install(b, release, &mut store, &suites, &choices)?;
        if let Some(path) = &place {
            systems::keep(b, path, store.tmp());
        }
    }
    Ok(suites)
}

/// Downloads, unpacks and configures the selected packages.
fn install(
    b: &mut Builder,
    release: &Release,
    store: &mut Store<'_>,
    suites: &[Suite],
    choices: &[Choice],
) -> Result<(), Failure> {
    let progress = &mut b.progress;
    let files = acquire::fetch_packages(store, suites, choices, &mut |done, all| {
        progress.bytes("packages", done, all)
    })?;
    let merged_usr = release.traits().has_merged_usr();
    let owners = !b.ids.is_single();
    let unpacked = install::unpack(&b.root, choices, &files, merged_usr, owners, store.tmp())?;
    write(b, "/etc/dpkg/dpkg.cfg.d/02apt-speedup", apt_files::DPKG_SPEEDUP)?;
    write(b, "/usr/sbin/policy-rc.d", apt_files::POLICY_RC_D)?;
    b.root
        .chmod("/usr/sbin/policy-rc.d", 0o755)
        .at("change the mode of", "/usr/sbin/policy-rc.d")?;
    check_emulation(b, release)?;
    configure(b, release, &install::configure_script(choices, &unpacked))
}

/// Returns the suites of the release from the first mirror that has it.
fn find(
    store: &mut Store<'_>,
    release: &Release,
    mirrors: &[Mirror],
    trust: &Trust,
) -> Result<Vec<Suite>, Failure> {
    let mut without = Vec::new();
    for mirror in mirrors {
        let archives = mirror::archives(release.family, &release.codename, mirror);
        match acquire::suites(store, release.family, &archives, trust) {
            Ok(Some(suites)) => return Ok(suites),
            Ok(None) => without.push(format!("{} has no suite {:?}", mirror.main.url, release.codename)),
            Err(e) if without.is_empty() => return Err(e),
            Err(e) => without.push(e.message),
        }
    }
    Err(Failure::new(without.join("; ")).with_hint(format!(
        "check the codename, the step's `mirror` key and the `{}` setting",
        release.family.setting()
    )))
}

/// Log file for the output of dpkg, which is shown only if dpkg fails.
const LOG: &str = "/run/vagga/dpkg.log";

/// Runs the maintainer scripts in the container.
fn configure(b: &mut Builder, release: &Release, script: &str) -> Result<(), Failure> {
    b.root
        .mkdir_all("/run/vagga", 0o755)
        .at("create directory", "/run/vagga")?;
    write(b, "/run/vagga/maintainer-scripts", script)?;
    let keep_devices = apt_files::KEEP_DEVICES;
    let quiet = format!(
        "{keep_devices}\n/bin/sh /run/vagga/maintainer-scripts >{LOG} 2>&1 && exit\ncode=$?\ntail -n 60 {LOG} >&2\n\
         exit $code\n"
    );
    write(b, "/run/vagga/configure", &quiet)?;
    let mut command = GuestCommand::new(["/bin/sh", "/run/vagga/configure"]);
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
        Failure::new(format!(
            "cannot configure the packages of {}: {e}; see the output of dpkg above for the package that \
             failed",
            release.codename
        ))
    })
}

/// Writes the apt sources and configuration into a newly installed system.
fn configure_apt(b: &mut Builder, release: &Release, archives: &[Archive]) -> Result<(), Failure> {
    let signed_by = keyring_in_image(b, release)?;
    let source = |archive: &Archive| Source {
        signed_by: signed_by.clone(),
        trusted: release.trusted && release.keyring.is_none(),
        ..own_source(release, archive)
    };
    let own: Vec<Source> = archives.iter().map(source).collect();
    let text = match release.traits().reads_deb822() {
        true => sources::paragraphs(&own),
        false => sources::lines(&own),
    };
    write(b, release.sources_path(), &text)?;
    write(b, "/etc/apt/apt.conf.d/01norecommend", apt_files::NO_RECOMMENDS)
}

/// Returns the apt source entry for one of the distribution's own archives.
pub(super) fn own_source(release: &Release, archive: &Archive) -> Source {
    Source {
        url: archive.site.url.clone(),
        suite: archive.suite.clone(),
        components: release.components.clone(),
        // Otherwise apt would reject an expired release file that the bootstrap accepted.
        frozen: archive.site.frozen || release.trusted,
        ..Source::default()
    }
}

/// Returns the `signed-by` keyring for the distribution's archives. This is the project's keyring, which is
/// copied into the image, or else the keyring from the distribution's package.
///
/// Returns `None` if apt should use all trusted keys, as versions without `signed-by` support do.
fn keyring_in_image(b: &mut Builder, release: &Release) -> Result<Option<String>, Failure> {
    let separate = release.traits().reads_deb822();
    if let Some(keyring) = &release.keyring {
        let bytes = b.project.read(keyring)?;
        let dir = match separate {
            true => "/etc/apt/keyrings",
            false => TRUSTED_KEYS,
        };
        let target = write_key(b, release, dir, release.family.id(), &bytes)?;
        return Ok(if separate { Some(target) } else { None });
    }
    let own = apt_files::keyring_in_image(release.family);
    let has_own = !release.trusted && separate && b.root.exists(own);
    Ok(has_own.then(|| own.to_string()))
}

/// Directory of the keys that apt trusts for sources without `signed-by`.
pub(super) const TRUSTED_KEYS: &str = "/etc/apt/trusted.gpg.d";

/// Writes a key file to `dir` in a format that the release's apt can read. Returns the path of the file.
pub(super) fn write_key(
    b: &mut Builder,
    release: &Release,
    dir: &str,
    name: &str,
    bytes: &[u8],
) -> Result<String, Failure> {
    let armored = armor::is_armored(bytes);
    if !armored || release.traits().reads_armored_keys() {
        let path = format!("{dir}/{name}.{}", if armored { "asc" } else { "gpg" });
        write_bytes(b, &path, bytes)?;
        return Ok(path);
    }
    let binary = armor::dearmor(bytes).ok_or_else(|| {
        Failure::new(format!(
            "key {name} is not a valid ASCII-armored key; export it again with `gpg --export --armor`"
        ))
    })?;
    let path = format!("{dir}/{name}.gpg");
    write_bytes(b, &path, &binary)?;
    Ok(path)
}

/// Writes `text` to a file in the root filesystem, creating its parent directories.
pub fn write(b: &mut Builder, path: impl AsRef<Path>, text: &str) -> Result<(), Failure> {
    write_bytes(b, path, text.as_bytes())
}

/// Writes `bytes` to a file in the root filesystem, creating its parent directories.
pub fn write_bytes(b: &mut Builder, path: impl AsRef<Path>, bytes: &[u8]) -> Result<(), Failure> {
    let path = path.as_ref();
    let dir = path.parent().unwrap_or(Path::new("/"));
    b.root.mkdir_all(dir, 0o755).at("create directory", dir)?;
    b.root
        .create(path, 0o644)
        .and_then(|mut f| f.write_all(bytes))
        .at("write", path)
}
