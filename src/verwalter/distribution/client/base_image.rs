//! Describes the base images of a release. An unchanged base image is read only if a node needs its data.

use std::cell::LazyCell;
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use super::architecture;
use super::payload::{parse_description, scan_image, LazyImageLayout};
use crate::image::layout::ImageBlockLayout;
use crate::verwalter::distribution::sandbox::SandboxIdMaps;
use crate::verwalter::distribution::store::{load_state, save_state};

/// An entry of `base_images` in a release file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalBaseImage {
    pub path: PathBuf,
    /// The file that keeps the digests of the image's files between deployments.
    digest_cache: PathBuf,
    /// The file that keeps a `BaseImageSummary`. A program that changes the image must delete this file first.
    summary: PathBuf,
}

/// The properties of a base image that a release manifest needs.
#[derive(Clone, Serialize, Deserialize)]
pub struct BaseImageSummary {
    /// The image ID with the local file owners.
    local_id: String,
    /// The maps that were applied to the file owners for `id` and `content_digest`.
    id_maps: SandboxIdMaps,
    pub id: String,
    pub content_digest: String,
    pub architecture: Option<String>,
}

impl LocalBaseImage {
    /// Describes the image with the file owners that it gets under `id_maps`.
    pub fn describe(&self, id_maps: &SandboxIdMaps) -> Result<(BaseImageSummary, LazyImageLayout), String> {
        let saved: Option<BaseImageSummary> = load_state(&self.summary);
        if let Some(summary) = saved.clone().filter(|saved| saved.id_maps == *id_maps) {
            let (image, id_maps) = (self.clone(), id_maps.clone());
            let scan = move || Ok(image.scan(saved)?.with_attributes(|file| id_maps.apply(file)));
            return Ok((summary, LazyCell::new(Box::new(scan))));
        }
        let local = self.scan(saved)?;
        let local_id = local.id.clone();
        let layout = local.with_attributes(|file| id_maps.apply(file));
        let summary = BaseImageSummary {
            local_id,
            id_maps: id_maps.clone(),
            id: layout.id.clone(),
            content_digest: layout.content_digest(),
            architecture: architecture::of_image(&self.path, &layout).map(String::from),
        };
        save_state(&self.summary, &summary)?;
        Ok((summary, LazyCell::new(Box::new(|| Ok(layout)))))
    }

    /// Reads the image. Fails, and deletes the summary, if the image no longer matches `saved`.
    fn scan(&self, saved: Option<BaseImageSummary>) -> Result<ImageBlockLayout, String> {
        let layout = parse_description(&self.path, scan_image(&self.path, Some(&self.digest_cache)))?;
        if saved.is_some_and(|saved| saved.local_id != layout.id) {
            std::fs::remove_file(&self.summary)
                .map_err(|e| format!("cannot delete the outdated file {}: {e}", self.summary.display()))?;
            return Err(format!(
                "the base image {} was modified after its export; deploy again",
                self.path.display()
            ));
        }
        Ok(layout)
    }
}
