//! Finished base systems in the cache, as archives: the same packages make the same system, so that the next project
//! only unpacks it.
//!
//! What is kept here is used by all projects of the user. So it is made of packages alone, whose digests are in its
//! name, and never of what a project had done before.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use sha2::Sha256;

use super::bootstrap::Release;
use super::choice::{self, Choice};
use crate::vagga::archive::{decompress_ahead, unpack_tar, ArchiveError, Options, Owners, Writer};
use crate::vagga::build::builder::Builder;
use crate::vagga::fetch::digest;
use crate::vagga::image::pack;

/// To be raised when the same packages lead to another system.
const REVISION: &str = "1";

/// Quick rather than small.
const LEVEL: i32 = 1;

/// The name of the system that these packages make; `None` where something else could have a part in it.
pub(super) fn place(b: &Builder, release: &Release, choices: &[Choice]) -> Option<String> {
    let is_bare = b.stack.as_ref()?.is_bare().unwrap_or(false);
    if !is_bare || b.environ != b.initial_environ || !b.mounted.is_empty() {
        return None;
    }
    let ids: Vec<String> = [&b.ids.uid, &b.ids.gid]
        .into_iter()
        .flat_map(|map| map.0.iter().map(|part| format!("{} {}", part.inside, part.count)))
        .collect();
    let texts = [
        REVISION.to_string(),
        format!("{:?} {} {}", release.family, release.codename, release.arch),
        format!("{} {}", b.ids.is_single(), b.project.settings.source_date_epoch),
        ids.join(","),
        choice::to_text(choices),
    ];
    Some(digest::of_texts::<Sha256>(texts.iter().map(String::as_str)))
}

/// Unpacks a kept system into the root; false when there is none.
pub(super) fn unpack(b: &mut Builder, path: &Path) -> bool {
    let Ok(file) = File::open(path) else {
        return false;
    };
    b.allow_undo();
    let options = Options {
        owners: match b.ids.is_single() {
            true => Owners::Root,
            false => Owners::Keep,
        },
        layer: true,
        top: true,
        ..Options::default()
    };
    let run = || -> Result<(), ArchiveError> {
        let writer = Writer::new(&b.root, Path::new("/"), &options)?;
        unpack_tar(decompress_ahead(file)?, writer).map(drop)
    };
    let Err(e) = run() else {
        return true;
    };
    log::warn!("ignoring the corrupt cached base system {path:?}: {e}; installing it from packages instead");
    super::store::remove(path);
    if let Err(e) = b.undo() {
        log::warn!("cannot remove the partly unpacked base system: {e}; if the build fails, run it again");
    }
    false
}

/// Keeps the system that has just been made. A build does not fail because of that.
pub(super) fn keep(b: &Builder, path: &Path, scratch: &Path) {
    let temporary = scratch.join("system");
    if let Err(e) = write(b, &temporary).and_then(|()| fs::rename(&temporary, path)) {
        log::info!("cannot cache the base system in {path:?}: {e}");
    }
}

fn write(b: &Builder, path: &PathBuf) -> io::Result<()> {
    let stack = b.stack.as_ref().ok_or(io::ErrorKind::NotFound)?;
    let file = io::BufWriter::with_capacity(1 << 17, File::create(path)?);
    let mut out = zstd::stream::write::Encoder::new(file, LEVEL)?;
    out.include_checksum(true)?;
    let epoch = b.project.settings.source_date_epoch;
    let file = pack::layer(&stack.changes()?, epoch, out)?.finish()?;
    file.into_inner()
        .map_err(io::IntoInnerError::into_error)
        .map(drop)
}
