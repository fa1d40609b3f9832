//! Implements package management for Debian and Ubuntu builds by running `apt-get` in the container.
//!
//! Builds share apt's caches. apt's directory of downloaded `.deb` files is mounted from vagga's cache. The
//! package lists are copied from the cache before use and back afterwards. Services are prevented from
//! starting during the build. None of this setup remains in the image.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use serde_derive::{Deserialize, Serialize};
use sys::fs::{FileLock, lock_waiting};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::FallbackProxies;

use super::bootstrap::{self, DebianBootstrapSpec};
use super::lists::{self, APT_LISTS_DIR};
use super::mirror::AptDistroFamily;
use super::sources::{self, AptSourceEntry};
use super::{apt_conf, apt_files, features, host, local_archives};
use crate::images::build::builder::ImageBuilder;
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::distro::{DistroPackageManager, DistroPackageManagerSnapshot, RequiredDistroTool};
use crate::images::build::finish;

const POLICY_RC_D_PATH: &str = "/usr/sbin/policy-rc.d";
/// Path of the sources file that enables Ubuntu's `universe` component.
pub(super) const UNIVERSE_SOURCES_PATH: &str = "/etc/apt/sources.list.d/universe.list";
const APT_GET: &str = "/usr/bin/apt-get";
const APT_CACHE_DIR: &str = "/var/cache/apt";

/// Logs and backup files from package management that are removed from the image.
const LEFTOVER_PATHS: [&str; 12] = [
    "/var/log/alternatives.log",
    "/var/log/bootstrap.log",
    "/var/log/dpkg.log",
    "/var/log/apt/history.log",
    "/var/log/apt/term.log",
    "/var/log/apt/eipp.log.xz",
    "/var/spool/rsyslog",
    "/var/lib/dpkg/status-old",
    "/var/lib/dpkg/diversions-old",
    "/var/lib/dpkg/statoverride-old",
    "/var/cache/debconf/config.dat-old",
    "/var/cache/debconf/templates.dat-old",
];

/// The package management state of a build that uses Debian or Ubuntu.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AptPackageManager {
    pub(super) release: DebianBootstrapSpec,
    /// Whether this build has mounted the caches and written the build-time apt configuration.
    prepared: bool,
    /// Whether the list of apt sources has changed since the last `apt-get update`.
    stale: bool,
    /// Whether this build has downloaded package lists that should be saved to the cache.
    updated: bool,
    /// Whether Ubuntu's `universe` component is enabled.
    universe: bool,
    /// Packages requested by `!Install`, which must stay in the image.
    #[serde(rename = "kept")]
    pub(super) runtime_packages: BTreeSet<String>,
    /// Packages to remove at the end of the build.
    pub(super) build_deps: BTreeSet<String>,
    /// All packages that were installed only to satisfy build-time dependencies, including their transitive
    /// dependencies.
    #[serde(rename = "introduced")]
    pub(super) installed_for_build: BTreeSet<String>,
    #[serde(rename = "eatmydata_said")]
    eatmydata_logged: bool,
}

impl AptPackageManager {
    /// Creates the initial state for `release` without installing anything.
    pub fn new(release: DebianBootstrapSpec) -> AptPackageManager {
        let universe = release.components.iter().any(|c| c == "universe");
        AptPackageManager {
            release,
            prepared: false,
            stale: true,
            updated: false,
            universe,
            runtime_packages: BTreeSet::new(),
            build_deps: BTreeSet::new(),
            installed_for_build: BTreeSet::new(),
            eatmydata_logged: false,
        }
    }

    /// Resumes from the package management state that an earlier build saved with a cached image layer. apt's
    /// package lists in that layer are treated as outdated.
    pub fn resume(mut self, b: &mut ImageBuilder) -> Result<AptPackageManager, VaggaError> {
        self.stale = true;
        self.updated = false;
        if self.prepared {
            self.write_build_conf(b)?;
            local_archives::mount_all(b)?;
        }
        Ok(self)
    }

    pub fn family(&self) -> AptDistroFamily {
        self.release.family
    }

    /// Returns the release's codename, or a suite name such as `stable` if the build step specified one
    /// instead.
    pub fn codename(&self) -> &str {
        &self.release.codename
    }

