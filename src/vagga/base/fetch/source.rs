//! Obtains a build step's input file from the project, the network or an external volume (a host directory
//! listed in the user's settings). Downloads are cached.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

use common::config::document::symlink_escape_message;
use sha2::{Digest, Sha256};
use sys::fs::{FileLock, lock_waiting};
use sys::path::{ConfinedRootDir, is_escape_error, with_suffix};

use super::client::{CompletedDownload, DownloadClient};
use super::digest::{hex, sha256_of};
use super::{DownloadProgressCallback, FileFetchError};

/// Number of hex digits in a SHA-256 digest.
const DIGEST_LEN: usize = 64;
/// Minimum number of hex digits in a truncated digest. A shorter prefix would verify too little.
const MIN_DIGEST_LEN: usize = 8;
/// Maximum length of a file name in the download cache. The value leaves space for suffixes within the file
/// system's limit on name length.
const MAX_CACHE_NAME_BYTES: usize = 200;

/// Describes a file that a build step needs.
#[derive(Debug, Clone)]
pub struct FileFetchRequest<'a> {
    /// Alternative URLs of the file, tried in order. The first one determines the name in the cache.
    pub urls: &'a [String],
    /// Expected SHA-256 digest in hex, in either case. The user may give only a prefix of the 64 digits.
    pub sha256: Option<&'a str>,
    /// The cache directory.
    pub cache: &'a Path,
    /// The project directory, against which URLs that start with `.` are resolved.
    pub project: &'a Path,
    /// Host directories by volume name, for URLs that start with `/volumes/NAME`.
    pub external_volumes: &'a BTreeMap<PathBuf, PathBuf>,
}

/// Returns the path of the requested file. A file on the host is used in place. A remote file is downloaded
/// to the cache if necessary.
///
/// Errors are one line. A wrong digest is reported as `checksum mismatch: expected X but got Y`.
pub fn fetch(
    client: &mut Option<DownloadClient>,
    request: &FileFetchRequest,
    make_client: impl FnOnce() -> DownloadClient,
    progress: DownloadProgressCallback,
) -> Result<PathBuf, FileFetchError> {
    obtain(client, request, make_client, progress, true)
}

/// Like [`fetch`], but downloads the file even if it is cached. If the download fails, the cached file is
/// kept.
pub fn refresh(
    client: &mut Option<DownloadClient>,
    request: &FileFetchRequest,
    make_client: impl FnOnce() -> DownloadClient,
    progress: DownloadProgressCallback,
) -> Result<PathBuf, FileFetchError> {
    obtain(client, request, make_client, progress, false)
}

/// Returns the path of the requested file if the download cache contains it.
pub fn cached_file(request: &FileFetchRequest) -> Option<PathBuf> {
    let name = cache_name(request.urls.first()?, request.sha256);
    Some(request.cache.join("downloads").join(name)).filter(|path| path.is_file())
}

fn obtain(
    client: &mut Option<DownloadClient>,
    request: &FileFetchRequest,
    make_client: impl FnOnce() -> DownloadClient,
    progress: DownloadProgressCallback,
    use_cache: bool,
) -> Result<PathBuf, FileFetchError> {
    let expected = request.sha256.map(check_digest).transpose()?;
    let url = request
        .urls
        .first()
        .ok_or_else(|| FileFetchError::Other("no URL specified; set `url` in this build step".into()))?;
    if let Some(path) = local_path(url, request.project, request.external_volumes) {
        let path = path?;
        verify(&path, expected.as_deref(), url)?;
        return Ok(path);
    }
    let target = request
        .cache
        .join("downloads")
        .join(cache_name(url, expected.as_deref()));
    if use_cache && is_usable(&target, expected.as_deref()) {
        return Ok(target);
    }
    let dir = request.cache.join("downloads");
    fs::create_dir_all(&dir)
        .map_err(|e| FileFetchError::Other(format!("cannot create directory {}: {e}", dir.display())))?;
    let _lock = lock_for(&target)?;
    if !use_cache || !is_usable(&target, expected.as_deref()) {
        let client = client.get_or_insert_with(make_client);
        download(client, request.urls, &target, expected.as_deref(), progress)?;
    }
    Ok(target)
}

/// Downloads to `target` from the first of `urls` that works.
fn download(
    client: &DownloadClient,
    urls: &[String],
    target: &Path,
    expected: Option<&str>,
    progress: DownloadProgressCallback,
) -> Result<(), FileFetchError> {
    let part = with_suffix(target, ".part");
    let mut last_error = None;
    for url in urls {
        if !url.starts_with("http://") && !url.starts_with("https://") {
            last_error = Some(FileFetchError::Other(format!(
                "{url}: expected an http:// or https:// URL; for a local file, use ./NAME (in the project) \
                 or /volumes/NAME/… (from `external-volumes` in your settings)"
            )));
            continue;
        }
        match download_one(client, url, &part, expected, progress) {
            Ok(()) => {
                return fs::rename(&part, target)
                    .map_err(|e| FileFetchError::Other(format!("cannot write {}: {e}", target.display())));
            }
            Err(e) => last_error = Some(e),
        }
    }
    Err(last_error
        .unwrap_or_else(|| FileFetchError::Other("no URL specified; set `url` in this build step".into())))
}

