//! Finds the images that a new image replaces, and fetches their file times.

use std::collections::BTreeMap;

use common::image::layout::ImageBlockLayout;
use verwalter_model::application::variable_sets;
use verwalter_model::distribution::file_times::{FileTimeTable, FileTimeUpdates, ImagePart};
use verwalter_model::distribution::manifest::{ReleaseManifest, image_name};
use verwalter_model::distribution::messages::DeployPreflightResponse;

use super::DeployOptions;
use super::upload::{ReleaseUploadError, ReleaseUploader};

/// Returns the name of the image `id`. An image that a copy has inherited keeps its name, so its services keep running.
pub fn name_image(application: &str, newest: Option<&ReleaseManifest>, id: &str) -> String {
    let mut known = newest.into_iter().flat_map(|newest| &newest.images);
    let known = known.find(|image| image.id == id);
    known.map_or_else(|| image_name(application, id), |image| image.name.clone())
}

/// The images that the processes of one new image have in the application's newest release.
pub struct ReplacedImages<'a> {
    application: &'a str,
    newest: Option<&'a ReleaseManifest>,
    part: ImagePart,
    /// One process of each image, by image name.
    processes: BTreeMap<String, String>,
    /// `None` if the new image keeps its times, as it does in the first release.
    generated_since: Option<i64>,
    /// The time that changed files get.
    now: i64,
}

impl<'a> ReplacedImages<'a> {
    /// `key` names the new image in the release file. Returns the results for its top image and its base image.
    pub fn find(
        options: &'a DeployOptions,
        preflight: &'a DeployPreflightResponse,
        key: &str,
        now: i64,
    ) -> [Self; 2] {
        let newest = preflight.newest.as_ref();
        let old = newest
            .and_then(|newest| variable_sets::unpack(&newest.variables).ok())
            .unwrap_or_default();
        let new = variable_sets::unpack(&options.release.variables).unwrap_or_default();
        let base_path = |key: &str| options.release.base_images.get(key).map(|base| &base.path);
        // Several top images can have the same base image.
        let has_image = |part, other: &str| match part {
            ImagePart::Top => other == key,
            ImagePart::Base => base_path(other) == base_path(key),
        };
        [ImagePart::Top, ImagePart::Base].map(|part| ReplacedImages {
            application: &options.application,
            newest,
            part,
            processes: new
                .iter()
                .filter(|(_, process)| has_image(part, &process.image))
                .filter_map(|(name, _)| Some((part.image_of(old.get(name)?)?.clone(), name.clone())))
                .collect(),
            generated_since: newest.and_then(|_| options.release.base_images.get(key)?.generated_since),
            now,
        })
    }

    /// Returns whether the image `id` is known to need no new times.
    pub fn is_up_to_date(&self, id: &str) -> bool {
        self.generated_since.is_none()
            || self
                .processes
                .keys()
                .eq([&name_image(self.application, self.newest, id)])
    }

    pub fn fetch_updates(
        &self,
        node: &mut ReleaseUploader,
        layout: &ImageBlockLayout,
    ) -> Result<FileTimeUpdates, ReleaseUploadError> {
        let Some(generated_since) = self.generated_since else {
            return Ok(FileTimeUpdates::default());
        };
        let (application, part) = (self.application, self.part.name());
        let fetch = |process| node.get(&format!("/v1/file_times/{application}/{process}/{part}"));
        let tables: Vec<FileTimeTable> = self.processes.values().map(fetch).collect::<Result<_, _>>()?;
        let table = tables
            .into_iter()
            .reduce(FileTimeTable::intersect)
            .unwrap_or_default();
        Ok(table.updates_for(layout, generated_since, self.now))
    }
}
