//! A content-addressed cache of files from Debian archives. It is stored in `<cache>/debian/` and shared by
//! all builds and projects.
//!
//! ```text
//! sha256/ab/abcd…      packages and indexes, named by digest after verification
//! releases/NAME        the newest InRelease of each suite (signed, verified on every use)
//! plans/KEY            results of dependency resolution, keyed by the digests of the indexes
//! systems/KEY          archives of installed base systems
//! lock                 shared lock for builds, exclusive lock for `clean --cache`
//! tmp/                 partial downloads, which are resumed after an interruption
//! tmp/build.RANDOM/    temporary files of one build; the next build removes leftovers
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use sys::fs::{FileLock, LockedTempDir, lock, lock_waiting};
use vagga_base::failure::VaggaError;
use vagga_base::fetch::{self, DownloadClient, FileFetchError, ProxySettingsSource, digest};

use super::mirror;
use crate::storage::lock::archive_lock;

/// Maximum size of a download whose size is not known in advance. `InRelease` is about 150 kB.
const MAX_UNKNOWN_SIZE_BYTES: u64 = 64 << 20;

/// Downloads files from a package mirror on behalf of `DebianDownloadCache`. Implementations only transfer
/// data. The cache handles file names, digests, locking and `file:` URLs.
pub trait MirrorTransport {
    /// Downloads `url` to `partial_path`, resuming a partial download if the server supports it. `size` is
    /// the expected size in bytes, if known.
    fn get(&mut self, url: &str, partial_path: &Path, size: Option<u64>) -> Result<(), MirrorTransportError>;

    /// Downloads `files` to their target paths and verifies their digests. `scratch` must be a directory that
    /// only the caller uses.
    fn get_all(
        &mut self,
        files: &[fetch::BatchFileDownloadRequest],
        scratch: &Path,
        progress: fetch::DownloadProgressCallback,
    ) -> Result<(), MirrorTransportError>;
}

/// Downloads from package mirrors with vagga's HTTP client, which fetches several files in parallel.
pub struct HttpMirrorTransport {
    proxies: ProxySettingsSource,
    client: Option<DownloadClient>,
}

impl HttpMirrorTransport {
    /// Creates a transport that uses `proxies`, as determined by the `proxy-env-vars` setting.
    pub fn new(proxies: ProxySettingsSource) -> HttpMirrorTransport {
        HttpMirrorTransport {
            proxies,
            client: None,
        }
    }
}

impl MirrorTransport for HttpMirrorTransport {
    fn get(&mut self, url: &str, partial_path: &Path, size: Option<u64>) -> Result<(), MirrorTransportError> {
        let client = self
            .client
            .get_or_insert_with(|| DownloadClient::new(&self.proxies));
        client
            .download(
                url,
                partial_path,
                size.is_some(),
                size.or(Some(MAX_UNKNOWN_SIZE_BYTES)),
                &mut |_, _| {},
            )
            .map(|_| ())
            .map_err(classify)
    }

    fn get_all(
        &mut self,
        files: &[fetch::BatchFileDownloadRequest],
        scratch: &Path,
        progress: fetch::DownloadProgressCallback,
    ) -> Result<(), MirrorTransportError> {
        let proxies = &self.proxies;
        fetch::fetch_all(&|| DownloadClient::new(proxies), files, scratch, progress).map_err(classify)
    }
}

/// Distinguishes missing files from other download errors. Some servers return HTTP 403 for a missing file.
fn classify(error: FileFetchError) -> MirrorTransportError {
    match error {
        FileFetchError::Rejected { status, .. } if matches!(status.as_u16(), 403 | 404 | 410) => {
            MirrorTransportError::NotFound
        }
        other => MirrorTransportError::Failed(other.to_string()),
    }
}

/// An error from downloading a file from a package mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorTransportError {
    /// The server does not have the file (HTTP 404, 410, or 403 on some mirrors).
    NotFound,
    /// Any other error, with its message.
    Failed(String),
}

