//! A content-addressed cache of files from Debian archives. It is stored in `<cache>/debian/` and shared by
//! all builds and projects.
//!
//! ```text
//! sha256/ab/abcd…      packages and indexes, named by digest after verification
//! releases/NAME        the newest InRelease of each suite (signed, verified on every use)
//! plans/KEY            results of dependency resolution, keyed by the digests of the indexes
//! systems/KEY          archives of installed base systems
//! lock                 shared lock for builds, exclusive lock for `_clean --cache`
//! tmp/                 partial downloads, which are resumed after an interruption
//! tmp/build.RANDOM/    temporary files of one build; the next build removes leftovers
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::mirror;
use crate::sys::fs::{lock, lock_waiting, Lock, Scratch};
use crate::vagga::failure::Failure;
use crate::vagga::fetch::{self, digest, Client, FetchError, Proxies};
use crate::vagga::storage::lock::archive_lock;

/// Maximum size of a download whose size is not known in advance. `InRelease` is about 150 kB.
const MAX_FRESH: u64 = 64 << 20;

/// Downloads files from a package mirror. The cache itself handles file names, digests, locking and `file:`
/// URLs.
pub trait Transport {
    /// Downloads `url` to `partial_path`, resuming a partial download if the server supports it. `size` is
    /// the expected size in bytes, if known.
    fn get(&mut self, url: &str, part: &Path, size: Option<u64>) -> Result<(), TransportError>;

    /// Downloads `files` to their target paths and verifies their digests. `scratch` must be a directory that
    /// only the caller uses.
    fn get_all(
        &mut self,
        files: &[fetch::Wanted],
        scratch: &Path,
        progress: fetch::OnProgress,
    ) -> Result<(), TransportError>;
}

/// Downloads from package mirrors with vagga's HTTP client, which fetches several files in parallel.
pub struct Http {
    proxies: Proxies,
    client: Option<Client>,
}

impl Http {
    /// Creates a transport that uses `proxies`, as determined by the `proxy-env-vars` setting.
    pub fn new(proxies: Proxies) -> Http {
        Http {
            proxies,
            client: None,
        }
    }
}

impl Transport for Http {
    fn get(&mut self, url: &str, part: &Path, size: Option<u64>) -> Result<(), TransportError> {
        let client = self.client.get_or_insert_with(|| Client::new(&self.proxies));
        client
            .download(
                url,
                part,
                size.is_some(),
                size.or(Some(MAX_FRESH)),
                &mut |_, _| {},
            )
            .map(|_| ())
            .map_err(classify)
    }

    fn get_all(
        &mut self,
        files: &[fetch::Wanted],
        scratch: &Path,
        progress: fetch::OnProgress,
    ) -> Result<(), TransportError> {
        let proxies = &self.proxies;
        fetch::fetch_all(&|| Client::new(proxies), files, scratch, progress).map_err(classify)
    }
}

/// Distinguishes missing files from other download errors. Some servers return HTTP 403 for a missing file.
fn classify(error: FetchError) -> TransportError {
    let missing = ["returned HTTP 404", "returned HTTP 403", "returned HTTP 410"];
    match missing.iter().any(|m| error.0.contains(m)) {
        true => TransportError::NotFound,
        false => TransportError::Failed(error.0),
    }
}

/// An error from downloading a file from a package mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransportError {
    /// The server does not have the file (HTTP 404, 410, or 403 on some mirrors).
    NotFound,
    /// Any other error, with its message.
    Failed(String),
}

impl std::fmt::Display for TransportError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            TransportError::NotFound => f.write_str("not found"),
            TransportError::Failed(why) => f.write_str(why),
        }
    }
}

/// The expected digest and size of a file in the Debian download cache.
#[derive(Debug, Clone, Copy)]
pub struct Wanted<'a> {
    /// SHA-256 digest as hex.
    pub sha256: &'a str,
    /// File size in bytes.
    pub size: u64,
}

/// Downloads files from Debian mirrors and caches them by digest.
pub struct Store<'t> {
    /// A shared lock on the cache. `_clean --cache` takes the same lock exclusively.
    _lock: Lock,
    scratch: Scratch,
    dir: PathBuf,
    transport: &'t mut dyn Transport,
}

