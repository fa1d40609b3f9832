//! Caches installed Debian and Ubuntu base systems as archives. The same packages always produce the same
//! system, so the next project that needs the system only has to unpack the archive.
//!
//! All of a user's projects share this cache. A cached system must therefore never include changes made by a
//! project. It is built only from packages, and their digests are part of the cache key.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use sha2::Sha256;
use vagga_base::archive::{
    ArchiveEntryWriter, ArchiveError, ArchiveUnpackOptions, UnpackedFileOwnership, decompress_ahead,
    unpack_tar,
};
use vagga_base::fetch::digest;

use super::bootstrap::DebianBootstrapSpec;
use super::selection::{self, SelectedDebianPackage};
use crate::images::build::builder::ImageBuilder;
use crate::images::files::pack;

/// The revision of the base system cache, which is part of every cache key. Increment it whenever a code
/// change makes the same packages produce a different system.
const CACHE_FORMAT_REVISION: &str = "1";

/// zstd compression level, chosen for speed over size.
const ZSTD_LEVEL: i32 = 1;

/// Returns the cache key of the base system that the packages in `choices` produce. Returns `None` if the
/// system must not be cached, because earlier build steps have changed the files, environment variables or
/// mounts.
pub(super) fn cache_key(
    b: &ImageBuilder,
    release: &DebianBootstrapSpec,
    choices: &[SelectedDebianPackage],
) -> Option<String> {
    let is_bare = b.stack.as_ref()?.is_bare().unwrap_or(false);
    if !is_bare || b.environ != b.initial_environ || !b.mounted.is_empty() {
        return None;
    }
    let ids: Vec<String> = [&b.ids.uid, &b.ids.gid]
        .into_iter()
        .flat_map(|map| map.0.iter().map(|part| format!("{} {}", part.inside, part.count)))
        .collect();
    let texts = [
        CACHE_FORMAT_REVISION.to_string(),
        format!("{} {} {}", release.family.name(), release.codename, release.arch),
        format!(
            "{} {}",
            b.ids.is_single_id(),
            b.project.settings.source_date_epoch
        ),
        ids.join(","),
        selection::to_text(choices),
    ];
    Some(digest::hash_strings::<Sha256>(texts.iter().map(String::as_str)))
}

/// Unpacks the cached base system from the archive at `path` into the root filesystem. Returns `false` if the
/// archive is missing or corrupt.
pub(super) fn restore(b: &mut ImageBuilder, path: &Path) -> bool {
    let Ok(file) = File::open(path) else {
        return false;
    };
    b.set_checkpoint();
    let options = ArchiveUnpackOptions {
        owners: if b.ids.is_single_id() {
            UnpackedFileOwnership::Root
        } else {
            UnpackedFileOwnership::Keep
        },
        is_layer: true,
        apply_root_metadata: true,
        ..ArchiveUnpackOptions::default()
    };
    let run = || -> Result<(), ArchiveError> {
        let writer = ArchiveEntryWriter::new(&b.root, Path::new("/"), &options)?;
        unpack_tar(decompress_ahead(file)?, writer).map(drop)
    };
    let Err(e) = run() else {
        return true;
    };
    log::warn!(
        "ignoring the corrupt cached base system {path:?}: {e}; installing it from packages instead, \
         so no action is needed"
    );
    super::store::remove(path);
    if let Err(e) = b.undo() {
        log::warn!("cannot remove the partly unpacked base system: {e}; if the build fails, run it again");
    }
    false
}

/// Saves the newly installed base system as an archive at `path` in the cache. Errors are logged and do not
/// fail the build.
pub(super) fn save(b: &ImageBuilder, path: &Path, scratch: &Path) {
    let temporary = scratch.join("system");
    if let Err(e) = write(b, &temporary).and_then(|()| fs::rename(&temporary, path)) {
        log::info!("cannot cache the base system in {path:?}: {e}");
    }
}

fn write(b: &ImageBuilder, path: &PathBuf) -> io::Result<()> {
    let stack = b.stack.as_ref().ok_or(io::ErrorKind::NotFound)?;
    let file = io::BufWriter::with_capacity(1 << 17, File::create(path)?);
    let mut out = zstd::stream::write::Encoder::new(file, ZSTD_LEVEL)?;
    out.include_checksum(true)?;
    let epoch = b.project.settings.source_date_epoch;
    let file = pack::write_layer(&stack.changes()?, epoch, out)?.finish()?;
    file.into_inner()
        .map_err(io::IntoInnerError::into_error)
        .map(drop)
}