impl std::fmt::Display for MirrorTransportError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            MirrorTransportError::NotFound => f.write_str("not found"),
            MirrorTransportError::Failed(reason) => f.write_str(reason),
        }
    }
}

/// The expected digest and size of a file in the Debian download cache.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedFileDigest<'a> {
    /// SHA-256 digest as hex.
    pub sha256: &'a str,
    /// File size in bytes.
    pub size: u64,
}

/// Downloads files from Debian mirrors and caches them by digest.
pub struct DebianDownloadCache<'t> {
    /// A shared lock on the cache. `clean --cache` takes the same lock exclusively.
    _lock: FileLock,
    scratch: LockedTempDir,
    dir: PathBuf,
    transport: &'t mut dyn MirrorTransport,
}

impl<'t> DebianDownloadCache<'t> {
    /// Opens the cache in `dir`, creating it if necessary.
    pub fn open(dir: &Path, transport: &'t mut dyn MirrorTransport) -> io::Result<DebianDownloadCache<'t>> {
        for sub in ["sha256", "releases", "plans", "systems", "tmp"] {
            fs::create_dir_all(dir.join(sub))?;
        }
        let lock = lock(&archive_lock(dir), false, true)?.ok_or(io::ErrorKind::WouldBlock)?;
        let scratch = LockedTempDir::new(&dir.join("tmp"), "build")?;
        Ok(DebianDownloadCache {
            _lock: lock,
            scratch,
            dir: dir.to_path_buf(),
            transport,
        })
    }

    /// Returns this process's private temporary directory, which is on the same filesystem as the cache.
    pub fn tmp(&self) -> &Path {
        self.scratch.path()
    }

    /// Returns the cache path of the most recently downloaded `InRelease` file of `suite` on the mirror
    /// `url`.
    pub fn release_path(&self, url: &str, suite: &str) -> PathBuf {
        self.dir.join("releases").join(mirror::flat_name(url, suite))
    }

    /// Returns the cache path of the package list that the dependency resolver produced for the cache key
    /// `key`.
    pub fn plan_path(&self, key: &str) -> PathBuf {
        self.dir.join("plans").join(key)
    }

    /// Returns the cache path of the archive that holds an installed Debian or Ubuntu base system with the
    /// cache key `key`.
    pub fn system_path(&self, key: &str) -> PathBuf {
        self.dir.join("systems").join(key)
    }

    /// Returns the cache path for a file with the given digest. The file may not exist.
    pub fn blob_path(&self, sha256: &str) -> PathBuf {
        let hex = sha256.to_ascii_lowercase();
        self.dir
            .join("sha256")
            .join(hex.get(..2).unwrap_or("xx"))
            .join(hex)
    }

    /// Returns whether the file is cached with the expected size. Its digest was verified when it was
    /// downloaded.
    pub fn contains(&self, expected: ExpectedFileDigest<'_>) -> bool {
        fs::metadata(self.blob_path(expected.sha256)).is_ok_and(|m| m.is_file() && m.len() == expected.size)
    }

    /// Returns the cache path of the `expected` file, downloading it from `url` if necessary. `description`
    /// names the file in error messages.
    pub fn fetch_by_digest(
        &mut self,
        url: &str,
        expected: ExpectedFileDigest<'_>,
        description: &str,
    ) -> Result<PathBuf, MirrorFetchError> {
        let path = self.blob_path(expected.sha256);
        if self.contains(expected) {
            return Ok(path);
        }
        let save_error = |e: io::Error| {
            MirrorFetchError::Failed(format!("cannot save {description} to {}: {e}", path.display()))
        };
        fs::create_dir_all(path.parent().unwrap_or(&self.dir)).map_err(save_error)?;
        let partial_path = self
            .dir
            .join("tmp")
            .join(format!("{}.part", expected.sha256.to_ascii_lowercase()));
        let lock_path = partial_path.with_extension("lock");
        let _lock = lock_waiting(&lock_path, || {}).map_err(save_error)?;
        if self.contains(expected) {
            return Ok(path);
        }
        self.get(url, &partial_path, Some(expected.size))?;
        if let Err(reason) = verify_file(&partial_path, expected) {
            remove(&partial_path);
            return Err(MirrorFetchError::Failed(format!(
                "{description} from {url} does not match the repository index: {reason}; the next build \
                 downloads the file again"
            )));
        }
        fs::rename(&partial_path, &path).map_err(save_error)?;
        remove(&lock_path);
        Ok(path)
    }

    /// Downloads each of `files` that is not cached yet. Each file is given by its URL and expected digest.
    pub fn fetch_all_by_digest(
        &mut self,
        files: &[(String, ExpectedFileDigest<'_>)],
        progress: fetch::DownloadProgressCallback,
    ) -> Result<(), MirrorFetchError> {
        let mut remote = Vec::new();
        for (url, expected) in files {
            if self.contains(*expected) {
                continue;
            }
            if mirror::local_path(url).is_some() {
                self.fetch_by_digest(url, *expected, url)?;
                continue;
            }
            remote.push(fetch::BatchFileDownloadRequest {
                url: url.clone(),
                sha256: Some(expected.sha256.to_ascii_lowercase()),
                size: expected.size,
                target: self.blob_path(expected.sha256),
            });
        }
        self.transport
            .get_all(&remote, self.scratch.path(), progress)
            .map_err(|e| match e {
                MirrorTransportError::NotFound => MirrorFetchError::NotFound("a package file".into()),
                MirrorTransportError::Failed(reason) => MirrorFetchError::Failed(reason),
            })
    }

    /// Downloads a file whose digest is not known in advance. The file is stored as `name` in the temporary
    /// directory and is not cached.
    pub fn fetch_uncached(&mut self, url: &str, name: &str) -> Result<PathBuf, MirrorFetchError> {
        let path = self.tmp().join(name);
        remove(&path);
        self.get(url, &path, None)?;
        Ok(path)
    }

    fn get(&mut self, url: &str, partial_path: &Path, size: Option<u64>) -> Result<(), MirrorFetchError> {
        get(self.transport, url, partial_path, size)
    }
}

/// Downloads `url` to `partial_path` through `transport`, or copies the file if `url` is a `file:` URL.
pub fn get(
    transport: &mut dyn MirrorTransport,
    url: &str,
    partial_path: &Path,
    size: Option<u64>,
) -> Result<(), MirrorFetchError> {
    let Some(local) = mirror::local_path(url) else {
        return transport.get(url, partial_path, size).map_err(|e| match e {
            MirrorTransportError::NotFound => MirrorFetchError::NotFound(url.to_string()),
            MirrorTransportError::Failed(reason) => MirrorFetchError::Failed(reason),
        });
    };
    match fs::copy(local, partial_path) {
        Ok(_) => Ok(()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Err(MirrorFetchError::NotFound(url.to_string())),
        Err(e) => Err(MirrorFetchError::Failed(format!(
            "cannot read {}: {e}",
            local.display()
        ))),
    }
}

/// An error from fetching a file into the Debian download cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorFetchError {
    /// The mirror does not have the file at this URL.
    NotFound(String),
    /// Any other error, with its message.
    Failed(String),
}

impl From<MirrorFetchError> for VaggaError {
    fn from(e: MirrorFetchError) -> VaggaError {
        match e {
            MirrorFetchError::NotFound(url) => VaggaError::new(format!(
                "{url} does not exist on the mirror; check the mirror URL"
            )),
            MirrorFetchError::Failed(reason) => VaggaError::new(reason),
        }
    }
}

/// Checks that the file at `path` has the expected size and digest.
fn verify_file(path: &Path, expected: ExpectedFileDigest<'_>) -> Result<(), String> {
    let size = fs::metadata(path).map_err(|e| e.to_string())?.len();
    if size != expected.size {
        return Err(format!("{size} bytes instead of {}", expected.size));
    }
    let actual = digest::sha256_of(path).map_err(|e| e.to_string())?;
    if !actual.eq_ignore_ascii_case(expected.sha256) {
        return Err(format!("sha256 {actual} instead of {}", expected.sha256));
    }
    Ok(())
}

/// Removes a file if it exists. Logs a warning if that fails.
pub fn remove(path: &Path) {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => log::warn!(
            "cannot remove {}: {e}; delete this unneeded file from the download cache yourself",
            path.display()
        ),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct CannedMirrorTransport(Vec<u8>, usize);

    impl MirrorTransport for CannedMirrorTransport {
        fn get(
            &mut self,
            url: &str,
            partial_path: &Path,
            _size: Option<u64>,
        ) -> Result<(), MirrorTransportError> {
            self.1 += 1;
            if url.ends_with("missing") {
                return Err(MirrorTransportError::NotFound);
            }
            fs::write(partial_path, &self.0).map_err(|e| MirrorTransportError::Failed(e.to_string()))
        }

        fn get_all(
            &mut self,
            _: &[fetch::BatchFileDownloadRequest],
            _: &Path,
            _: fetch::DownloadProgressCallback,
        ) -> Result<(), MirrorTransportError> {
            Err(MirrorTransportError::NotFound)
        }
    }

    #[test]
    fn caches_by_digest_and_rejects_mismatches() {
        let dir = std::env::temp_dir().join(format!("vagga-store-{}", std::process::id()));
        let mut canned = CannedMirrorTransport(b"hello".to_vec(), 0);
        let sha256 = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
        let expected = ExpectedFileDigest { sha256, size: 5 };
        let mut store = DebianDownloadCache::open(&dir, &mut canned).unwrap();
        let path = store.fetch_by_digest("http://m/x", expected, "x").unwrap();
        assert_eq!(store.fetch_by_digest("http://m/x", expected, "x").unwrap(), path);
        assert_eq!(fs::read(&path).unwrap(), b"hello");
        let other = ExpectedFileDigest {
            sha256: &sha256.replace('2', "3"),
            size: 5,
        };
        assert!(
            matches!(store.fetch_by_digest("http://m/x", other, "x"), Err(MirrorFetchError::Failed(w)) if w.contains("sha256 2cf"))
        );
        let short = ExpectedFileDigest {
            sha256: &sha256.replace('2', "4"),
            size: 6,
        };
        assert!(
            matches!(store.fetch_by_digest("http://m/x", short, "x"), Err(MirrorFetchError::Failed(w)) if w.contains("5 bytes"))
        );
        let missing = store.fetch_by_digest("http://m/missing", other, "x");
        assert_eq!(
            missing,
            Err(MirrorFetchError::NotFound("http://m/missing".into()))
        );
        let local = dir.join("local");
        fs::write(&local, b"local").unwrap();
        let fresh = store
            .fetch_uncached(&format!("file://{}", local.display()), "l")
            .unwrap();
        assert_eq!(fs::read(fresh).unwrap(), b"local");
        assert!(
            fs::read_dir(dir.join("tmp"))
                .unwrap()
                .all(|e| e.unwrap().path().extension() != Some("part".as_ref()))
        );
        assert_eq!(canned.1, 4);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn only_the_http_status_marks_a_file_as_missing() {
        let is_missing = |error| classify(error) == MirrorTransportError::NotFound;
        for (status, expected) in [(403u16, true), (404, true), (410, true), (401, false)] {
            let (url, status) = ("http://m/x".to_string(), status.try_into().unwrap());
            assert_eq!(is_missing(FileFetchError::Rejected { url, status }), expected);
        }
        assert!(!is_missing(FileFetchError::Other(
            "the server returned HTTP 404".into()
        )));
    }
}
