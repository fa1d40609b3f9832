//! Caches Alpine indexes and packages in `<cache>/alpine-cache/`, which is mounted at `/etc/apk/cache` in
//! containers. Files follow apk's naming scheme so that apk can share them.
//!
//! The cache is not trusted. Signatures and digests are verified on every use.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use sys::fs::LockedTempDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::{self, DownloadClient, DownloadProgressCallback, ProxySettingsSource};

use super::apk::ApkPackageFile;
use super::digest::ApkChecksum;
use super::index;
use super::keys::ApkKeyring;
use super::package::ApkIndexPackage;
use super::repository::ApkRepository;
use crate::images::build::debian::mirror::local_path;
use crate::images::build::debian::store::{self, HttpMirrorTransport, MirrorFetchError};

/// Controls whether a cached Alpine package index may be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApkIndexCachePolicy {
    /// Download the current index from the mirror.
    Latest,
    /// Use the cached index if there is one.
    AllowCached,
}

/// The packages of an Alpine index, and the raw bytes of the verified index file.
type VerifiedApkIndex = (Vec<ApkIndexPackage>, Vec<u8>);

/// Downloads Alpine indexes and packages from mirrors and caches them on disk.
pub struct ApkDownloadCache {
    dir: PathBuf,
    use_proxies: bool,
    http: HttpMirrorTransport,
}

impl ApkDownloadCache {
    /// Creates a cache in `dir`. `use_proxies` selects whether downloads honour proxy environment variables
    /// (the `proxy-env-vars` setting).
    pub fn new(dir: &Path, use_proxies: bool) -> ApkDownloadCache {
        ApkDownloadCache {
            dir: dir.to_path_buf(),
            use_proxies,
            http: HttpMirrorTransport::new(ProxySettingsSource::from_setting(use_proxies)),
        }
    }

    /// Returns the packages in the index of `repository`, and the raw index file. If downloading the index
    /// fails, logs a warning and uses the cached index. Signatures are not checked if `keys` is `None`.
    pub fn index(
        &mut self,
        repository: &ApkRepository,
        arch: &str,
        keys: Option<&ApkKeyring>,
        freshness: ApkIndexCachePolicy,
    ) -> Result<VerifiedApkIndex, VaggaError> {
        let url = format!("{}/{arch}/APKINDEX.tar.gz", repository.url);
        let short = ApkChecksum::sha1(repository.url.as_bytes()).short_hex();
        let cached_path = self.dir.join(format!("APKINDEX.{short}.tar.gz"));
        if freshness == ApkIndexCachePolicy::AllowCached
            && cached_path.exists()
            && let Ok(index) = read_index(&cached_path, &url, keys)
        {
            return Ok(index);
        }
        let scratch = self.create_temp_dir()?;
        let download_path = scratch.path().join("index");
        let index = match store::get(&mut self.http, &url, &download_path, None) {
            Ok(()) => read_index(&download_path, &url, keys),
            Err(MirrorFetchError::NotFound(url)) => Err(VaggaError::new(format!("{url} does not exist"))
                .with_hint("check the Alpine version, the repository name and the `alpine-mirror` setting")),
            Err(MirrorFetchError::Failed(reason)) => {
                let index = read_index(&cached_path, &url, keys).map_err(|_| {
                    VaggaError::new(reason.clone()).with_hint(
                        "check that the mirror is reachable, or choose another with the \
                             `alpine-mirror` setting",
                    )
                })?;
                log::warn!(
                    "{reason}; using the cached package index, so the build continues but may install \
                     older package versions"
                );
                return Ok(index);
            }
        };
        if index.is_ok() {
            fs::rename(&download_path, &cached_path).with_path("save the package index to", &cached_path)?;
        }
        index
    }

    /// Creates a temporary directory in the cache for a single download operation.
    fn create_temp_dir(&self) -> Result<LockedTempDir, VaggaError> {
        LockedTempDir::new(&self.dir, ".fetch").with_path("create a temporary directory in", &self.dir)
    }

