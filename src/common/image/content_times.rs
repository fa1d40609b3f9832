//! Derives the modification time of a file from its block digests. The result is part of image IDs, so it must not change.

use serde_derive::{Deserialize, Serialize};

use super::digest::DIGEST_BYTES;
use super::layout::{ImageBlockLayout, ImageFileKind, block_digest};

/// Returns a Unix time between `earliest(epoch)` and `epoch`.
pub fn derive(blocks: &[[u8; DIGEST_BYTES]], epoch: i64) -> i64 {
    let [a, b, c, ..] = block_digest(blocks.as_flattened());
    epoch.saturating_sub(u32::from_le_bytes([a, b, c, 0]).into())
}

/// Returns the lower bound of the derived times, which is about six months before `epoch`.
pub fn earliest(epoch: i64) -> i64 {
    epoch - (1 << 24)
}

/// The Unix times that a reproducible build gives to files, whatever their content.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FixedBuildTimes {
    /// The time of generated files. Any later time counts as fixed too.
    pub epoch: i64,
    /// The times of copied files.
    pub copied: Vec<i64>,
}

impl FixedBuildTimes {
    /// Replaces these times with derived ones. The caller must recompute the image ID, with
    /// [`ImageBlockLayout::with_attributes`].
    pub fn replace_in(&self, layout: &mut ImageBlockLayout) {
        let times = Vec::from_iter(layout.entries.iter().map(|entry| {
            let time = entry.attributes.mtime;
            let is_fixed = time >= self.epoch || self.copied.contains(&time);
            if !is_fixed || !matches!(entry.kind, ImageFileKind::File { .. }) {
                return time;
            }
            let blocks = layout
                .blocks_of(entry)
                .filter_map(|number| layout.block_location(number));
            derive(&Vec::from_iter(blocks.map(|block| block.digest)), self.epoch)
        }));
        for (entry, time) in layout.entries.iter_mut().zip(times) {
            entry.attributes.mtime = time;
        }
    }
}
