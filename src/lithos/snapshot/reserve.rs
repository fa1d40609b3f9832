//! Enforces `--keep-free`.

use std::io;
use std::path::{Path, PathBuf};

use common::cli::units;
use sys::fs::space;

/// Free space is queried again after this much was written, because other programs use the disk too.
const MAX_UNCHECKED_BYTES: u64 = 4 << 20;
/// Covers the blocks that the file system allocates for its own metadata.
const METADATA_MARGIN_BYTES: u64 = 1 << 20;

pub struct FreeSpaceReserve {
    dir: PathBuf,
    keep_free: u64,
    /// The number of bytes that can be written without another query.
    allowance: u64,
}

impl FreeSpaceReserve {
    pub fn new(dir: &Path, keep_free: u64) -> FreeSpaceReserve {
        FreeSpaceReserve {
            dir: dir.into(),
            keep_free,
            allowance: 0,
        }
    }

    /// Must be called before `bytes` are written. Fails with `StorageFull` if they could reach into the reserve.
    pub fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        if bytes > self.allowance {
            let usable = space(&self.dir)?
                .available
                .saturating_sub(self.keep_free + METADATA_MARGIN_BYTES);
            if bytes > usable {
                let text = format!(
                    "not enough free space for {:?}, where {} must stay free; delete files or enlarge the disk",
                    self.dir,
                    units::size(self.keep_free)
                );
                return Err(io::Error::new(io::ErrorKind::StorageFull, text));
            }
            self.allowance = usable.min(MAX_UNCHECKED_BYTES).max(bytes);
        }
        self.allowance -= bytes;
        Ok(())
    }
}
