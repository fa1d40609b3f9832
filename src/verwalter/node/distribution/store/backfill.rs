//! Fetches the images of recent backups that this node lacks, because it has joined or was down since their release.
//! Otherwise, the code that fits a backup would leave the cluster with the last of the older nodes.

use verwalter_model::distribution::accept::DeployAcceptanceRules;

use super::ImageStore;
use super::image::{ImageDownloadPhase, LocallyStoredImage};
use super::retention::has_spare_space;

impl ImageStore {
    /// Marks one such image as wanted, once the images that this node must have are complete. `has_source` reports
    /// whether a reachable peer has an image.
    pub(super) fn advance_backfill(
        &mut self,
        rules: &DeployAcceptanceRules,
        has_source: impl Fn(&str) -> bool,
    ) {
        let is_missing = |name: &&String| {
            self.images.get(*name).is_some_and(|image| {
                image.may_backfill
                    && has_source(name)
                    && image.dir.as_ref().is_some_and(|dir| has_spare_space(dir, rules))
            })
        };
        let next = match self.images.values().any(LocallyStoredImage::is_pending) {
            true => None,
            false => self
                .backup_releases
                .iter()
                .rev()
                .filter_map(|name| self.releases.get(name))
                .flat_map(|release| release.image_names())
                .find(is_missing)
                .cloned(),
        };
        if let Some(image) = next.as_ref().and_then(|name| self.images.get_mut(name)) {
            image.is_wanted = true;
        }
        let previous = std::mem::replace(&mut self.backfill, next);
        if let Some(image) = previous.and_then(|name| self.images.get_mut(&name))
            && !image.is_wanted
            && !image.is_complete()
        {
            image.state = ImageDownloadPhase::NotStarted;
        }
    }
}
