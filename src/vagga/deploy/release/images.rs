//! Builds the images that the draft of a release needs, and gathers the facts about them.

use std::collections::BTreeMap;

use sys::fs::FileLock;
use vagga_base::failure::{exit, VaggaError};
use vagga_project::storage::{ContainerImage, ProjectStorage};

use super::pulled_images::ReleaseImageBuilder;
use crate::facts::copied_env_files::CopiedFileCheck;
use crate::facts::image;
use crate::plan::facts::BuiltImages;
use crate::plan::values::missing_values::can_build;
use crate::plan::ReleaseDraft;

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
    storage: &ProjectStorage,
    builder: &mut ReleaseImageBuilder,
) -> Result<ReleaseImages, VaggaError> {
    let config = &draft.project.config;
    let mut built = ReleaseImages::default();
    let mut copied_files = CopiedFileCheck::new(draft);
    for name in draft.containers() {
        match can_build(&draft.project, name).then(|| builder.build(name)) {
            Some(Ok(image)) => {
                built.locks.push(storage.use_image(&image));
                built.facts.images.insert(
                    name.clone(),
                    image::read(config, &config.containers[name], &image)?,
                );
                copied_files.add_container(storage, name, &image)?;
                built.images.insert(name.clone(), image);
            }
            // A missing environment file may be the reason for the failure, so both are reported.
            Some(Err(failure)) if !draft.missing_env_files.is_empty() && failure.exit == exit::LAUNCHER => {
                built.facts.failures.push(failure)
            }
            Some(Err(failure)) => return Err(failure),
            None => {}
        }
    }
    built.facts.copied_files = copied_files.copies;
    Ok(built)
}
