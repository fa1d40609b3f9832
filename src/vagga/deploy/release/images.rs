//! Builds the images that the draft of a release needs, and gathers the facts about them.

use std::collections::BTreeMap;

use sys::fs::FileLock;
use vagga_base::failure::{VaggaError, exit};
use vagga_project::storage::ContainerImage;

use super::build_inputs::ReleaseBuildInputs;
use super::pulled_images::ReleaseImageBuilder;
use crate::facts::image;
use crate::plan::ReleaseDraft;
use crate::plan::facts::BuiltImages;

#[derive(Default)]
pub struct ReleaseImages {
    /// The images by container.
    pub images: BTreeMap<String, ContainerImage>,
    pub facts: BuiltImages,
    /// The locks keep `clean` from removing the images.
    locks: Vec<Option<FileLock>>,
}

pub fn build(
    draft: &ReleaseDraft,
    inputs: &ReleaseBuildInputs,
    builder: &mut ReleaseImageBuilder,
) -> Result<ReleaseImages, VaggaError> {
    let config = &draft.project.config;
    let mut built = ReleaseImages::default();
    // Images that are only pulled come first, so that their upload overlaps with the other builds.
    let mut names = Vec::from_iter(draft.containers());
    names.sort_by_key(|name| {
        config.containers[*name]
            .setup
            .iter()
            .any(|step| step.runs_programs())
    });
    for name in names {
        match builder.build(name) {
            Ok(image) => {
                built.locks.push(inputs.storage_of(name).use_image(&image));
                built.facts.images.insert(
                    name.clone(),
                    image::read(config, &config.containers[name], &image)?,
                );
                built.images.insert(name.clone(), image);
            }
            // A known problem may be the reason for the failure, so both are reported.
            Err(failure) if draft.may_explain_failed_build() && failure.exit == exit::LAUNCHER => {
                built.facts.failures.push(failure)
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(built)
}