    /// Prepares the root filesystem for apt and dpkg. Runs only once per build.
    pub(super) fn prepare(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        if self.prepared {
            return Ok(());
        }
        let language = match self.family() {
            AptDistroFamily::Debian => "C.UTF-8",
            AptDistroFamily::Ubuntu => "en_US.UTF-8",
        };
        let games = ":/usr/games:/usr/local/games";
        let path = b.environ.entry("PATH".to_string()).or_default();
        if !path.ends_with(games) {
            path.push_str(games);
        }
        for (name, value) in [
            ("DEBIAN_FRONTEND", "noninteractive"),
            ("LANG", language),
            ("APT_CONFIG", apt_files::BUILD_CONF_PATH),
        ] {
            b.environ.insert(name.to_string(), value.to_string());
        }
        self.write_build_conf(b)?;
        if !b.root.exists(POLICY_RC_D_PATH) {
            bootstrap::write(b, POLICY_RC_D_PATH, apt_files::POLICY_RC_D)?;
            b.root
                .chmod(POLICY_RC_D_PATH, 0o755)
                .with_path("change the mode of", POLICY_RC_D_PATH)?;
        }
        if b.root.exists(APT_GET) {
            self.prepare_apt(b)?;
        }
        self.prepared = true;
        Ok(())
    }

    /// Mounts apt's package cache and the host directories of `file:` repositories into the build, and
    /// restores the cached package lists.
    fn prepare_apt(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let cache = b.cache_dir(Path::new("apt-cache"))?;
        let partial = cache.join("archives/partial");
        fs::create_dir_all(&partial).with_path("create directory", &partial)?;
        // Use `mount_dir` and not `mount_cache`. The latter would delete the empty subdirectories of apt's
        // cache directory, which the image must keep.
        b.mount_dir(Path::new(APT_CACHE_DIR), &cache, false)?;
        lists::load(b, self.codename())?;
        local_archives::mount_all(b)
    }

    fn write_build_conf(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let certificates = b.root.exists("/run/vagga/ca-certificates.crt");
        let skip_locking = b.project.settings.ubuntu_skip_locking;
        let conf = apt_files::build_conf(certificates, skip_locking, &host_apt_proxies(b));
        bootstrap::write(b, apt_files::BUILD_CONF_PATH, &conf)
    }

    fn update(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        if !self.stale {
            return Ok(());
        }
        local_archives::mount_all(b)?;
        let mut command = self.apt_command(&["apt-get", "update", "-q"]);
        command.skip_sync = true;
        b.run(&command).map_err(|e| {
            VaggaError::new(format!("cannot update the package lists: {e}")).with_hint(format!(
                "see apt's output above for the repository that failed; if it is the distribution's \
                 mirror, choose another with the `{}` setting",
                self.family().mirror_setting_name()
            ))
        })?;
        self.stale = false;
        self.updated = true;
        Ok(())
    }

    pub(super) fn apt_command<S: AsRef<str>>(&self, args: &[S]) -> InContainerBuildCommand {
        let mut command = InContainerBuildCommand::new(args.iter().map(|w| w.as_ref().to_string()));
        command.work_dir = "/".into();
        command.skip_sync = self.release.eatmydata;
        command
    }

    /// Runs `apt-get install` while holding a lock that excludes other builds that share the cache.
    pub(super) fn apt_install(
        &mut self,
        b: &mut ImageBuilder,
        packages: &[String],
    ) -> Result<(), VaggaError> {
        if packages.is_empty() {
            return Ok(());
        }
        self.prepare(b)?;
        if !b.root.exists(APT_GET) {
            return Err(
                VaggaError::new("apt-get is not installed in the container").with_hint(
                    "a base system with `variant: essential` has no apt; set `variant: minbase` in the \
                     !DebianRelease step",
                ),
            );
        }
        self.update(b)?;
        if self.release.eatmydata && !self.eatmydata_logged {
            log::info!("eatmydata is enabled: a seccomp filter skips fsync");
            self.eatmydata_logged = true;
        }
        let mut args: Vec<String> = ["apt-get", "install", "-q", "-y", "--"].map(String::from).into();
        args.extend_from_slice(packages);
        let _lock = self.lock_archives(b)?;
        b.run(&self.apt_command(&args))
    }

