//! Implements package management for builds that use Alpine Linux as their base system.
//!
//! The image's `/etc/apk/repositories`, `/etc/apk/keys` and `/etc/apk/world` are read again for every
//! operation, so build steps may modify them, including by running `apk` in the container.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::cache::{ApkDownloadCache, ApkIndexCachePolicy};
use super::keys::{ApkKeyring, MAX_KEY_FILE_BYTES};
use super::package::ApkIndexPackage;
use super::program::{self, APK_CACHE_DIR, PlannedApkInstall, StaticApkTool, write};
use super::repository::{self, ApkRepository};
use super::request::{bare_name, is_request, world};
use super::sources::{self, REPOSITORIES_PATH};
use super::{features, installed};
use crate::images::build::builder::ImageBuilder;
use crate::images::build::distro::{DistroPackageManager, DistroPackageManagerSnapshot, RequiredDistroTool};
use crate::images::build::step::AlpineRepoStep;

const APK_KEYS_DIR: &str = "/etc/apk/keys";
const APK_ARCH_FILE: &str = "/etc/apk/arch";
/// The metapackage that is installed first in every Alpine system.
const BASE_PACKAGE: &str = "alpine-base";

/// The package management state of an image build that uses Alpine Linux.
#[derive(Debug)]
pub struct AlpinePackageManager {
    saved: AlpinePackageManagerSnapshot,
    /// The repository signing keys added by the `alpine-keys` setting and by build steps.
    keys: ApkKeyring,
    /// The repositories whose indexes were loaded in this build. Other code refers to them by their position
    /// in this list.
    loaded_repositories: Vec<(ApkRepository, Vec<ApkIndexPackage>)>,
    /// The statically linked `apk` executable, or `None` if this build has not unpacked it yet.
    apk_tool: Option<StaticApkTool>,
}

/// The Alpine package management state that is saved with a cached image layer, so that a later build can
/// resume from that layer. The signing keys are not saved, because they are in the layer's files. The package
/// indexes are loaded again on resume.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AlpinePackageManagerSnapshot {
    version: String,
    arch: String,
    /// Whether this build has already mounted the package cache and set its environment variables.
    prepared: bool,
    /// URLs of the repositories whose signatures are not verified.
    #[serde(rename = "trusted")]
    trusted_urls: BTreeSet<String>,
    /// Packages requested by `!Install`, which must stay in the image.
    #[serde(rename = "kept")]
    runtime_packages: BTreeSet<String>,
    /// Packages to remove at the end of the build.
    build_deps: BTreeSet<String>,
}

/// Implements `!Alpine`: installs and configures a base system in the empty root filesystem.
pub fn bootstrap(b: &mut ImageBuilder, version: &str) -> Result<(), VaggaError> {
    b.state
        .set_distribution(Box::new(AlpinePackageManager::new(version)?))?;
    if !b.root.exists(REPOSITORIES_PATH) {
        let mirror = repository::mirror(b.project.settings.alpine_mirror.as_deref());
        write(
            &b.root,
            REPOSITORIES_PATH,
            format!("{mirror}{version}/main\n").as_bytes(),
        )?;
    }
    b.with_distribution(|distribution, b| match distribution.as_alpine() {
        Some(system) => system.install_base_system(b),
        None => Ok(()),
    })?;
    // Installing the base system has overwritten the name resolution files, such as `/etc/resolv.conf`. Copy
    // the host's versions in again.
    b.refresh_resolver()
}

/// Selects Alpine as the build's distribution without installing anything. This is used when a container is
/// based on another container's image, which already contains Alpine.
pub fn replay(b: &mut ImageBuilder, version: &str) -> Result<(), VaggaError> {
    let mut system = AlpinePackageManager::new(version)?;
    system.prepare(b)?;
    b.state.set_distribution(Box::new(system))
}

impl AlpinePackageManager {
    /// Creates the initial state for Alpine `version` without installing anything. Fails if `version` is
    /// invalid.
    pub fn new(version: &str) -> Result<AlpinePackageManager, VaggaError> {
        AlpinePackageManager::resume(AlpinePackageManagerSnapshot {
            version: version.to_string(),
            arch: repository::target_arch().to_string(),
            ..AlpinePackageManagerSnapshot::default()
        })
    }

