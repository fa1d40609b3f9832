//! Builds the images that the draft of a release needs, and gathers the facts about them.

use std::collections::BTreeMap;

use sys::fs::FileLock;
use vagga_base::failure::{exit, VaggaError};
use vagga_project::storage::ContainerImage;

use super::build_inputs::ReleaseBuildInputs;
use super::pulled_images::ReleaseImageBuilder;
use crate::facts::image;
use crate::plan::facts::BuiltImages;
use crate::plan::values::missing_values::can_build;
use crate::plan::{ReleaseDraft, UNTRACKED_FILES_ENTRY};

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
    let lacks_files = !draft.missing_env_files.is_empty()
        || !draft.build_context.forgotten_files.is_empty()
            && !draft.values.file.ignores(UNTRACKED_FILES_ENTRY);
    for name in draft.containers() {
        match can_build(&draft.project, name).then(|| builder.build(name)) {
            Some(Ok(image)) => {
                built.locks.push(inputs.storage_of(name).use_image(&image));
                built.facts.images.insert(
                    name.clone(),
                    image::read(config, &config.containers[name], &image)?,
                );
                built.images.insert(name.clone(), image);
            }
            // A missing file may be the reason for the failure, so both are reported.
            Some(Err(failure)) if lacks_files && failure.exit == exit::LAUNCHER => {
                built.facts.failures.push(failure)
            }
            Some(Err(failure)) => return Err(failure),
            None => {}
        }
    }
    Ok(built)
}
