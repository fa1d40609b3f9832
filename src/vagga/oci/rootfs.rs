//! Unpacks the layers of an OCI image on top of each other to form a root file system.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::{Digest, Image, Layer};
use crate::sys::path::Root;
use crate::vagga::archive::{
    decompress, decompress_ahead, unpack_tar, ArchiveError, Options, Owners, Whiteouts, Writer,
};
use crate::vagga::failure::Failure;

/// Statistics about an unpacked image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unpacked {
    /// Number of entries written.
    pub entries: u64,
    /// Number of device nodes that were skipped.
    pub devices: u64,
}

/// Unpacks all layers into `root`, writing at most `limit` bytes of content. `owners` controls the ownership
/// of the files.
///
/// Whiteouts hide only the entries of lower layers (OCI image specification, "Layer"). A layer's whiteouts
/// are therefore applied before its entries are written, whatever their order in the archive.
///
/// Fails if an archive is corrupt, if a path escapes `root`, or if a layer does not match its digest in the
/// configuration.
pub fn unpack(image: &Image, root: &Root, owners: Owners, limit: u64) -> Result<Unpacked, Failure> {
    let mut done = Unpacked::default();
    let mut left = limit;
    for (n, layer) in image.layers.iter().enumerate() {
        if n > 0 {
            let whiteouts =
                Whiteouts::read(decompress(open(layer)?).map_err(unreadable)?).map_err(|e| about(n, &e))?;
            whiteouts.apply(root).map_err(|e| about(n, &e))?;
        }
        let summary = unpack_layer(layer, root, (owners, left), n)?;
        left = left.saturating_sub(summary.bytes);
        done.entries += summary.entries;
        done.devices += summary.devices;
    }
    Ok(done)
}

fn unpack_layer(
    layer: &Layer,
    root: &Root,
    (owners, limit): (Owners, u64),
    n: usize,
) -> Result<crate::vagga::archive::Summary, Failure> {
    let options = Options {
        owners,
        layer: true,
        limit,
        ..Options::default()
    };
    let writer = Writer::new(root, Path::new("/"), &options).map_err(|e| about(n, &e))?;
    let mut plain = Hashing {
        inner: decompress_ahead(open(layer)?).map_err(unreadable)?,
        hash: Sha256::new(),
    };
    let summary = unpack_tar(&mut plain, writer).map_err(|e| about(n, &e))?;
    let actual = Digest::from_hash(plain.hash);
    layer.diff_id.check(&actual, &format!("layer {}", n + 1))?;
    Ok(summary)
}

fn open(layer: &Layer) -> Result<File, Failure> {
    File::open(&layer.path)
        .map_err(|e| Failure::from(e).about(format!("cannot open the image layer {:?}", layer.path)))
}

fn unreadable(e: io::Error) -> Failure {
    Failure::from(e).about("cannot read a layer of the image")
}

fn about(n: usize, error: &ArchiveError) -> Failure {
    Failure::new(format!("layer {}: {error}", n + 1))
}

/// A reader that computes the SHA-256 digest of the data read through it.
struct Hashing<R> {
    inner: R,
    hash: Sha256,
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        self.hash.update(buf.get(..n).unwrap_or_default());
        Ok(n)
    }
}
