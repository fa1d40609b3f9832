//! Uploads the registry images of a first release while its build continues. They are most of its bytes, and contain
//! nothing of the project. A later release finds them on the nodes.
//!
//! The upload is silent, and its result is not needed: the release sends every block that the node still lacks.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::AsFd;
use std::time::Duration;

use common::application::command_line::PreloadOptions;
use sys::process::ChildWaitStatus;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids;
use vagga_project::config::VaggaContainerConfig;
use vagga_project::images::layers::find_pulled_layer;

use super::background::BackgroundTask;
use super::build_inputs::ReleaseBuildInputs;
use crate::plan::ReleaseDraft;
use crate::plan::registry_images::base_reference;
use crate::verwalter::{VerwalterInvocation, run_with_image_ids};

/// A deployment whose images are already built needs less time than this, and does not preload.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the upload of each base image as soon as a build has unpacked it. The node ends the upload once it has a release.
pub fn start(
    draft: &ReleaseDraft,
    inputs: &ReleaseBuildInputs,
    verwalter: &VerwalterInvocation,
    application: &str,
) -> Result<Option<BackgroundTask>, VaggaError> {
    // The background task must use the connection of this process.
    verwalter.shared_access()?;
    let project = &inputs.project;
    let bases = draft.containers().into_iter().filter_map(|name| {
        Some((
            base_reference(project, name)?,
            project.config.containers.get(name)?,
        ))
    });
    let bases = bases.collect();
    Ok(BackgroundTask::start(|| {
        upload_all(bases, inputs, verwalter, application).is_err().into()
    }))
}

/// `bases` has a container for each reference, whose ID maps can read the files.
fn upload_all(
    mut bases: BTreeMap<String, &VaggaContainerConfig>,
    inputs: &ReleaseBuildInputs,
    verwalter: &VerwalterInvocation,
    application: &str,
) -> Result<(), VaggaError> {
    let null = File::options()
        .write(true)
        .open("/dev/null")
        .with_path("open", "/dev/null")?;
    for output in [1, 2] {
        sys::process::dup_to(null.as_fd(), output).with_path("write to", "/dev/null")?;
    }
    while !bases.is_empty() {
        std::thread::sleep(POLL_INTERVAL);
        for (reference, container) in bases.clone() {
            let Some(layer) = find_pulled_layer(inputs.public_storage(), &reference) else {
                continue;
            };
            let options = PreloadOptions {
                digest: layer.image_digest,
                dir: layer.dir,
            };
            let arguments = verwalter.app_arguments("preload", application, options)?;
            let ids = ids::maps_for(&container.uids, &container.gids)?;
            if run_with_image_ids(&verwalter.program, &arguments, &ids)? != ChildWaitStatus::Exited(0) {
                return Ok(());
            }
            bases.remove(&reference);
        }
    }
    Ok(())
}
