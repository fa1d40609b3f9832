//! Helpers for the build steps that unpack archives.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use sys::path::ConfinedRootDir;
use vagga_base::archive::{
    ArchiveEntryWriter, ArchiveError, ArchiveUnpackOptions, ArchiveUnpackSummary, decompress_ahead,
    unpack_tar,
};
use vagga_base::fetch::local_path;

use crate::images::build::step::{ImageBuilder, IoErrorContextExt, VaggaError, VersionHashInputEncoder};

/// Fetches an archive and calls `unpack` on it. If the archive came from the download cache and cannot be
/// unpacked, it is downloaded again, because the cached file may be corrupt or may be a server's error page.
pub fn fetch_and_unpack<T>(
    b: &mut ImageBuilder,
    (url, sha256): (&String, Option<&str>),
    unpack: impl Fn(&mut ImageBuilder, &Path) -> Result<T, VaggaError>,
) -> Result<T, VaggaError> {
    let started_at = SystemTime::now();
    let source = b.fetch(std::slice::from_ref(url), sha256)?;
    let is_download = sha256.is_none() && source.starts_with(&b.storage.cache);
    let is_old = || {
        source
            .metadata()
            .and_then(|file| file.modified())
            .is_ok_and(|time| time < started_at)
    };
    let from_cache = is_download && is_old();
    match unpack(b, &source) {
        Err(first) if from_cache && first.hint.is_none() => {
            b.progress.warn(&format!(
                "{first}; the cached file may be corrupt, downloading it again (no action is needed)"
            ));
            fs::remove_file(&source).with_path("remove", &source)?;
            let source = b.fetch(std::slice::from_ref(url), sha256)?;
            unpack(b, &source)
        }
        result => result,
    }
}

/// Unpacks the tar file `source` on the host to `path` in the root filesystem.
pub fn tar(
    b: &mut ImageBuilder,
    source: &Path,
    path: &Path,
    options: &ArchiveUnpackOptions,
) -> Result<ArchiveUnpackSummary, VaggaError> {
    let file = File::open(source).with_path("open", source)?;
    let run = || -> Result<ArchiveUnpackSummary, ArchiveError> {
        let limit = b.project.settings.max_unpacked_size;
        let options = ArchiveUnpackOptions {
            max_bytes: limit,
            ..options.clone()
        };
        let writer = ArchiveEntryWriter::new(&b.root, path, &options)?;
        unpack_tar(decompress_ahead(file)?, writer)
    };
    let summary = run().map_err(|e| to_failure(&e))?;
    report_devices(b, summary.devices);
    Ok(summary)
}

/// Unpacks the tar file `source` on the host into `dir`, which is outside the root filesystem.
pub fn tar_outside_root(dir: &ConfinedRootDir, source: &Path, limit: u64) -> Result<(), VaggaError> {
    let file = File::open(source).with_path("open", source)?;
    let options = ArchiveUnpackOptions {
        max_bytes: limit,
        ..ArchiveUnpackOptions::default()
    };
    let run = || {
        let writer = ArchiveEntryWriter::new(dir, Path::new("/"), &options)?;
        unpack_tar(decompress_ahead(file)?, writer)
    };
    run().map_err(|e| to_failure(&e)).map(|_| ())
}

/// Converts an archive error to a `VaggaError`, which includes a hint if the disk is full.
pub fn to_failure(error: &ArchiveError) -> VaggaError {
    VaggaError::from(io::Error::new(error.1, error.to_string()))
}

/// Warns about the number of device nodes that were skipped, if any.
pub fn report_devices(b: &mut ImageBuilder, devices: u64) {
    if devices > 0 {
        b.progress.warn(&format!(
            "skipped {devices} device nodes in the archive; a rootless build cannot create them, and \
             containers get their own /dev, so no action is usually needed"
        ));
    }
}

/// Returns the path of the project file that `url` refers to, or `None` if it is not a project file.
pub fn in_project(url: &str) -> Option<PathBuf> {
    url.starts_with("./").then(|| url.into())
}

/// Adds an archive to the container's version hash, which identifies the image. The archive is represented by
/// `sha256` if that is given, and otherwise by `url`. The contents of a local archive go into a separate
/// digest, which triggers a rebuild when it changes but does not affect the version.
pub fn hash_source(e: &mut VersionHashInputEncoder, url: &str, sha256: &Option<String>) {
    match sha256 {
        Some(digest) => e.field("hash", digest),
        None => {
            e.field("url", url);
            if let Some(Ok(path)) = local_path(url, &e.project.root, &e.project.settings.external_volumes)
                && let Ok(file) = File::open(path)
            {
                e.extra_file(file);
            }
        }
    }
}
