//! Selects the local images from which a new image can take files and blocks.

use std::collections::BTreeSet;
use std::path::Path;

use common::image::layout::ImageBlockLayout;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::distribution::accept::DeployAcceptanceRules;
use verwalter_model::distribution::manifest::SignedReleaseManifest;

use super::assembly::{self, ForeignImage, ReusableImage};
use super::image::LocallyStoredImage;
use super::{ImageStore, STALL_TIMEOUT};

/// Maximum number of existing images that are searched for blocks of a new image.
const MAX_REUSABLE_IMAGES: usize = 3;

/// Returns the other top images of `release` that have the same base image as `name`. They have nearly the same files.
fn siblings<'a>(name: &str, release: &'a SignedReleaseManifest) -> BTreeSet<&'a String> {
    let processes = release
        .processes()
        .into_iter()
        .flat_map(|processes| processes.values());
    let own = processes.clone().find(|process| process.image == name);
    let base = own.and_then(|process| process.base_image.as_ref());
    let others = processes
        .filter(|process| base.is_some() && process.base_image.as_ref() == base && process.image != name);
    others.map(|process| &process.image).collect()
}

impl ImageStore {
    /// Returns whether the image `name` should wait for another image of its release, so that their common files are
    /// transferred and stored once.
    ///
    /// A top image waits for the first of its siblings. Base images often start from the same registry image or build stage.
    /// They follow each other in the order of their names, which is the same on every node.
    pub(super) fn awaits_sibling(&self, name: &str, now: MonotonicTime) -> bool {
        let Some(release) = self.release_for_image(name) else {
            return false;
        };
        let is_active = |image: &LocallyStoredImage| {
            let active_at = image
                .last_progress_at
                .max(image.last_upload_at.unwrap_or(MonotonicTime::ZERO));
            now < active_at + STALL_TIMEOUT
        };
        if release.has_base_image(name) {
            let earlier = release
                .image_names()
                .filter(|other| ***other < *name && release.has_base_image(other));
            let mut earlier = earlier.filter_map(|other| self.images.get(other));
            return earlier.any(|image| image.is_pending() && is_active(image));
        }
        let names = siblings(name, release);
        let mut images = names.iter().filter_map(|name| self.images.get(*name));
        !images.clone().any(LocallyStoredImage::is_complete)
            && images.any(|image| image.is_started() && is_active(image))
    }

    /// Returns the newest complete images in `dir`, from which the new image `name` of `release` can reuse blocks.
    pub(super) fn reusable_images(
        &self,
        dir: &Path,
        name: &str,
        layout: &ImageBlockLayout,
        release: &SignedReleaseManifest,
    ) -> Vec<ReusableImage> {
        let complete = self
            .images
            .values()
            .filter(|image| image.is_complete() && image.dir.as_deref() == Some(dir));
        let mut images: Vec<&LocallyStoredImage> = complete.collect();
        images.sort_by(|a, b| b.release.recency().cmp(&a.release.recency()));
        // Any image of the newest release may be the predecessor of the new image.
        let count = MAX_REUSABLE_IMAGES + images.first().map_or(0, |image| image.release.images().len() - 1);
        images.truncate(count);
        // A top image rarely shares files with the base images of its release, whose indexes are large.
        if !release.has_base_image(name) {
            images.retain(|image| !release.has_base_image(&image.reference.name));
        }
        // The predecessor is most likely an image that the release no longer uses.
        images.sort_by_key(|image| release.images().contains(&image.reference));
        let siblings = siblings(name, release);
        images.sort_by_key(|image| !siblings.contains(&image.reference.name));
        let to_reusable_image = |image: &LocallyStoredImage| {
            Some(ReusableImage {
                name: image.reference.name.clone(),
                layout: self.indexes.get(&image.reference)?,
            })
        };
        assembly::sufficient_reusable_images(layout, images.into_iter().filter_map(to_reusable_image))
    }

    /// Returns the current images of the other applications that the signer of `release` may deploy. Any other
    /// signer could use the list of missing blocks to test guesses about their files.
    pub(super) fn foreign_images(
        &self,
        name: &str,
        release: &SignedReleaseManifest,
        rules: &DeployAcceptanceRules,
    ) -> Vec<ForeignImage> {
        let signer = rules.valid_signer(&release.manifest.key, UnixTime::now()).ok();
        let Some(signer) =
            signer.filter(|signer| !release.is_configuration() && release.is_signed_by(&signer.key))
        else {
            return Vec::new();
        };
        let to_foreign_image = |(name, image): (&String, &LocallyStoredImage)| {
            let application = &image.release.manifest.application;
            let is_usable = image.is_complete()
                && image.is_wanted
                && !image.release.is_configuration()
                && *application != release.manifest.application
                && rules.authorize(signer, application).is_ok();
            Some(ForeignImage {
                image_dir: image.dir.as_ref().filter(|_| is_usable)?.clone(),
                name: name.clone(),
                index_file: self.indexes.path(name),
                index_bytes: self.indexes.size(name),
            })
        };
        let mut images = Vec::from_iter(self.images.iter().filter_map(to_foreign_image));
        // The indexes of one image in two applications differ only in the owners and times.
        let index_bytes = self.indexes.size(name);
        images.sort_by_key(|image| image.index_bytes.abs_diff(index_bytes));
        images
    }
}
