//! Caches Alpine indexes and packages in `<cache>/alpine-cache/`, which is mounted at `/etc/apk/cache` in
//! containers. Files follow apk's naming scheme so that apk can share them.
//!
//! The cache is not trusted. Signatures and digests are verified on every use.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use super::apk::Apk;
use super::digest::Checksum;
use super::index;
use super::keys::Keys;
use super::package::Package;
use super::repository::Repository;
use crate::sys::fs::Scratch;
use crate::vagga::build::debian::mirror::local_path;
use crate::vagga::build::debian::store::{self, Fetch, Http};
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::fetch::{self, Client, OnProgress, Proxies};

/// Controls whether a cached Alpine package index may be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Age {
    /// Download the current index from the mirror.
    New,
    /// Use the cached index if there is one.
    Any,
}

/// The packages of an Alpine index, and the raw bytes of the verified index file.
type Index = (Vec<Package>, Vec<u8>);

/// Downloads Alpine indexes and packages from mirrors and caches them on disk.
pub struct Cache {
    dir: PathBuf,
    proxies: bool,
    http: Http,
}

impl Cache {
    /// Creates a cache in `dir`. `use_proxies` is the value of the `proxy-env-vars` setting.
    pub fn new(dir: &Path, proxies: bool) -> Cache {
        Cache {
            dir: dir.to_path_buf(),
            proxies,
            http: Http::new(Proxies::by_setting(proxies)),
        }
    }

    /// Returns the packages of `repository` and the raw index file. If the download fails, logs a warning and
    /// uses the cached index. Signatures are not checked if `keys` is `None`.
    pub fn index(
        &mut self,
        repository: &Repository,
        arch: &str,
        keys: Option<&Keys>,
        age: Age,
    ) -> Result<Index, Failure> {
        let url = format!("{}/{arch}/APKINDEX.tar.gz", repository.url);
        let short = Checksum::sha1(repository.url.as_bytes()).short();
        let kept = self.dir.join(format!("APKINDEX.{short}.tar.gz"));
        if age == Age::Any && kept.exists() {
            if let Ok(index) = read_index(&kept, &url, keys) {
                return Ok(index);
            }
        }
        let scratch = self.scratch()?;
        let part = scratch.path().join("index");
        let index = match store::get(&mut self.http, &url, &part, None) {
            Ok(()) => read_index(&part, &url, keys),
            Err(Fetch::NotFound(url)) => Err(Failure::new(format!("{url} does not exist"))
                .with_hint("check the Alpine version, the repository name and the `alpine-mirror` setting")),
            Err(Fetch::Failed(why)) => {
                let index = read_index(&kept, &url, keys).map_err(|_| {
                    Failure::new(why.clone()).with_hint(
                        "check that the mirror is reachable, or choose another with the \
                             `alpine-mirror` setting",
                    )
                })?;
                log::warn!("{why}; using the cached package index");
                return Ok(index);
            }
        };
        if index.is_ok() {
            fs::rename(&part, &kept).at("save the package index to", &kept)?;
        }
        index
    }

    /// Creates a temporary directory in the cache for a single download operation.
    fn scratch(&self) -> Result<Scratch, Failure> {
        Scratch::new(&self.dir, ".fetch").at("create a temporary directory in", &self.dir)
    }

    /// Returns the name of the package's file in the cache.
    pub fn name_of(package: &Package) -> String {
        format!("{}.{}.apk", package.full_name(), package.checksum.short())
    }

    fn path_of(&self, package: &Package) -> PathBuf {
        self.dir.join(Cache::name_of(package))
    }

    /// Downloads, opens and verifies the `requested` packages, each given with its URL. Returns the files in
    /// the same order.
    pub fn packages(
        &mut self,
        wanted: &[(&Package, String)],
        keys: &Keys,
        progress: OnProgress,
    ) -> Result<Vec<Apk>, Failure> {
        // A previously cached file that fails verification is downloaded once more.
        let there: Vec<bool> = wanted.iter().map(|(p, _)| self.path_of(p).exists()).collect();
        self.fetch(wanted, progress)?;
        let mut opened = Vec::with_capacity(wanted.len());
        for ((package, url), was_there) in wanted.iter().zip(there) {
            let mut result = self.open(package, url, keys);
            if let (Err(e), true) = (&result, was_there) {
                log::warn!("{}; downloading it again", e.message);
                self.fetch(&[(package, url.clone())], progress)?;
                result = self.open(package, url, keys);
            }
            opened.push(result?);
        }
        Ok(opened)
    }

    fn fetch(&self, wanted: &[(&Package, String)], progress: OnProgress) -> Result<(), Failure> {
        let files: Vec<fetch::Wanted> = wanted
            .iter()
            .map(|(package, url)| fetch::Wanted {
                url: local_path(url).map_or(url.clone(), |path| format!("file://{}", path.display())),
                sha256: None,
                size: package.size,
                target: self.path_of(package),
            })
            .collect();
        let proxies = Proxies::by_setting(self.proxies);
        let scratch = self.scratch()?;
        fetch::fetch_all(&|| Client::new(&proxies), &files, scratch.path(), progress).map_err(|e| {
            Failure::new(e.0).with_hint(
                "if the mirror is reachable, it may be in the middle of an update; try again later, or \
                 choose another with the `alpine-mirror` setting",
            )
        })
    }

    /// Opens and verifies a cached package. Deletes the file if verification fails.
    fn open(&self, package: &Package, url: &str, keys: &Keys) -> Result<Apk, Failure> {
        let path = self.path_of(package);
        let opened = Apk::open(&path).and_then(|apk| apk.verify(package, keys).map(|()| apk));
        opened.map_err(|e| {
            store::remove(&path);
            Failure::new(format!(
                "package {} from {url} does not match the repository index: {e}",
                package.full_name()
            ))
            .with_hint(
                "the download is corrupt or was tampered with, and was discarded; try again or use another \
                 mirror",
            )
        })
    }
}

fn read_index(path: &Path, url: &str, keys: Option<&Keys>) -> Result<Index, Failure> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(index::MAX_FILE).read_to_end(&mut bytes))
        .at("read", path)?;
    let packages = index::read(&bytes, keys).map_err(|e| match e {
        index::Error::Broken(why) => Failure::new(format!(
            "invalid package index {url}: {why}; try again later, or choose another mirror with the \
             `alpine-mirror` setting"
        )),
        index::Error::Refused(why) => Failure::new(format!("cannot verify the package index {url}: {why}"))
            .with_hint(
            "add the repository's public key to `keys` of !AlpineRepo or to the `alpine-keys` setting; to \
             skip verification, set `trusted: true`",
        ),
    })?;
    Ok((packages, bytes))
}
