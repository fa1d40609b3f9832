//! Implements package management for builds that use Alpine Linux as their base system.
//!
//! The image's `/etc/apk/repositories`, `/etc/apk/keys` and `/etc/apk/world` are read again for every
//! operation, so build steps may modify them, including by running `apk` in the container.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::cache::{Age, Cache};
use super::features;
use super::installed;
use super::keys::{Keys, MAX_KEY};
use super::package::Package;
use super::program::{self, write, Planned, Program, CACHE};
use super::repository::{self, Repository};
use super::request::{bare_name, is_request, world};
use super::sources::{self, REPOSITORIES};
use crate::vagga::build::builder::Builder;
use crate::vagga::build::distro::{Distribution, Feature, Saved};
use crate::vagga::build::step::AlpineRepo;
use crate::vagga::failure::{Failure, IoContext};

const KEYS: &str = "/etc/apk/keys";
const ARCH: &str = "/etc/apk/arch";
/// The metapackage that is installed first in every Alpine system.
const BASE: &str = "alpine-base";

/// The package management state of a build that uses Alpine Linux.
#[derive(Debug)]
pub struct AlpineSystem {
    version: String,
    arch: String,
    /// Whether the package cache is mounted and the environment variables are set.
    prepared: bool,
    /// Keys added by the `alpine-keys` setting and by build steps.
    keys: Keys,
    /// URLs of the repositories whose signatures are not verified.
    trusted: BTreeSet<String>,
    /// The repositories whose indexes were loaded in this build. Other code refers to them by their position
    /// in this list.
    known: Vec<(Repository, Vec<Package>)>,
    /// Packages requested by `!Install`, which must stay in the image.
    kept: BTreeSet<String>,
    /// Packages to remove at the end of the build.
    build_deps: BTreeSet<String>,
    /// The static `apk`, once it has been unpacked in this build.
    program: Option<Program>,
}

/// The state of an `AlpineSystem` that is stored with a cached layer. Keys are omitted because they are in
/// the image, and indexes are loaded again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SavedAlpine {
    version: String,
    arch: String,
    prepared: bool,
    trusted: BTreeSet<String>,
    kept: BTreeSet<String>,
    build_deps: BTreeSet<String>,
}

/// Implements `!Alpine`: installs and configures a base system in the empty root filesystem.
pub fn bootstrap(b: &mut Builder, version: &str) -> Result<(), Failure> {
    b.state.set_distribution(Box::new(AlpineSystem::new(version)?))?;
    if !b.root.exists(REPOSITORIES) {
        let mirror = repository::mirror(b.project.settings.alpine_mirror.as_deref());
        write(
            &b.root,
            REPOSITORIES,
            format!("{mirror}{version}/main\n").as_bytes(),
        )?;
    }
    b.with_distribution(|distribution, b| match distribution.as_alpine() {
        Some(system) => system.base(b),
        None => Ok(()),
    })?;
    // The base system has installed its own name resolution files, so write the host's versions again.
    b.refresh_resolver()
}

/// Activates Alpine for a derived container, whose root filesystem already contains the base system.
pub fn replay(b: &mut Builder, version: &str) -> Result<(), Failure> {
    let mut system = AlpineSystem::new(version)?;
    system.prepare(b)?;
    b.state.set_distribution(Box::new(system))
}

impl AlpineSystem {
    /// Creates the initial state for Alpine `version` without installing anything. Fails if `version` is
    /// invalid.
    pub fn new(version: &str) -> Result<AlpineSystem, Failure> {
        if !repository::is_version(version) {
            return Err(Failure::new(format!("invalid Alpine version {version:?}"))
                .with_hint("use a release such as v3.22, edge or latest-stable"));
        }
        Ok(AlpineSystem {
            version: version.to_string(),
            arch: repository::native_arch().to_string(),
            prepared: false,
            keys: Keys::default(),
            trusted: BTreeSet::new(),
            known: Vec::new(),
            kept: BTreeSet::new(),
            build_deps: BTreeSet::new(),
            program: None,
        })
    }

    /// Restores the state that an earlier build saved with a cached layer.
    pub fn resume(saved: SavedAlpine) -> Result<AlpineSystem, Failure> {
        Ok(AlpineSystem {
            arch: saved.arch,
            prepared: saved.prepared,
            trusted: saved.trusted,
            kept: saved.kept,
            build_deps: saved.build_deps,
            ..AlpineSystem::new(&saved.version)?
        })
    }

    fn base(&mut self, b: &mut Builder) -> Result<(), Failure> {
        write(&b.root, ARCH, format!("{}\n", self.arch).as_bytes())?;
        // Remove the copies of the host's files, which apk would treat as user-modified configuration.
        for path in ["/etc/hosts", "/etc/resolv.conf"] {
            b.root.remove_all(path).at("remove", path)?;
        }
        self.add(b, &[BASE.to_string()])
    }