    /// Restores the package management state that an earlier build saved with a cached image layer.
    pub fn resume(saved: AlpinePackageManagerSnapshot) -> Result<AlpinePackageManager, VaggaError> {
        let version = &saved.version;
        if !repository::is_version(version) {
            return Err(VaggaError::new(format!("invalid Alpine version {version:?}"))
                .with_hint("use a release such as v3.22, edge or latest-stable"));
        }
        Ok(AlpinePackageManager {
            saved,
            keys: ApkKeyring::default(),
            loaded_repositories: Vec::new(),
            apk_tool: None,
        })
    }

    fn install_base_system(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        write(
            &b.root,
            APK_ARCH_FILE,
            format!("{}\n", self.saved.arch).as_bytes(),
        )?;
        // Remove the `/etc/hosts` and `/etc/resolv.conf` that were copied from the host. apk would treat them
        // as configuration files that the user has modified.
        for path in ["/etc/hosts", "/etc/resolv.conf"] {
            b.root.remove_all(path).with_path("remove", path)?;
        }
        self.add(b, &[BASE_PACKAGE.to_string()])
    }

    /// Mounts the package cache, sets environment variables and loads the keys from the `alpine-keys`
    /// setting. Runs only once per build.
    fn prepare(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        if self.saved.prepared {
            return Ok(());
        }
        b.environ.insert("LANG".into(), "en_US.UTF-8".into());
        if let Some(path) = b.project.settings.alpine_keys.clone() {
            self.add_keys(b, &[b.project.root.join(path)])?;
        }
        if !b.root.exists(APK_CACHE_DIR) {
            // Remove the cache directory at the end of the build. If it stayed in the image, apk would start
            // caching packages in it.
            b.state.remove.insert(APK_CACHE_DIR.into());
        }
        b.mount_cache(Path::new(APK_CACHE_DIR), Path::new("alpine-cache"))?;
        self.saved.prepared = true;
        Ok(())
    }