    /// Returns the name of the package's file in the cache.
    pub fn file_name(package: &ApkIndexPackage) -> String {
        format!("{}.{}.apk", package.full_name(), package.checksum.short_hex())
    }

    fn cached_file_path(&self, package: &ApkIndexPackage) -> PathBuf {
        self.dir.join(ApkDownloadCache::file_name(package))
    }

    /// Downloads, opens and verifies the `requested` packages, each given with its URL. Returns the files in
    /// the same order.
    pub fn fetch_verified_packages(
        &mut self,
        requested: &[(&ApkIndexPackage, String)],
        keys: &ApkKeyring,
        progress: DownloadProgressCallback,
    ) -> Result<Vec<ApkPackageFile>, VaggaError> {
        // A previously cached file that fails verification is downloaded once more.
        let already_cached: Vec<bool> = requested
            .iter()
            .map(|(p, _)| self.cached_file_path(p).exists())
            .collect();
        self.fetch(requested, progress)?;
        let mut opened = Vec::with_capacity(requested.len());
        for ((package, url), was_cached) in requested.iter().zip(already_cached) {
            let mut result = self.open_verified(package, url, keys);
            if let (Err(e), true) = (&result, was_cached) {
                log::warn!("{}; downloading it again (no action is needed)", e.message);
                self.fetch(&[(package, url.clone())], progress)?;
                result = self.open_verified(package, url, keys);
            }
            opened.push(result?);
        }
        Ok(opened)
    }

    fn fetch(
        &self,
        requested: &[(&ApkIndexPackage, String)],
        progress: DownloadProgressCallback,
    ) -> Result<(), VaggaError> {
        let files: Vec<fetch::BatchFileDownloadRequest> = requested
            .iter()
            .map(|(package, url)| fetch::BatchFileDownloadRequest {
                url: local_path(url).map_or(url.clone(), |path| format!("file://{}", path.display())),
                sha256: None,
                size: package.size,
                target: self.cached_file_path(package),
            })
            .collect();
        let proxies = ProxySettingsSource::from_setting(self.use_proxies);
        let scratch = self.create_temp_dir()?;
        fetch::fetch_all(
            &|| DownloadClient::new(&proxies),
            &files,
            scratch.path(),
            progress,
        )
        .map_err(|e| {
            VaggaError::new(e.to_string()).with_hint(
                "if the mirror is reachable, it may be in the middle of an update; try again later, or \
                 choose another with the `alpine-mirror` setting",
            )
        })
    }

    /// Opens and verifies a cached package. Deletes the file if verification fails.
    fn open_verified(
        &self,
        package: &ApkIndexPackage,
        url: &str,
        keys: &ApkKeyring,
    ) -> Result<ApkPackageFile, VaggaError> {
        let path = self.cached_file_path(package);
        let opened = ApkPackageFile::open(&path).and_then(|apk| apk.verify(package, keys).map(|()| apk));
        opened.map_err(|e| {
            store::remove(&path);
            VaggaError::new(format!(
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

fn read_index(path: &Path, url: &str, keys: Option<&ApkKeyring>) -> Result<VerifiedApkIndex, VaggaError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(index::MAX_INDEX_FILE_BYTES).read_to_end(&mut bytes))
        .with_path("read", path)?;
    let packages = index::read(&bytes, keys).map_err(|e| match e {
        index::ApkIndexError::Malformed(reason) => VaggaError::new(format!(
            "invalid package index {url}: {reason}; try again later, or choose another mirror with the \
             `alpine-mirror` setting"
        )),
        index::ApkIndexError::Signature(reason) => VaggaError::new(format!(
            "cannot verify the package index {url}: {reason}"
        ))
        .with_hint(
            "add the repository's public key to `keys` of !AlpineRepo or to the `alpine-keys` setting; to \
             skip verification, set `trusted: true`",
        ),
    })?;
    Ok((packages, bytes))
}