    pub(super) fn lock_archives(&self, b: &mut ImageBuilder) -> Result<Option<FileLock>, VaggaError> {
        if b.project.settings.ubuntu_skip_locking {
            return Ok(None);
        }
        let path = b.cache_dir(Path::new("apt-cache"))?.join("apt-get-install.lock");
        let notify_waiting = || {
            b.progress
                .note("Another build is installing packages with apt-get. Waiting...");
        };
        lock_waiting(&path, notify_waiting)
            .map(Some)
            .with_path("lock", &path)
    }

    /// Enables Ubuntu's `universe` component.
    pub fn enable_universe(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        if self.universe || self.family() != AptDistroFamily::Ubuntu {
            return Ok(());
        }
        let mut universe = self.distribution_sources(b);
        universe
            .iter_mut()
            .for_each(|source| source.components = vec!["universe".to_string()]);
        let text = sources::format_lines(&universe);
        bootstrap::write(b, UNIVERSE_SOURCES_PATH, &text)?;
        self.universe = true;
        self.stale = true;
        Ok(())
    }

    /// Records that Ubuntu's `universe` component is enabled, without changing any files. This is used when a
    /// container is based on another container's image, in which the component is already enabled.
    pub fn replay_universe(&mut self) {
        self.universe = true;
    }

    /// Returns the distribution's own apt sources, as configured in the image.
    fn distribution_sources(&self, b: &ImageBuilder) -> Vec<AptSourceEntry> {
        let configured = sources::read_file(&b.root, &self.release.sources_path());
        if !configured.is_empty() {
            return configured;
        }
        let archives = bootstrap::archives(b, &self.release);
        let source = |archive| bootstrap::distribution_source(&self.release, archive);
        archives.iter().map(source).collect()
    }

    /// Implements `!UbuntuRepo` and `!Repo` by adding an apt source.
    pub fn add_source(
        &mut self,
        b: &mut ImageBuilder,
        url: Option<&str>,
        suite: Option<&str>,
        components: &[String],
        trusted: bool,
    ) -> Result<(), VaggaError> {
        let suite_name = suite.unwrap_or(self.codename()).to_string();
        let name = apt_files::repo_file_name(url, &suite_name, components);
        let main_source = self
            .distribution_sources(b)
            .into_iter()
            .next()
            .unwrap_or_default();
        let url = url.unwrap_or(&main_source.url);
        // apt requires all entries for the same archive to have the same verification options.
        let template = if url.trim_end_matches('/') == main_source.url {
            main_source.clone()
        } else {
            AptSourceEntry {
                trusted,
                ..AptSourceEntry::default()
            }
        };
        let source = AptSourceEntry {
            url: url.to_string(),
            suite: suite_name,
            components: components.to_vec(),
            ..template
        };
        if url.starts_with("https:") {
            self.install_https(b)?;
        }
        let path = format!("/etc/apt/sources.list.d/{name}");
        bootstrap::write(b, path, &sources::format_line(&source))?;
        self.stale = true;
        Ok(())
    }

    /// Installs the packages that apt needs for HTTPS sources. They stay in the image, because apt fails
    /// without them while such a source is configured.
    fn install_https(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let packages = self.release.quirks().packages_for_https().iter();
        let missing: Vec<String> = packages
            .map(ToString::to_string)
            .filter(|p| !self.runtime_packages.contains(p))
            .collect();
        self.apt_install(b, &missing)?;
        self.runtime_packages.extend(missing);
        Ok(())
    }

    fn write_package_list(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let mut command = self.apt_command(&["dpkg", "-l"]);
        command.environ.insert("COLUMNS".into(), "200".into());
        b.save_package_list(&command, "the installed packages", "debian-packages.txt")
    }

