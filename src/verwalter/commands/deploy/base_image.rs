//! Describes the base images of a release. An unchanged base image is read only if a node needs its data.
//!
//! The optional key `base_images` of a release file maps keys of `images` to their base images. `deploy` adds the
//! link to the base image and signs both images, so it ignores their `.sig` files.
//!
//! | Field | Meaning |
//! |---|---|
//! | `path` | The image's directory |
//! | `summary` | A file that keeps the image ID. Delete it before you change the image. |
//! | `generated_since` | A Unix time. Changed files get the time of the deployment, unless they are older. |
//! | `fixed_times` | The times of a reproducible build, as `{"epoch": TIME, "copied": [TIME]}` |
//! | `digest_cache` | A file that keeps each file's digest until its inode, size, mtime or ctime changes |

use std::cell::LazyCell;
use std::path::PathBuf;

use common::image::content_times::FixedBuildTimes;
use common::image::layout::ImageBlockLayout;
use serde_derive::{Deserialize, Serialize};
use verwalter_model::distribution::file_times::FileTimeUpdates;
use verwalter_model::distribution::sandbox::SandboxIdMaps;
use verwalter_node::distribution::store::{load_state, save_state};

use super::architecture;
use super::payload::{LazyImageLayout, parse_description, scan_image};
use super::replaced_images::ReplacedImages;
use super::upload::{ReleaseUploadError, ReleaseUploader};

/// An entry of `base_images` in a release file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalBaseImage {
    pub path: PathBuf,
    /// The file that keeps the digests of the image's files between deployments.
    digest_cache: PathBuf,
    /// The file that keeps a `BaseImageSummary`. A program that changes the image must delete this file first.
    summary: PathBuf,
    /// Changed files of this image and of its top image get the time of the deployment, unless they are older
    /// than this Unix time. Without it, all files keep their times.
    pub generated_since: Option<i64>,
    /// Files with one of these times get a time that depends on their content.
    fixed_times: Option<FixedBuildTimes>,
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
    /// Describes the image with the file owners that it gets under `id_maps`, and with the file times that it
    /// needs to follow `replaced`.
    pub(super) fn describe(
        &self,
        id_maps: &SandboxIdMaps,
        replaced: &ReplacedImages,
        node: &mut ReleaseUploader,
    ) -> Result<(BaseImageSummary, LazyImageLayout), ReleaseUploadError> {
        let saved: Option<BaseImageSummary> = load_state(&self.summary);
        let is_current =
            |saved: &BaseImageSummary| saved.id_maps == *id_maps && replaced.is_up_to_date(&saved.id);
        if let Some(summary) = saved.clone().filter(is_current) {
            let (image, saved) = (self.clone(), summary.clone());
            return Ok((summary, LazyCell::new(Box::new(move || image.restore(&saved)))));
        }
        let mut local = self.scan()?;
        if saved.is_some_and(|saved| saved.local_id != local.id) {
            return Err(self.discard_summary().into());
        }
        let local_id = local.id.clone();
        let updates = replaced.fetch_updates(node, &local)?;
        updates.apply(&mut local);
        let layout = local.with_attributes(|file| id_maps.apply(file));
        let summary = BaseImageSummary {
            local_id,
            id_maps: id_maps.clone(),
            id: layout.id.clone(),
            content_digest: layout.content_digest(),
            architecture: architecture::of_image(&self.path, &layout).map(String::from),
        };
        save_state(&self.times_file(), &updates)?;
        save_state(&self.summary, &summary)?;
        Ok((summary, LazyCell::new(Box::new(|| Ok(layout)))))
    }

    /// Reads the image that `saved` describes. Fails if the image no longer matches.
    fn restore(&self, saved: &BaseImageSummary) -> Result<ImageBlockLayout, String> {
        let mut layout = self.scan()?;
        load_state::<FileTimeUpdates>(&self.times_file()).apply(&mut layout);
        let layout = layout.with_attributes(|file| saved.id_maps.apply(file));
        if layout.id != saved.id {
            return Err(self.discard_summary());
        }
        Ok(layout)
    }

    /// The returned layout has the replaced times, but its `id` still describes the files on disk.
    fn scan(&self) -> Result<ImageBlockLayout, String> {
        let mut layout = parse_description(&self.path, scan_image(&self.path, Some(&self.digest_cache)))?;
        if let Some(times) = &self.fixed_times {
            times.replace_in(&mut layout);
        }
        Ok(layout)
    }

    /// The times are not in the summary, because they grow with the image and are rarely needed.
    fn times_file(&self) -> PathBuf {
        let mut path = self.summary.clone();
        path.as_mut_os_string().push(".times");
        path
    }

    /// Deletes the summary of a modified image, and returns the error message.
    fn discard_summary(&self) -> String {
        match std::fs::remove_file(&self.summary) {
            Ok(()) => format!(
                "the base image {} was modified after its export; deploy again",
                self.path.display()
            ),
            Err(e) => format!("cannot delete the outdated file {}: {e}", self.summary.display()),
        }
    }
}
