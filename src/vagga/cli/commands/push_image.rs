//! The `vagga _push_image` command, which uploads an image with the user's push script.

use super::pack_image::current;
use super::{BuiltIn, Failure, Globals, Parsed, Project, Storage, Work, CONTAINER};
use crate::vagga::cli::globals;
use crate::vagga::cli::table::{NO_BUILD, NO_IMAGE_DOWNLOAD, NO_VERSION_CHECK};
use crate::vagga::ids;
use crate::vagga::image::push;
use crate::vagga::options::BuildMode;
use crate::vagga::storage::Image;
use crate::vagga::version;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_push_image",
    "Upload a container's image using the push-image-script setting",
    Work::Project(run),
)
.examples(&["vagga _push_image app"])
.flags(&[NO_IMAGE_DOWNLOAD, NO_BUILD, NO_VERSION_CHECK])
.positionals(&[CONTAINER]);

fn run(project: &Project, globals: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let script = push::script(project.settings.push_image_script.as_deref())?;
    let globals = globals::with_build_mode(globals, parsed);
    let container = parsed.word(0);
    let (image, _used) = current(project, &globals, container)?;
    check_is_current(project, &globals, container, &image)?;
    push::push(
        &image,
        script,
        image.time_limit(project.settings.source_date_epoch),
    )
    .map(|()| 0)
}

/// Checks that the image still matches the project's current version. Other users download the image by the
/// version in its name, so a mismatch would give them the wrong contents.
fn check_is_current(
    project: &Project,
    globals: &Globals,
    container: &str,
    image: &Image,
) -> Result<(), Failure> {
    let unchecked = globals.build_mode == BuildMode::NoVersionCheck || !project.settings.version_check;
    let (Some(config), false) = (project.config.containers.get(container), unchecked) else {
        return Ok(());
    };
    let ids = ids::maps_for(&config.uids, &config.gids)?;
    let storage = Storage::open(project)?;
    let now = version::version(project, &storage, &ids, container);
    match now.is_ok_and(|now| storage.image_dir(container, &now.short()) != image.dir) {
        true => Err(Failure::new(format!(
            "_push_image: files that container {container:?} depends on changed during the build"
        ))
        .with_hint("run the command again")),
        false => Ok(()),
    }
}
