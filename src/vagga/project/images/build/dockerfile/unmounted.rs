//! Temporarily unmounts the project directory (`/work`) and vagga's tmpfs (`/run`) from the root filesystem
//! being built. Files that a base image or a Dockerfile command writes to those paths then stay in the image,
//! as they do in Docker.

use std::path::Path;

use sys::mount;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use crate::images::build::builder::ImageBuilder;
use crate::images::build::finish::ensure_dir;
use crate::images::build::mounts;

/// Runs `work` while `/work` and `/run` are unmounted.
pub fn without_project_mounts<T>(
    b: &mut ImageBuilder,
    work: impl FnOnce(&mut ImageBuilder) -> Result<T, VaggaError>,
) -> Result<T, VaggaError> {
    for mount_point in ["/run", "/work"] {
        mount::umount(&b.root, mount_point).with_path("unmount", mount_point)?;
    }
    b.has_project_mounts = false;
    let result = work(b);
    b.has_project_mounts = true;
    for mount_point in ["/run", "/work"] {
        ensure_dir(&b.root, Path::new(mount_point))?;
    }
    match &b.stack {
        Some(stack) => mounts::attach_staged(&b.root, &stack.stage()?)?,
        None => {
            mounts::attach(
                &b.root,
                b.release_checkout
                    .as_ref()
                    .map_or(&b.project.root, |copy| copy.path()),
            )?;
            mounts::add_certificates(&b.root)?;
        }
    }
    result
}
