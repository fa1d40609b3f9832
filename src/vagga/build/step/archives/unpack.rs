//! What the steps that unpack archives share.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::sys::path::Root;
use crate::vagga::archive::{decompress_ahead, unpack_tar, ArchiveError, Options, Summary, Writer};
use crate::vagga::build::step::{Builder, Encoder, Failure, IoContext, VersionError};
use crate::vagga::fetch::local_path;

/// Fetches an archive and unpacks it by `unpack`. What an earlier build has left in the cache may be damaged, or the
/// page of an error: if it cannot be unpacked, it is fetched again.
pub fn fetched<T>(
    b: &mut Builder,
    (url, sha256): (&String, Option<&str>),
    unpack: impl Fn(&mut Builder, &Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let begin = SystemTime::now();
    let source = b.fetch(std::slice::from_ref(url), sha256)?;
    let is_download = sha256.is_none() && source.starts_with(&b.storage.cache);
    let is_old = || {
        source
            .metadata()
            .and_then(|file| file.modified())
            .is_ok_and(|time| time < begin)
    };
    let from_cache = is_download && is_old();
    match unpack(b, &source) {
        Err(first) if from_cache && first.hint.is_none() => {
            b.progress.warn(&format!(
                "{first}; the cached file may be corrupt, downloading it again"
            ));
            fs::remove_file(&source).at("remove", &source)?;
            let source = b.fetch(std::slice::from_ref(url), sha256)?;
            unpack(b, &source)
        }
        done => done,
    }
}

/// Unpacks the file `source` of the host to `path` of the root.
pub fn tar(b: &mut Builder, source: &Path, path: &Path, options: &Options) -> Result<Summary, Failure> {
    let file = File::open(source).at("open", source)?;
    let run = || -> Result<Summary, ArchiveError> {
        let limit = b.project.settings.max_unpacked_size;
        let options = Options {
            limit,
            ..options.clone()
        };
        let writer = Writer::new(&b.root, path, &options)?;
        unpack_tar(decompress_ahead(file)?, writer)
    };
    let summary = run().map_err(|e| failed(&e))?;
    report_devices(b, summary.devices);
    Ok(summary)
}

/// Unpacks the file `source` of the host into a directory that is not part of the root.
pub fn tar_beside(dir: &Root, source: &Path, limit: u64) -> Result<(), Failure> {
    let file = File::open(source).at("open", source)?;
    let options = Options {
        limit,
        ..Options::default()
    };
    let run = || {
        let writer = Writer::new(dir, Path::new("/"), &options)?;
        unpack_tar(decompress_ahead(file)?, writer)
    };
    run().map_err(|e| failed(&e)).map(|_| ())
}

/// Why an archive could not be unpacked; a full disk comes with its remedy.
pub fn failed(error: &ArchiveError) -> Failure {
    Failure::from(io::Error::new(error.1, error.to_string()))
}

/// Says how many device nodes were left out.
pub fn report_devices(b: &mut Builder, devices: u64) {
    if devices > 0 {
        b.progress.warn(&format!(
            "skipped {devices} device nodes in the archive; a rootless build cannot create them, and \
             containers get their own /dev"
        ));
    }
}

/// The file of the project that a step fetches, if it is one.
pub fn in_project(url: &str) -> Option<PathBuf> {
    url.starts_with("./").then(|| url.into())
}

/// With a digest the place of a download does not matter. The contents of an archive of this machine are beside the version.
pub fn hash_source(e: &mut Encoder, url: &str, sha256: &Option<String>) {
    match sha256 {
        Some(digest) => e.field("hash", digest),
        None => {
            e.field("url", url);
            if let Some(Ok(path)) = local_path(url, &e.project.root, &e.project.settings.external_volumes) {
                e.beside(|e| {
                    let read = File::open(&path).and_then(|mut file| e.contents(&mut file));
                    read.map_err(|error| VersionError::failed(format!("cannot read {path:?}: {error}")))
                });
            }
        }
    }
}