    /// Adds the keys at `paths` to the keyring, and copies them into the image so that `apk` in the container
    /// trusts them too.
    fn add_keys(&mut self, b: &mut ImageBuilder, paths: &[PathBuf]) -> Result<(), VaggaError> {
        for path in paths {
            let key_files = self.keys.add_path(path).map_err(VaggaError::new)?;
            for (name, pem) in key_files {
                write(&b.root, &format!("{APK_KEYS_DIR}/{name}"), pem.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Returns all trusted keys: the bundled Alpine keys, the keys in the image, and the keys from settings
    /// and build steps.
    fn all_keys(&self, b: &ImageBuilder) -> Result<ApkKeyring, VaggaError> {
        let mut keys = ApkKeyring::bundled(&self.saved.arch);
        let entries = match b.root.read_dir(APK_KEYS_DIR) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            other => other.with_path("read", APK_KEYS_DIR)?,
        };
        for entry in entries {
            let path = Path::new(APK_KEYS_DIR).join(&entry.name);
            let mut pem = String::new();
            let read = b
                .root
                .open_read(&path)
                .and_then(|f| f.take(MAX_KEY_FILE_BYTES).read_to_string(&mut pem));
            if read
                .map_err(|e| e.to_string())
                .and_then(|_| keys.add(&entry.name.to_string_lossy(), &pem))
                .is_err()
            {
                log::warn!(
                    "ignoring {} in the image: not a valid apk public key; replace it with an RSA public \
                     key in PEM format if a repository needs it",
                    path.display()
                );
            }
        }
        keys.extend(&self.keys);
        Ok(keys)
    }

    /// Loads the indexes of `repositories` that have not been loaded yet in this build.
    fn read_indexes(
        &mut self,
        b: &mut ImageBuilder,
        cache: &mut ApkDownloadCache,
        repositories: &[ApkRepository],
        keys: &ApkKeyring,
        freshness: ApkIndexCachePolicy,
    ) -> Result<(), VaggaError> {
        for repository in repositories {
            if self
                .loaded_repositories
                .iter()
                .any(|(loaded, _)| loaded == repository)
            {
                continue;
            }
            let trusted = self.saved.trusted_urls.contains(&repository.url);
            if trusted {
                b.progress.warn(&format!(
                    "signatures of {} are not verified, because `trusted: true` is set for this \
                     repository; remove that key unless you trust the mirror and the network",
                    repository.url
                ));
            }
            let keys = if trusted { None } else { Some(keys) };
            let (index, file) = cache.index(repository, &self.saved.arch, keys, freshness)?;
            let dir = program::repository_dir(self.loaded_repositories.len(), &self.saved.arch);
            write(&b.root, &format!("{dir}/APKINDEX.tar.gz"), &file)?;
            self.loaded_repositories.push((repository.clone(), index));
        }
        Ok(())
    }

    fn cache(&self, b: &ImageBuilder) -> Result<ApkDownloadCache, VaggaError> {
        let dir = b.cache_dir(Path::new("alpine-cache"))?;
        Ok(ApkDownloadCache::new(&dir, b.project.settings.proxy_env_vars))
    }

    /// Installs packages and adds them to apk's world file.
    fn add(&mut self, b: &mut ImageBuilder, requests: &[String]) -> Result<(), VaggaError> {
        self.prepare(b)?;
        if let Some(bad) = requests.iter().find(|request| !is_request(request)) {
            return Err(VaggaError::new(format!("invalid package specification {bad:?}"))
                .with_hint("use name, name=version, name<version, name~version or name@tag"));
        }
        let args = std::iter::once("add").chain(requests.iter().map(String::as_str));
        self.run_apk(b, &args.collect::<Vec<_>>(), ApkIndexCachePolicy::Latest)
    }

    /// Runs an `apk` command in the root filesystem, after downloading the packages that the command will
    /// install.
    fn run_apk(
        &mut self,
        b: &mut ImageBuilder,
        args: &[&str],
        freshness: ApkIndexCachePolicy,
    ) -> Result<(), VaggaError> {
        let keys = self.all_keys(b)?;
        let mut cache = self.cache(b)?;
        let repositories = sources::repositories(&b.root, &self.saved.arch)?;
        self.read_indexes(b, &mut cache, &repositories, &keys, freshness)?;
        let id_of = |r: &ApkRepository| {
            self.loaded_repositories
                .iter()
                .position(|(loaded, _)| loaded == r)
        };
        let repository_ids: Vec<usize> = repositories.iter().filter_map(id_of).collect();
        let tagged = repository_ids
            .iter()
            .zip(&repositories)
            .map(|(repository_id, r)| (*repository_id, r.tag.as_deref()));
        program::write_repository_list(&b.root, tagged)?;
        let program = match self.apk_tool.take() {
            Some(program) => program,
            None => self.unpack_apk_tool(b, &mut cache, &repository_ids, &keys, freshness)?,
        };
        let planned = program.plan(b, args)?;
        self.stage_packages(b, &mut cache, &repository_ids, &planned, &keys)?;
        program.run(b, args, &planned)?;
        self.apk_tool = Some(program);
        Ok(())
    }

    /// Downloads and unpacks the statically linked `apk` executable of this Alpine release. Falls back to the
    /// mirror's `main` repository if none of the container's repositories has the `apk-tools-static` package.
    fn unpack_apk_tool(
        &mut self,
        b: &mut ImageBuilder,
        cache: &mut ApkDownloadCache,
        repository_ids: &[usize],
        keys: &ApkKeyring,
        freshness: ApkIndexCachePolicy,
    ) -> Result<StaticApkTool, VaggaError> {
        let has_apk_tools = |repository_id: &&usize| {
            let packages = self
                .loaded_repositories
                .get(**repository_id)
                .map(|(_, packages)| packages);
            packages.is_some_and(|all| all.iter().any(|p| p.name == program::APK_TOOLS_PACKAGE))
        };
        let repository_id = match repository_ids.iter().find(has_apk_tools) {
            Some(repository_id) => *repository_id,
            None => {
                let mirror = repository::mirror(b.project.settings.alpine_mirror.as_deref());
                let url = format!("{mirror}{}/main", self.saved.version);
                self.read_indexes(b, cache, &[ApkRepository { url, tag: None }], keys, freshness)?;
                self.loaded_repositories.len().saturating_sub(1)
            }
        };
        let found = self
            .loaded_repositories
            .get(repository_id)
            .and_then(|(repository, packages)| {
                let package = packages.iter().find(|p| p.name == program::APK_TOOLS_PACKAGE)?;
                Some((package, repository.package_url(&self.saved.arch, package)))
            });
        let progress = &mut b.progress;
        let mut on_progress = |done, total| progress.report_bytes("packages", done, total);
        let opened = cache.fetch_verified_packages(&Vec::from_iter(found), keys, &mut on_progress)?;
        let apk = opened.first().ok_or_else(|| {
            VaggaError::new(format!(
                "package {} not found in any repository",
                program::APK_TOOLS_PACKAGE
            ))
            .with_hint("every Alpine release has this package in `main`; check the `alpine-mirror` setting")
        })?;
        let cache_dir = b.cache_dir(Path::new("alpine-cache"))?;
        StaticApkTool::unpack(b, apk, &cache_dir)
    }

    /// Downloads the `planned` packages and links them into the local repositories that `apk` reads.
    fn stage_packages(
        &self,
        b: &mut ImageBuilder,
        cache: &mut ApkDownloadCache,
        repository_ids: &[usize],
        planned: &[PlannedApkInstall],
        keys: &ApkKeyring,
    ) -> Result<(), VaggaError> {
        let planned: BTreeSet<(&str, &str)> = planned
            .iter()
            .map(|p| (p.name.as_str(), p.version.as_str()))
            .collect();
        let mut downloads = Vec::new();
        for repository_id in repository_ids {
            let Some((repository, index)) = self.loaded_repositories.get(*repository_id) else {
                continue;
            };
            for package in index {
                if planned.contains(&(package.name.as_str(), package.version.as_str())) {
                    let link = format!(
                        "{}/{}.apk",
                        program::repository_dir(*repository_id, &self.saved.arch),
                        package.full_name()
                    );
                    b.root.remove_all(&link).with_path("remove", &link)?;
                    b.root
                        .symlink(
                            format!(
                                "{}/{}",
                                program::PACKAGE_CACHE_MOUNT,
                                ApkDownloadCache::file_name(package)
                            ),
                            &link,
                        )
                        .with_path("create symlink", &link)?;
                    downloads.push((package, repository.package_url(&self.saved.arch, package)));
                }
            }
        }
        // The same package may be listed in several repositories.
        let mut seen = BTreeSet::new();
        downloads.retain(|(package, _)| seen.insert(ApkDownloadCache::file_name(package)));
        let progress = &mut b.progress;
        let on_progress = &mut |done, total| progress.report_bytes("packages", done, total);
        cache
            .fetch_verified_packages(&downloads, keys, on_progress)
            .map(|_| ())
    }

    /// Removes the build dependencies and any packages that only they required.
    fn remove_build_deps(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let mut names: Vec<String> = self
            .saved
            .build_deps
            .difference(&self.saved.runtime_packages)
            .cloned()
            .collect();
        // A command in the container may already have removed some of these packages.
        let world = world(&b.root)?;
        names.retain(|name| world.contains(name));
        if names.is_empty() {
            return Ok(());
        }
        let args = std::iter::once("del").chain(names.iter().map(String::as_str));
        self.run_apk(b, &args.collect::<Vec<_>>(), ApkIndexCachePolicy::AllowCached)
    }

    fn write_package_list(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let path = b.image_dir.join("alpine-packages.txt");
        let written = installed::packages(&b.root)
            .map_err(|e| e.message)
            .and_then(|all| fs::write(&path, installed::listing(&all)).map_err(|e| e.to_string()));
        if let Err(reason) = written {
            b.progress.warn(&format!(
                "cannot list the installed packages: {reason}; only the package list saved with \
                     the image is affected, and the build continues"
            ));
        }
        Ok(())
    }

    /// Implements `!AlpineRepo` and `!Repo` by appending a line to `/etc/apk/repositories`.
    pub fn add_repository(&mut self, b: &mut ImageBuilder, repo: &AlpineRepoStep) -> Result<(), VaggaError> {
        let repository = self.repository(b, repo)?;
        self.trust(b, repo)?;
        // Keep the original file names of the signing keys, because signatures refer to keys by file name.
        let key_path = |key| b.project.resolve_path(key).map(|_| b.project.root.join(key));
        let paths: Vec<PathBuf> = repo
            .keys
            .iter()
            .map(|key| key_path(key.as_ref()))
            .collect::<Result<_, _>>()?;
        self.add_keys(b, &paths)?;
        let mut text = match b.root.open_read(REPOSITORIES_PATH).and_then(io::read_to_string) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => String::new(),
            other => other.with_path("read", REPOSITORIES_PATH)?,
        };
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        text.push_str(&format!("{}\n", repository.to_line()));
        write(&b.root, REPOSITORIES_PATH, text.as_bytes())
    }

    /// Disables signature verification for `repo` if it is marked as `trusted`.
    pub fn trust(&mut self, b: &ImageBuilder, repo: &AlpineRepoStep) -> Result<(), VaggaError> {
        if repo.trusted {
            self.saved.trusted_urls.insert(self.repository(b, repo)?.url);
        }
        Ok(())
    }

    fn repository(&self, b: &ImageBuilder, repo: &AlpineRepoStep) -> Result<ApkRepository, VaggaError> {
        let branch = repo.branch.as_deref().unwrap_or(&self.saved.version);
        let tag_is_plain = repo.tag.as_deref().is_none_or(repository::is_valid_url_component);
        if !repository::is_valid_url_component(branch)
            || !repository::is_valid_url_component(&repo.repo)
            || !tag_is_plain
        {
            return Err(
                VaggaError::new(format!("invalid repository {branch:?}/{:?}", repo.repo)).with_hint(
                    "`branch`, `repo` and `tag` must be plain names such as v3.22, community or edge",
                ),
            );
        }
        let setting = b.project.settings.alpine_mirror.as_deref();
        let base = repository::mirror(repo.url.as_deref().or(setting));
        Ok(ApkRepository {
            url: format!("{base}{branch}/{}", repo.repo),
            tag: repo.tag.clone(),
        })
    }
}

impl DistroPackageManager for AlpinePackageManager {
    fn name(&self) -> String {
        format!("Alpine {}", self.saved.version)
    }

    fn install(&mut self, b: &mut ImageBuilder, packages: &[String]) -> Result<(), VaggaError> {
        self.add(b, packages)?;
        self.replay_install(packages);
        Ok(())
    }

    fn build_deps(&mut self, b: &mut ImageBuilder, packages: &[String]) -> Result<(), VaggaError> {
        let before = world(&b.root)?;
        self.add(b, packages)?;
        let names = packages.iter().map(|p| bare_name(p).to_string());
        self.saved
            .build_deps
            .extend(names.filter(|name| !before.contains(name)));
        Ok(())
    }

    fn add_repo(&mut self, b: &mut ImageBuilder, repo: &str) -> Result<(), VaggaError> {
        let (branch, repo) = match repo.split_once('/') {
            Some((branch, repo)) => (Some(branch.to_string()), repo),
            None => (None, repo),
        };
        let repo = repo.to_string();
        self.add_repository(
            b,
            &AlpineRepoStep {
                url: None,
                branch,
                repo,
                tag: None,
                keys: Vec::new(),
                trusted: false,
            },
        )
    }

    fn ensure_feature(
        &mut self,
        b: &mut ImageBuilder,
        feature: RequiredDistroTool,
    ) -> Result<(), VaggaError> {
        self.prepare(b)?;
        let (repositories, keys) = (
            sources::repositories(&b.root, &self.saved.arch)?,
            self.all_keys(b)?,
        );
        let mut cache = self.cache(b)?;
        self.read_indexes(b, &mut cache, &repositories, &keys, ApkIndexCachePolicy::Latest)?;
        let names = self
            .loaded_repositories
            .iter()
            .flat_map(|(_, index)| index)
            .map(|p| p.name.as_str());
        let packages = features::packages(feature, &self.saved.version, names)?;
        if !packages.runtime.is_empty() {
            self.install(b, &packages.runtime)?;
        }
        if !packages.build.is_empty() {
            self.build_deps(b, &packages.build)?;
        }
        Ok(())
    }

    fn lacks_npm(&self) -> bool {
        features::lacks_npm(&self.saved.version)
    }

    fn finish(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.remove_build_deps(b)?;
        self.write_package_list(b)
    }

    fn replay_install(&mut self, packages: &[String]) {
        self.saved
            .runtime_packages
            .extend(packages.iter().map(|p| bare_name(p).to_string()));
    }

    fn save(&self) -> Option<DistroPackageManagerSnapshot> {
        Some(DistroPackageManagerSnapshot::Alpine(self.saved.clone()))
    }

    fn as_alpine(&mut self) -> Option<&mut AlpinePackageManager> {
        Some(self)
    }
}