    fn clean_up(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        if b.root.exists(APT_GET) {
            finish::empty_dir(&b.root, Path::new(APT_LISTS_DIR))?;
            let partial = format!("{APT_LISTS_DIR}/partial");
            b.root
                .mkdir_all(&partial, 0o755)
                .with_path("create directory", &partial)?;
        }
        for path in LEFTOVER_PATHS {
            b.root.remove_all(path).with_path("remove", path)?;
        }
        let written_by_vagga = b
            .root
            .open_read(POLICY_RC_D_PATH)
            .and_then(io::read_to_string)
            .is_ok_and(|t| t == apt_files::POLICY_RC_D);
        if written_by_vagga {
            b.root
                .unlink(POLICY_RC_D_PATH)
                .with_path("remove", POLICY_RC_D_PATH)?;
        }
        Ok(())
    }
}

impl DistroPackageManager for AptPackageManager {
    fn name(&self) -> String {
        format!("{} {}", self.family().name(), self.codename())
    }

    fn install(&mut self, b: &mut ImageBuilder, packages: &[String]) -> Result<(), VaggaError> {
        self.apt_install(b, packages)?;
        self.replay_install(packages);
        Ok(())
    }

    fn build_deps(&mut self, b: &mut ImageBuilder, packages: &[String]) -> Result<(), VaggaError> {
        let before = Self::installed(b)?;
        self.apt_install(b, packages)?;
        self.installed_for_build
            .extend(Self::installed(b)?.difference(&before).cloned());
        let new = packages
            .iter()
            .map(|p| apt_files::bare_name(p).to_string())
            .filter(|p| !before.contains(p));
        self.build_deps.extend(new);
        Ok(())
    }

    fn add_repo(&mut self, b: &mut ImageBuilder, repo: &str) -> Result<(), VaggaError> {
        let (suite, component) = match repo.split_once('/') {
            Some((suite, component)) => (Some(suite), component),
            None => (None, repo),
        };
        self.add_source(b, None, suite, &[component.to_string()], self.release.trusted)
    }

    fn ensure_feature(
        &mut self,
        b: &mut ImageBuilder,
        feature: RequiredDistroTool,
    ) -> Result<(), VaggaError> {
        self.enable_universe(b)?;
        let packages = features::packages(feature, self.family(), self.codename())?;
        if !packages.runtime.is_empty() {
            self.install(b, &packages.runtime)?;
        }
        if !packages.build.is_empty() {
            self.build_deps(b, &packages.build)?;
        }
        Ok(())
    }

    fn finish(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        // Save apt's package lists to the cache before removing the build dependencies. The removal may drop
        // the image layer that contains the lists.
        if self.updated {
            lists::save(b, self.codename())?;
        }
        self.remove_build_deps(b)?;
        self.write_package_list(b)?;
        if self.prepared {
            self.clean_up(b)?;
        }
        Ok(())
    }

    fn build_only_packages(&self) -> Vec<String> {
        self.installed_for_build
            .difference(&self.runtime_packages)
            .cloned()
            .collect()
    }

    fn replay_install(&mut self, packages: &[String]) {
        self.runtime_packages
            .extend(packages.iter().map(|p| apt_files::bare_name(p).to_string()));
    }

    fn save(&self) -> Option<DistroPackageManagerSnapshot> {
        // Reset the fields that describe only the current vagga process, so that two builds that have reached
        // the same step save identical state.
        Some(DistroPackageManagerSnapshot::Apt(AptPackageManager {
            stale: true,
            updated: false,
            eatmydata_logged: false,
            ..self.clone()
        }))
    }

    fn as_apt(&mut self) -> Option<&mut AptPackageManager> {
        Some(self)
    }
}

/// Returns the proxies from the host's apt configuration that the build should use.
///
/// A proxy is omitted if the build has a proxy environment variable for the same URL scheme. Otherwise apt
/// would prefer the configured proxy over the variable.
fn host_apt_proxies(b: &ImageBuilder) -> FallbackProxies {
    if !b.project.settings.proxy_env_vars {
        return FallbackProxies::default();
    }
    let has_proxy_var = |name: &str| b.environ.contains_key(name) || b.environ.contains_key("all_proxy");
    let host = apt_conf::proxies(Path::new(host::APT_CONFIG_DIR));
    FallbackProxies {
        http: host.http.filter(|_| !has_proxy_var("http_proxy")),
        https: host.https.filter(|_| !has_proxy_var("https_proxy")),
        direct: host.direct,
    }
}
