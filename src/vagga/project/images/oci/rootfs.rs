//! Unpacks the layers of an OCI image on top of each other to form a root file system.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest as _, Sha256};
use sys::path::ConfinedRootDir;
use vagga_base::archive::{
    ArchiveEntryWriter, ArchiveError, ArchiveUnpackOptions, OciLayerWhiteouts, UnpackedFileOwnership,
    decompress, decompress_ahead, unpack_tar,
};
use vagga_base::failure::VaggaError;
use vagga_base::image_name::OciDigest;

use super::{LocalOciImage, OciLayerFile};

/// Statistics about an unpacked image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageUnpackSummary {
    /// Number of archive entries (files, directories and links) that were unpacked.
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
pub fn unpack(
    image: &LocalOciImage,
    root: &ConfinedRootDir,
    owners: UnpackedFileOwnership,
    limit: u64,
) -> Result<ImageUnpackSummary, VaggaError> {
    let mut total = ImageUnpackSummary::default();
    let mut remaining = limit;
    for (n, layer) in image.layers.iter().enumerate() {
        if n > 0 {
            let whiteouts = OciLayerWhiteouts::read(padded(decompress(open(layer)?).map_err(read_failure)?))
                .map_err(|e| layer_failure(n, &e))?;
            whiteouts.apply(root).map_err(|e| layer_failure(n, &e))?;
        }
        let summary = unpack_layer(layer, root, (owners, remaining), n)?;
        remaining = remaining.saturating_sub(summary.bytes);
        total.entries += summary.entries;
        total.devices += summary.devices;
    }
    Ok(total)
}

fn unpack_layer(
    layer: &OciLayerFile,
    root: &ConfinedRootDir,
    (owners, limit): (UnpackedFileOwnership, u64),
    n: usize,
) -> Result<vagga_base::archive::ArchiveUnpackSummary, VaggaError> {
    let options = ArchiveUnpackOptions {
        owners,
        is_layer: true,
        max_bytes: limit,
        ..ArchiveUnpackOptions::default()
    };
    let writer = ArchiveEntryWriter::new(root, Path::new("/"), &options).map_err(|e| layer_failure(n, &e))?;
    let mut plain = OciDigestReader {
        inner: decompress_ahead(open(layer)?).map_err(read_failure)?,
        hash: Sha256::new(),
    };
    let summary = unpack_tar(padded(&mut plain), writer).map_err(|e| layer_failure(n, &e))?;
    let actual = OciDigest::from_hash(plain.hash);
    layer.diff_id.check(&actual, &format!("layer {}", n + 1))?;
    Ok(summary)
}

/// Appends two empty tar blocks, because some tools end a layer directly after the data of its last file. A
/// truncated download is still detected by its digest.
fn padded(stream: impl Read) -> impl Read {
    stream.chain(io::repeat(0).take(1024))
}

fn open(layer: &OciLayerFile) -> Result<File, VaggaError> {
    File::open(&layer.path).map_err(|e| VaggaError::io("open the image layer", &layer.path, &e))
}

fn read_failure(e: io::Error) -> VaggaError {
    VaggaError::from(e)
        .with_context("cannot read a layer of the image")
        .or_hint("check the kernel log (`dmesg`) for disk errors")
}

fn layer_failure(n: usize, error: &ArchiveError) -> VaggaError {
    VaggaError::new(format!("layer {}: {error}", n + 1))
}

/// A reader that computes the SHA-256 digest of the data read through it.
struct OciDigestReader<R> {
    inner: R,
    hash: Sha256,
}

impl<R: Read> Read for OciDigestReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        self.hash.update(buf.get(..n).unwrap_or_default());
        Ok(n)
    }
}