/// Downloads `url` into `part`.
///
/// If the full digest is known, an interrupted download is kept so that the next build can resume it. If a
/// resumed download has the wrong digest, it is retried once from the start.
fn download_one(
    client: &DownloadClient,
    url: &str,
    part: &Path,
    expected: Option<&str>,
    progress: DownloadProgressCallback,
) -> Result<(), FileFetchError> {
    let resume = expected.is_some_and(|digest| digest.len() == DIGEST_LEN);
    let resumed = resume && fs::metadata(part).is_ok_and(|m| m.len() > 0);
    let fetched = client
        .download(url, part, resume, None, progress)
        .inspect_err(|_| {
            if !resume || fs::metadata(part).is_ok_and(|m| m.len() == 0) {
                let _ = fs::remove_file(part);
            }
        })?;
    let result = verify_download(&fetched, expected, url);
    if result.is_err() {
        let _ = fs::remove_file(part);
        if resumed {
            return download_one(client, url, part, expected, progress);
        }
    }
    result
}

fn verify_download(
    fetched: &CompletedDownload,
    expected: Option<&str>,
    url: &str,
) -> Result<(), FileFetchError> {
    match expected {
        Some(expected) if !fetched.sha256.starts_with(expected) => {
            Err(mismatch_error(expected, &fetched.sha256, url))
        }
        _ => Ok(()),
    }
}

fn mismatch_error(expected: &str, actual: &str, source: &str) -> FileFetchError {
    FileFetchError::Other(format!(
        "checksum mismatch: expected {expected} but got {actual} ({source}); the file is corrupt or has \
         changed, so update `sha256` only if you trust the new contents"
    ))
}

/// Returns `true` if the cached file exists and has the expected digest. Logs a warning on a mismatch.
fn is_usable(path: &Path, expected: Option<&str>) -> bool {
    if !path.is_file() {
        return false;
    }
    let Some(expected) = expected else {
        return true;
    };
    match sha256_of(path) {
        Ok(actual) if actual.starts_with(expected) => true,
        _ => {
            log::warn!(
                "{}: the cached file has a different checksum; downloading it again (no action is needed)",
                path.display()
            );
            false
        }
    }
}

fn verify(path: &Path, expected: Option<&str>, name: &str) -> Result<(), FileFetchError> {
    if !path.is_file() {
        return Err(FileFetchError::Other(format!(
            "cannot read {name:?}: no such file (looked for {}); create the file or correct its path in \
             vagga.yaml, where ./ means the project directory",
            path.display()
        )));
    }
    let Some(expected) = expected else {
        return Ok(());
    };
    let actual = sha256_of(path).map_err(|e| FileFetchError::Other(format!("cannot read {name:?}: {e}")))?;
    if actual.starts_with(expected) {
        Ok(())
    } else {
        Err(mismatch_error(expected, &actual, name))
    }
}

/// Validates a hex SHA-256 digest, or a long enough prefix of one, and returns it in lower case.
fn check_digest(text: &str) -> Result<String, FileFetchError> {
    let digits = text.to_ascii_lowercase();
    if !digits.bytes().all(|c| c.is_ascii_hexdigit())
        || digits.len() > DIGEST_LEN
        || digits.len() < MIN_DIGEST_LEN
    {
        return Err(FileFetchError::Other(format!(
            "sha256: {text:?} is not a SHA-256 checksum; expected {DIGEST_LEN} hex digits"
        )));
    }
    if digits.len() < DIGEST_LEN {
        log::warn!("sha256: {text} is a truncated checksum; use all {DIGEST_LEN} digits");
    }
    Ok(digits)
}

/// Returns the host path if `url` refers to a local file: `./x` in the project, or `/volumes/NAME/x` in one
/// of the host directories in `volumes`. Returns `None` for any other URL.
pub fn local_path(
    url: &str,
    project: &Path,
    volumes: &BTreeMap<PathBuf, PathBuf>,
) -> Option<Result<PathBuf, FileFetchError>> {
    if url.starts_with('.') {
        return Some(resolve_beneath(project, Path::new(url), url));
    }
    let rest = Path::new(url.strip_prefix("/volumes/")?);
    let volume = volumes
        .iter()
        .find_map(|(name, host)| Some((host, rest.strip_prefix(name).ok()?)));
    Some(match volume {
        Some((host, rest)) if rest.as_os_str().is_empty() => Ok(host.clone()),
        Some((host, rest)) => resolve_beneath(host, rest, url),
        None => Err(FileFetchError::Other(format!(
            "{url}: no such volume; a path /volumes/NAME/… requires `external-volumes: {{ NAME: \
             /host/directory }}` in ~/.vagga.yaml"
        ))),
    })
}