impl<'t> Store<'t> {
    /// Opens the cache in `dir`, creating it if necessary.
    pub fn open(dir: &Path, transport: &'t mut dyn Transport) -> io::Result<Store<'t>> {
        for sub in ["sha256", "releases", "plans", "systems", "tmp"] {
            fs::create_dir_all(dir.join(sub))?;
        }
        let lock = lock(&archive_lock(dir), false, true)?.ok_or(io::ErrorKind::WouldBlock)?;
        let scratch = Scratch::new(&dir.join("tmp"), "build")?;
        Ok(Store {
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

    /// Returns the cache path of the newest `InRelease` file of a suite.
    pub fn release_path(&self, url: &str, suite: &str) -> PathBuf {
        self.dir.join("releases").join(mirror::flat_name(url, suite))
    }

    /// Returns the cache path of a dependency resolution result.
    pub fn plan_path(&self, key: &str) -> PathBuf {
        self.dir.join("plans").join(key)
    }

    /// Returns the cache path of an archived base system.
    pub fn system_path(&self, key: &str) -> PathBuf {
        self.dir.join("systems").join(key)
    }

    /// Returns the cache path for a file with the given digest. The file may not exist.
    pub fn path_of(&self, sha256: &str) -> PathBuf {
        let hex = sha256.to_ascii_lowercase();
        self.dir
            .join("sha256")
            .join(hex.get(..2).unwrap_or("xx"))
            .join(hex)
    }

    /// Returns whether the file is cached with the expected size. Its digest was verified when it was
    /// downloaded.
    pub fn has(&self, wanted: Wanted<'_>) -> bool {
        fs::metadata(self.path_of(wanted.sha256)).is_ok_and(|m| m.is_file() && m.len() == wanted.size)
    }

    /// Returns the cache path of the `expected` file, downloading it from `url` if necessary. `description`
    /// names the file in error messages.
    pub fn by_digest(&mut self, url: &str, wanted: Wanted<'_>, what: &str) -> Result<PathBuf, Fetch> {
        let path = self.path_of(wanted.sha256);
        if self.has(wanted) {
            return Ok(path);
        }
        let io = |e: io::Error| Fetch::Failed(format!("cannot save {what} to {}: {e}", path.display()));
        fs::create_dir_all(path.parent().unwrap_or(&self.dir)).map_err(io)?;
        let part = self
            .dir
            .join("tmp")
            .join(format!("{}.part", wanted.sha256.to_ascii_lowercase()));
        let lock_path = part.with_extension("lock");
        let _lock = lock_waiting(&lock_path, || {}).map_err(io)?;
        if self.has(wanted) {
            return Ok(path);
        }
        self.get(url, &part, Some(wanted.size))?;
        if let Err(why) = check(&part, wanted) {
            remove(&part);
            return Err(Fetch::Failed(format!(
                "{what} from {url} does not match the repository index: {why}; the download was \
                     discarded, so try again or use another mirror"
            )));
        }
        fs::rename(&part, &path).map_err(io)?;
        remove(&lock_path);
        Ok(path)
    }

    /// Downloads each of `files` that is not cached yet. Each file is given by its URL and expected digest.
    pub fn all_by_digest(
        &mut self,
        files: &[(String, Wanted<'_>)],
        progress: fetch::OnProgress,
    ) -> Result<(), Fetch> {
        let mut remote = Vec::new();
        for (url, wanted) in files {
            if self.has(*wanted) {
                continue;
            }
            if mirror::local_path(url).is_some() {
                self.by_digest(url, *wanted, url)?;
                continue;
            }
            remote.push(fetch::Wanted {
                url: url.clone(),
                sha256: Some(wanted.sha256.to_ascii_lowercase()),
                size: wanted.size,
                target: self.path_of(wanted.sha256),
            });
        }
        self.transport
            .get_all(&remote, self.scratch.path(), progress)
            .map_err(|e| match e {
                TransportError::NotFound => Fetch::NotFound("a package file".into()),
                TransportError::Failed(why) => Fetch::Failed(why),
            })
    }

    /// Downloads a file whose digest is unknown into the temporary directory.
    pub fn fresh(&mut self, url: &str, name: &str) -> Result<PathBuf, Fetch> {
        let path = self.tmp().join(name);
        remove(&path);
        self.get(url, &path, None)?;
        Ok(path)
    }

    fn get(&mut self, url: &str, part: &Path, size: Option<u64>) -> Result<(), Fetch> {
        get(self.transport, url, part, size)
    }
}

/// Downloads `url` to `partial_path` through `transport`, or copies the file if `url` is a `file:` URL.
pub fn get(transport: &mut dyn Transport, url: &str, part: &Path, size: Option<u64>) -> Result<(), Fetch> {
    let Some(local) = mirror::local_path(url) else {
        return transport.get(url, part, size).map_err(|e| match e {
            TransportError::NotFound => Fetch::NotFound(url.to_string()),
            TransportError::Failed(why) => Fetch::Failed(why),
        });
    };
    match fs::copy(local, part) {
        Ok(_) => Ok(()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Err(Fetch::NotFound(url.to_string())),
        Err(e) => Err(Fetch::Failed(format!("cannot read {}: {e}", local.display()))),
    }
}

/// An error from fetching a file into the Debian download cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fetch {
    /// The mirror does not have the file at this URL.
    NotFound(String),
    /// Any other error, with its message.
    Failed(String),
}

impl From<Fetch> for Failure {
    fn from(e: Fetch) -> Failure {
        match e {
            Fetch::NotFound(url) => Failure::new(format!(
                "{url} does not exist on the mirror; check the mirror URL, or try again after the \
                 mirror has finished syncing"
            )),
            Fetch::Failed(why) => Failure::new(why),
        }
    }
}

/// Checks that the file at `path` has the expected size and digest.
fn check(path: &Path, wanted: Wanted<'_>) -> Result<(), String> {
    let size = fs::metadata(path).map_err(|e| e.to_string())?.len();
    if size != wanted.size {
        return Err(format!("{size} bytes instead of {}", wanted.size));
    }
    let got = digest::sha256_of(path).map_err(|e| e.to_string())?;
    if !got.eq_ignore_ascii_case(wanted.sha256) {
        return Err(format!("sha256 {got} instead of {}", wanted.sha256));
    }
    Ok(())
}

/// Removes a file if it exists. Logs a warning if that fails.
pub fn remove(path: &Path) {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => log::warn!("cannot remove {}: {e}", path.display()),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Canned(Vec<u8>, usize);

    impl Transport for Canned {
        fn get(&mut self, url: &str, part: &Path, _size: Option<u64>) -> Result<(), TransportError> {
            self.1 += 1;
            if url.ends_with("missing") {
                return Err(TransportError::NotFound);
            }
            fs::write(part, &self.0).map_err(|e| TransportError::Failed(e.to_string()))
        }

        fn get_all(
            &mut self,
            _: &[fetch::Wanted],
            _: &Path,
            _: fetch::OnProgress,
        ) -> Result<(), TransportError> {
            Err(TransportError::NotFound)
        }
    }

    #[test]
    fn keeps_by_digest_and_refuses_the_rest() {
        let dir = std::env::temp_dir().join(format!("vagga-store-{}", std::process::id()));
        let mut canned = Canned(b"hello".to_vec(), 0);
        let sha256 = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
        let wanted = Wanted { sha256, size: 5 };
        let mut store = Store::open(&dir, &mut canned).unwrap();
        let path = store.by_digest("http://m/x", wanted, "x").unwrap();
        assert_eq!(store.by_digest("http://m/x", wanted, "x").unwrap(), path);
        assert_eq!(fs::read(&path).unwrap(), b"hello");
        let other = Wanted {
            sha256: &sha256.replace('2', "3"),
            size: 5,
        };
        assert!(
            matches!(store.by_digest("http://m/x", other, "x"), Err(Fetch::Failed(w)) if w.contains("sha256 2cf"))
        );
        let short = Wanted {
            sha256: &sha256.replace('2', "4"),
            size: 6,
        };
        assert!(
            matches!(store.by_digest("http://m/x", short, "x"), Err(Fetch::Failed(w)) if w.contains("5 bytes"))
        );
        let missing = store.by_digest("http://m/missing", other, "x");
        assert_eq!(missing, Err(Fetch::NotFound("http://m/missing".into())));
        let local = dir.join("local");
        fs::write(&local, b"local").unwrap();
        let fresh = store.fresh(&format!("file://{}", local.display()), "l").unwrap();
        assert_eq!(fs::read(fresh).unwrap(), b"local");
        assert!(fs::read_dir(dir.join("tmp"))
            .unwrap()
            .all(|e| !e.unwrap().path().ends_with(".part")));
        assert_eq!(canned.1, 4);
        fs::remove_dir_all(&dir).unwrap();
    }
}