    /// Mounts the package cache, sets environment variables and loads the keys from the `alpine-keys`
    /// setting. Runs only once per build.
    fn prepare(&mut self, b: &mut Builder) -> Result<(), Failure> {
        if self.prepared {
            return Ok(());
        }
        b.environ.insert("LANG".into(), "en_US.UTF-8".into());
        if let Some(path) = b.project.settings.alpine_keys.clone() {
            self.add_keys(b, &[b.project.root.join(path)])?;
        }
        if !b.root.exists(CACHE) {
            // If the directory stayed in the image, apk would start caching packages in it.
            b.state.remove.insert(CACHE.into());
        }
        b.mount_cache(Path::new(CACHE), Path::new("alpine-cache"))?;
        self.prepared = true;
        Ok(())
    }

    /// Adds the keys at `paths` to the keyring, and copies them into the image so that `apk` in the container
    /// trusts them too.
    fn add_keys(&mut self, b: &mut Builder, paths: &[PathBuf]) -> Result<(), Failure> {
        for path in paths {
            let read = self.keys.add_path(path).map_err(Failure::new)?;
            for (name, pem) in read {
                write(&b.root, &format!("{KEYS}/{name}"), pem.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Returns all trusted keys: the bundled Alpine keys, the keys in the image, and the keys from settings
    /// and build steps.
    fn all_keys(&self, b: &Builder) -> Result<Keys, Failure> {
        let mut keys = Keys::shipped(&self.arch);
        let entries = match b.root.read_dir(KEYS) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            other => other.at("read", KEYS)?,
        };
        for entry in entries {
            let path = Path::new(KEYS).join(&entry.name);
            let mut pem = String::new();
            let read = b
                .root
                .open_read(&path)
                .and_then(|f| f.take(MAX_KEY).read_to_string(&mut pem));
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
        b: &mut Builder,
        cache: &mut Cache,
        repositories: &[Repository],
        keys: &Keys,
        age: Age,
    ) -> Result<(), Failure> {
        for repository in repositories {
            if self.known.iter().any(|(known, _)| known == repository) {
                continue;
            }
            let trusted = self.trusted.contains(&repository.url);
            if trusted {
                b.progress.warn(&format!(
                    "signatures of {} are not verified (trusted: true)",
                    repository.url
                ));
            }
            let keys = if trusted { None } else { Some(keys) };
            let (index, file) = cache.index(repository, &self.arch, keys, age)?;
            let dir = program::repository(self.known.len(), &self.arch);
            write(&b.root, &format!("{dir}/APKINDEX.tar.gz"), &file)?;
            self.known.push((repository.clone(), index));
        }
        Ok(())
    }

    fn cache(&self, b: &Builder) -> Result<Cache, Failure> {
        let dir = b.cache_dir(Path::new("alpine-cache"))?;
        Ok(Cache::new(&dir, b.project.settings.proxy_env_vars))
    }

    /// Installs packages and adds them to apk's world file.
    fn add(&mut self, b: &mut Builder, requests: &[String]) -> Result<(), Failure> {
        self.prepare(b)?;
        if let Some(bad) = requests.iter().find(|request| !is_request(request)) {
            return Err(Failure::new(format!("invalid package specification {bad:?}"))
                .with_hint("use name, name=version, name<version, name~version or name@tag"));
        }
        let words = std::iter::once("add").chain(requests.iter().map(String::as_str));
        self.apk(b, &words.collect::<Vec<_>>(), Age::New)
    }

    /// Runs an `apk` command in the root filesystem, after downloading the packages that the command will
    /// install.
    fn apk(&mut self, b: &mut Builder, words: &[&str], age: Age) -> Result<(), Failure> {
        let keys = self.all_keys(b)?;
        let mut cache = self.cache(b)?;
        let repositories = sources::repositories(&b.root, &self.arch)?;
        self.read_indexes(b, &mut cache, &repositories, &keys, age)?;
        let place = |r: &Repository| self.known.iter().position(|(known, _)| known == r);
        let places: Vec<usize> = repositories.iter().filter_map(place).collect();
        let tagged = places
            .iter()
            .zip(&repositories)
            .map(|(nth, r)| (*nth, r.tag.as_deref()));
        program::list(&b.root, tagged)?;
        let program = match self.program.take() {
            Some(program) => program,
            None => self.unpack_program(b, &mut cache, &places, &keys, age)?,
        };
        let planned = program.plan(b, words)?;
        self.provide(b, &mut cache, &places, &planned, &keys)?;
        program.run(b, words, &planned)?;
        self.program = Some(program);
        Ok(())
    }

    /// Downloads and unpacks the release's static `apk`. Falls back to the mirror's `main` repository if none
    /// of the container's repositories has the package.
    fn unpack_program(
        &mut self,
        b: &mut Builder,
        cache: &mut Cache,
        places: &[usize],
        keys: &Keys,
        age: Age,
    ) -> Result<Program, Failure> {
        let has_it = |nth: &&usize| {
            let packages = self.known.get(**nth).map(|(_, packages)| packages);
            packages.is_some_and(|all| all.iter().any(|p| p.name == program::PACKAGE))
        };
        let nth = match places.iter().find(has_it) {
            Some(nth) => *nth,
            None => {
                let mirror = repository::mirror(b.project.settings.alpine_mirror.as_deref());
                let url = format!("{mirror}{}/main", self.version);
                self.read_indexes(b, cache, &[Repository { url, tag: None }], keys, age)?;
                self.known.len().saturating_sub(1)
            }
        };
        let found = self.known.get(nth).and_then(|(repository, packages)| {
            let package = packages.iter().find(|p| p.name == program::PACKAGE)?;
            Some((package, repository.url_of(&self.arch, package)))
        });
        let progress = &mut b.progress;
        let mut show = |done, all| progress.bytes("packages", done, all);
        let opened = cache.packages(&Vec::from_iter(found), keys, &mut show)?;
        let apk = opened.first().ok_or_else(|| {
            Failure::new(format!(
                "package {} not found in any repository",
                program::PACKAGE
            ))
            .with_hint("every Alpine release has this package in `main`; check the `alpine-mirror` setting")
        })?;
        let shelf = b.cache_dir(Path::new("alpine-cache"))?;
        Program::unpack(b, apk, &shelf)
    }

    /// Downloads the `planned` packages and links them into the local repositories that `apk` reads.
    fn provide(
        &self,
        b: &mut Builder,
        cache: &mut Cache,
        places: &[usize],
        planned: &[Planned],
        keys: &Keys,
    ) -> Result<(), Failure> {
        let planned: BTreeSet<(&str, &str)> = planned
            .iter()
            .map(|p| (p.name.as_str(), p.version.as_str()))
            .collect();
        let mut wanted = Vec::new();
        for nth in places {
            let Some((repository, index)) = self.known.get(*nth) else {
                continue;
            };
            for package in index {
                if planned.contains(&(package.name.as_str(), package.version.as_str())) {
                    let link = format!(
                        "{}/{}.apk",
                        program::repository(*nth, &self.arch),
                        package.full_name()
                    );
                    b.root.remove_all(&link).at("remove", &link)?;
                    b.root
                        .symlink(format!("{}/{}", program::SHELF, Cache::name_of(package)), &link)
                        .at("create symlink", &link)?;
                    wanted.push((package, repository.url_of(&self.arch, package)));
                }
            }
        }
        // The same package may be listed in several repositories.
        let mut seen = BTreeSet::new();
        wanted.retain(|(package, _)| seen.insert(Cache::name_of(package)));
        let progress = &mut b.progress;
        let show = &mut |done, all| progress.bytes("packages", done, all);
        cache.packages(&wanted, keys, show).map(|_| ())
    }

    /// Removes the build dependencies and any packages that only they required.
    fn remove_build_deps(&mut self, b: &mut Builder) -> Result<(), Failure> {
        let mut names: Vec<String> = self.build_deps.difference(&self.kept).cloned().collect();
        // A command in the container may already have removed some of these packages.
        let world = world(&b.root)?;
        names.retain(|name| world.contains(name));
        if names.is_empty() {
            return Ok(());
        }
        let words = std::iter::once("del").chain(names.iter().map(String::as_str));
        self.apk(b, &words.collect::<Vec<_>>(), Age::Any)
    }

    fn write_package_list(&self, b: &mut Builder) -> Result<(), Failure> {
        let path = b.image_dir.join("alpine-packages.txt");
        let written = installed::packages(&b.root)
            .map_err(|e| e.message)
            .and_then(|all| fs::write(&path, installed::listing(&all)).map_err(|e| e.to_string()));
        if let Err(why) = written {
            b.progress.warn(&format!(
                "cannot list the installed packages: {why}; only the package list saved with \
                     the image is affected, and the build continues"
            ));
        }
        Ok(())
    }

    /// Implements `!AlpineRepo` and `!Repo` by appending a line to `/etc/apk/repositories`.
    pub fn add_repository(&mut self, b: &mut Builder, repo: &AlpineRepo) -> Result<(), Failure> {
        let repository = self.repository(b, repo)?;
        self.trust(b, repo)?;
        // Keep the original file names, because signatures refer to keys by file name.
        let named = |key| b.project.file(key).map(|_| b.project.root.join(key));
        let paths: Vec<PathBuf> = repo
            .keys
            .iter()
            .map(|key| named(key.as_ref()))
            .collect::<Result<_, _>>()?;
        self.add_keys(b, &paths)?;
        let mut text = match b.root.open_read(REPOSITORIES).and_then(io::read_to_string) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => String::new(),
            other => other.at("read", REPOSITORIES)?,
        };
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        text.push_str(&format!("{}\n", repository.line()));
        write(&b.root, REPOSITORIES, text.as_bytes())
    }

    /// Disables signature verification for `repo` if it is marked as `trusted`.
    pub fn trust(&mut self, b: &Builder, repo: &AlpineRepo) -> Result<(), Failure> {
        if repo.trusted {
            self.trusted.insert(self.repository(b, repo)?.url);
        }
        Ok(())
    }

    fn repository(&self, b: &Builder, repo: &AlpineRepo) -> Result<Repository, Failure> {
        let branch = repo.branch.as_deref().unwrap_or(&self.version);
        let tag_is_plain = repo.tag.as_deref().is_none_or(repository::is_component);
        if !repository::is_component(branch) || !repository::is_component(&repo.repo) || !tag_is_plain {
            return Err(
                Failure::new(format!("invalid repository {branch:?}/{:?}", repo.repo)).with_hint(
                    "`branch`, `repo` and `tag` must be plain names such as v3.22, community or edge",
                ),
            );
        }
        let setting = b.project.settings.alpine_mirror.as_deref();
        let base = repository::mirror(repo.url.as_deref().or(setting));
        Ok(Repository {
            url: format!("{base}{branch}/{}", repo.repo),
            tag: repo.tag.clone(),
        })
    }
}

impl Distribution for AlpineSystem {
    fn name(&self) -> String {
        format!("Alpine {}", self.version)
    }

    fn install(&mut self, b: &mut Builder, packages: &[String]) -> Result<(), Failure> {
        self.add(b, packages)?;
        self.replay_install(packages);
        Ok(())
    }

    fn build_deps(&mut self, b: &mut Builder, packages: &[String]) -> Result<(), Failure> {
        let before = world(&b.root)?;
        self.add(b, packages)?;
        let names = packages.iter().map(|p| bare_name(p).to_string());
        self.build_deps
            .extend(names.filter(|name| !before.contains(name)));
        Ok(())
    }

    fn add_repo(&mut self, b: &mut Builder, repo: &str) -> Result<(), Failure> {
        let (branch, repo) = match repo.split_once('/') {
            Some((branch, repo)) => (Some(branch.to_string()), repo),
            None => (None, repo),
        };
        let repo = repo.to_string();
        self.add_repository(
            b,
            &AlpineRepo {
                url: None,
                branch,
                repo,
                tag: None,
                keys: Vec::new(),
                trusted: false,
            },
        )
    }

    fn ensure_feature(&mut self, b: &mut Builder, feature: Feature) -> Result<(), Failure> {
        self.prepare(b)?;
        let (repositories, keys) = (sources::repositories(&b.root, &self.arch)?, self.all_keys(b)?);
        let mut cache = self.cache(b)?;
        self.read_indexes(b, &mut cache, &repositories, &keys, Age::New)?;
        let names = self
            .known
            .iter()
            .flat_map(|(_, index)| index)
            .map(|p| p.name.as_str());
        let packages = features::packages(feature, &self.version, names)?;
        if !packages.kept.is_empty() {
            self.install(b, &packages.kept)?;
        }
        if !packages.build.is_empty() {
            self.build_deps(b, &packages.build)?;
        }
        Ok(())
    }

    fn lacks_npm(&self) -> bool {
        features::lacks_npm(&self.version)
    }

    fn finish(&mut self, b: &mut Builder) -> Result<(), Failure> {
        self.remove_build_deps(b)?;
        self.write_package_list(b)
    }

    fn replay_install(&mut self, packages: &[String]) {
        self.kept
            .extend(packages.iter().map(|p| bare_name(p).to_string()));
    }

    fn save(&self) -> Option<Saved> {
        Some(Saved::Alpine(SavedAlpine {
            version: self.version.clone(),
            arch: self.arch.clone(),
            prepared: self.prepared,
            trusted: self.trusted.clone(),
            kept: self.kept.clone(),
            build_deps: self.build_deps.clone(),
        }))
    }

    fn as_alpine(&mut self) -> Option<&mut AlpineSystem> {
        Some(self)
    }
}