/// Resolves `path` inside `base`. Symlinks that leave `base` are rejected, because the file's contents end up
/// in a container.
fn resolve_beneath(base: &Path, path: &Path, url: &str) -> Result<PathBuf, FileFetchError> {
    if path.components().any(|c| c == Component::ParentDir) {
        return Err(FileFetchError::Other(format!(
            "{url}: the path must not contain `..`; copy the file into the project and refer to it as \
             ./FILE"
        )));
    }
    let resolved = ConfinedRootDir::open(base).and_then(|base| base.canonicalize_inside(path));
    resolved.map_err(|e| {
        if is_escape_error(&e) {
            FileFetchError::Other(symlink_escape_message(url, base))
        } else {
            FileFetchError::Other(format!("cannot read {url:?}: {e} (in {})", base.display()))
        }
    })
}

/// Returns the file name in the cache: eight hex digits followed by the last segment of the URL's path. The
/// digits come from `sha256`, or else from the SHA-256 digest of the URL.
pub fn cache_name(url: &str, sha256: Option<&str>) -> String {
    let digits = match sha256 {
        Some(digest) => digest.chars().take(MIN_DIGEST_LEN).collect::<String>(),
        None => hex(&Sha256::digest(url.as_bytes()))
            .chars()
            .take(MIN_DIGEST_LEN)
            .collect(),
    };
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let path = rest.split(['?', '#']).next().unwrap_or(rest);
    let name = path
        .split_once('/')
        .and_then(|(_, path)| path.rsplit('/').next())
        .unwrap_or("");
    match name {
        "" | "." | ".." => format!("{digits}-file.bin"),
        // Keep the end of a long name, because it contains the file extension.
        name => {
            let mut starts = name.char_indices().map(|(at, _)| at);
            let start = starts.find(|at| name.len() - at <= MAX_CACHE_NAME_BYTES);
            format!("{digits}-{}", name.get(start.unwrap_or(0)..).unwrap_or(name))
        }
    }
}

/// Locks `TARGET.lock`, waiting for any concurrent download of the same file.
fn lock_for(target: &Path) -> Result<FileLock, FileFetchError> {
    let path = with_suffix(target, ".lock");
    let on_wait = || common::report!("Another process is downloading {}. Waiting...", target.display());
    lock_waiting(&path, on_wait)
        .map_err(|e| FileFetchError::Other(format!("cannot lock {}: {e}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_cache_names_from_url_and_digest() {
        let digest = "0123456789abcdef".repeat(4);
        for (url, sha256, expected) in [
            ("http://example.org/tool.bin", None, "7a671f7f-tool.bin"),
            (
                "http://example.org/tool.bin",
                Some(digest.as_str()),
                "01234567-tool.bin",
            ),
            ("http://example.org/a/b?c=/d", Some(digest.as_str()), "01234567-b"),
            ("http://example.org/", Some(digest.as_str()), "01234567-file.bin"),
            ("http://example.org", Some(digest.as_str()), "01234567-file.bin"),
            (
                "http://example.org/a/..",
                Some(digest.as_str()),
                "01234567-file.bin",
            ),
        ] {
            assert_eq!(cache_name(url, sha256), expected);
        }
        let long = cache_name(&format!("http://h/{}ä.tar.gz", "x".repeat(300)), None);
        assert!(long.len() < 220 && long.ends_with("ä.tar.gz"), "{long}");
    }

    #[test]
    fn resolves_local_sources_and_rejects_escapes() {
        let dir = std::env::temp_dir().join(format!("vagga-local-{}", std::process::id()));
        fs::create_dir_all(dir.join("p/a")).unwrap();
        fs::create_dir_all(dir.join("v")).unwrap();
        for name in ["p/a/b", "v/x", "secret"] {
            fs::write(dir.join(name), name).unwrap();
        }
        for (target, name) in [("a/b", "p/l"), ("../secret", "p/out"), ("/etc/passwd", "p/abs")] {
            std::os::unix::fs::symlink(target, dir.join(name)).unwrap();
        }
        let dir = dir.canonicalize().unwrap();
        let volumes = BTreeMap::from([(PathBuf::from("v"), dir.join("v"))]);
        let path = |url| local_path(url, &dir.join("p"), &volumes);
        for (url, expected) in [
            ("./a/b", "p/a/b"),
            ("./l", "p/a/b"),
            (".", "p"),
            ("/volumes/v/x", "v/x"),
            ("/volumes/v", "v"),
        ] {
            assert_eq!(path(url).unwrap().unwrap(), dir.join(expected), "{url}");
        }
        for url in ["../x", "./a/../../x", "/volumes/w/x", "./none", "./out", "./abs"] {
            assert!(path(url).unwrap().is_err(), "{url}");
        }
        assert!(path("http://x/y").is_none());
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn validates_digest_format() {
        assert_eq!(check_digest(&"AB".repeat(32)).unwrap(), "ab".repeat(32));
        for bad in ["", "abc", "xyzxyzxyz", &"a".repeat(65)] {
            assert!(check_digest(bad).is_err(), "{bad}");
        }
    }
}
