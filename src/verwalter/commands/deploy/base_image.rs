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

use common::application::command_data::LocalBaseImage;
use common::image::layout::ImageBlockLayout;
use serde_derive::{Deserialize, Serialize};
use verwalter_model::distribution::file_times::FileTimeUpdates;
use verwalter_model::distribution::sandbox::SandboxIdMaps;
use verwalter_node::distribution::store::{load_state, save_state};

use super::architecture;
use super::payload::{LazyImageLayout, parse_description, scan_image};
use super::replaced_images::ReplacedImages;
use super::upload::{ReleaseUploadError, ReleaseUploader};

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

/// Describes the image with the file owners that it gets under `id_maps`, and with the file times that it
/// needs to follow `replaced`.
pub fn describe(
    image: &LocalBaseImage,
    id_maps: &SandboxIdMaps,
    replaced: &ReplacedImages,
    node: &mut ReleaseUploader,
) -> Result<(BaseImageSummary, LazyImageLayout), ReleaseUploadError> {
    let saved: Option<BaseImageSummary> = load_state(&image.summary);
    let is_current =
        |saved: &BaseImageSummary| saved.id_maps == *id_maps && replaced.is_up_to_date(&saved.id);
    if let Some(summary) = saved.clone().filter(is_current) {
        let (image, saved) = (image.clone(), summary.clone());
        return Ok((summary, LazyCell::new(Box::new(move || restore(&image, &saved)))));
    }
    let mut local = scan(image)?;
    if saved.is_some_and(|saved| saved.local_id != local.id) {
        return Err(discard_summary(image).into());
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
        architecture: architecture::of_image(&image.path, &layout).map(String::from),
    };
    save_state(&times_file(image), &updates)?;
    save_state(&image.summary, &summary)?;
    Ok((summary, LazyCell::new(Box::new(|| Ok(layout)))))
}

/// Reads the image that `saved` describes. Fails if the image no longer matches.
fn restore(image: &LocalBaseImage, saved: &BaseImageSummary) -> Result<ImageBlockLayout, String> {
    let mut layout = scan(image)?;
    load_state::<FileTimeUpdates>(&times_file(image)).apply(&mut layout);
    let layout = layout.with_attributes(|file| saved.id_maps.apply(file));
    if layout.id != saved.id {
        return Err(discard_summary(image));
    }
    Ok(layout)
}

/// The returned layout has the replaced times, but its `id` still describes the files on disk.
fn scan(image: &LocalBaseImage) -> Result<ImageBlockLayout, String> {
    let mut layout = parse_description(&image.path, scan_image(&image.path, Some(&image.digest_cache)))?;
    if let Some(times) = &image.fixed_times {
        times.replace_in(&mut layout);
    }
    Ok(layout)
}

/// The times are not in the summary, because they grow with the image and are rarely needed.
fn times_file(image: &LocalBaseImage) -> PathBuf {
    let mut path = image.summary.clone();
    path.as_mut_os_string().push(".times");
    path
}

/// Deletes the summary of a modified image, and returns the error message.
fn discard_summary(image: &LocalBaseImage) -> String {
    match std::fs::remove_file(&image.summary) {
        Ok(()) => format!(
            "the base image {} was modified after its export; deploy again",
            image.path.display()
        ),
        Err(e) => format!("cannot delete the outdated file {}: {e}", image.summary.display()),
    }
}
