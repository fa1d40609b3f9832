//! The `vagga push_image` command, which uploads an image with the user's push script.

use common::cli::options;
use vagga_base::ids;
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::images::files::push;
use vagga_project::images::version;
use vagga_project::storage::ContainerImage;

use super::pack_image::image_to_pack;
use super::{
    BuiltinCommand, CONTAINER, Handler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject,
};
use crate::globals;

options! {
    struct Options {
        build_mode: Option<ContainerRebuildPolicy>,
        container: String = CONTAINER,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "push_image",
    "Upload a container's image using the push-image-script setting",
    &Handler::Project(run),
)
.examples(&["vagga push_image app"]);

fn run(project: &VaggaProject, globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let script = push::require_script(project.settings.push_image_script.as_deref())?;
    let globals = globals::with_build_mode(globals, options.build_mode);
    let container = &options.container;
    let (image, _image_guard) = image_to_pack(project, &globals, container)?;
    check_is_current(project, &globals, container, &image)?;
    push::push(
        &image,
        script,
        image.max_mtime(project.settings.source_date_epoch),
    )
    .map(|()| 0)
}

/// Checks that the image still matches the container's current version hash. Other users download the image
/// by the version in its name, so a mismatch would give them the wrong contents.
fn check_is_current(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    container: &str,
    image: &ContainerImage,
) -> Result<(), VaggaError> {
    let unchecked =
        globals.build_mode == ContainerRebuildPolicy::NoVersionCheck || !project.settings.version_check;
    let (Some(config), false) = (project.config.containers.get(container), unchecked) else {
        return Ok(());
    };
    let ids = ids::maps_for(&config.uids, &config.gids)?;
    let storage = ProjectStorage::open(project)?;
    let current_version = version::version(project, &storage, &ids, container);
    if current_version
        .is_ok_and(|current_version| storage.image_dir(container, &current_version.short()) != image.dir)
    {
        Err(VaggaError::new(format!(
            "push_image: files that container {container:?} depends on changed during the build"
        ))
        .with_hint("run the command again"))
    } else {
        Ok(())
    }
}
