//! Reads small files of an image before its release is accepted.
//!
//! A stored release spreads to all nodes, so a check of its files must come first. The node therefore asks the client
//! for the blocks of these files, and keeps them in memory.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use common::image::layout::{ImageBlockLayout, ImageFileKind, block_digest};
use verwalter_model::distribution::block_ranges;
use verwalter_model::distribution::manifest::ReleaseManifestImageRef;
use verwalter_model::distribution::messages::ImagePartsToUpload;

use super::ImageStore;
use super::assembly::parse_verified_batch;

/// Larger files are treated as missing.
const MAX_FILE_BYTES: u64 = 1 << 20;
const MAX_CACHED_BYTES: usize = 16 << 20;

/// The content of files, by their path in the image.
pub type InspectedFiles = BTreeMap<PathBuf, Vec<u8>>;

#[derive(Debug, Default)]
pub struct UploadFileInspector {
    /// The images whose blocks have been requested, by name.
    awaited_images: BTreeMap<String, ReleaseManifestImageRef>,
    /// The blocks by digest. `None` means that a block has been requested.
    blocks: HashMap<[u8; 32], Option<Vec<u8>>>,
}

impl UploadFileInspector {
    /// Returns the selected files, or else the blocks that the client must upload first.
    pub fn read(
        &mut self,
        image: &ReleaseManifestImageRef,
        layout: &ImageBlockLayout,
        is_selected: impl Fn(&Path) -> bool,
    ) -> Result<InspectedFiles, ImagePartsToUpload> {
        if self.blocks.values().flatten().map(Vec::len).sum::<usize>() > MAX_CACHED_BYTES {
            *self = UploadFileInspector::default();
        }
        let (mut files, mut missing) = (InspectedFiles::new(), Vec::new());
        for entry in layout.entries.iter().filter(|entry| is_selected(&entry.path)) {
            if !matches!(entry.kind, ImageFileKind::File { size, .. } if size <= MAX_FILE_BYTES) {
                continue;
            }
            let content = files.entry(entry.path.clone()).or_default();
            for number in layout.blocks_of(entry) {
                let location = layout.block_location(number);
                match location.and_then(|location| self.blocks.entry(location.digest).or_default().as_ref()) {
                    Some(block) => content.extend(block),
                    None => missing.push(number),
                }
            }
        }
        if missing.is_empty() {
            return Ok(files);
        }
        self.awaited_images.insert(image.name.clone(), image.clone());
        Err(ImagePartsToUpload::Blocks(block_ranges::encode(missing)))
    }

    /// Keeps the requested blocks of an uploaded batch. Returns `false` if no block of `image` was requested.
    pub fn receive(&mut self, store: &ImageStore, image: &str, batch: &[u8]) -> bool {
        let Some(layout) = self
            .awaited_images
            .get(image)
            .and_then(|image| store.indexes.get(image))
        else {
            return false;
        };
        for (_, block) in parse_verified_batch(&layout, batch).unwrap_or_default() {
            if let Some(slot) = self.blocks.get_mut(&block_digest(block)) {
                *slot = Some(block.into());
            }
        }
        true
    }

    /// Ends the inspection of `image`, whose later blocks go only to the store.
    pub fn finish(&mut self, image: &str) {
        self.awaited_images.remove(image);
    }
}
