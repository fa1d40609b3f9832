//! Temporarily unmounts the project and vagga's `/run` from the root filesystem. As in Docker, files that
//! images and commands write to those paths then stay in the image.

use std::path::Path;

use crate::sys::mount;
use crate::vagga::build::builder::Builder;
use crate::vagga::build::finish::ensure_dir;
use crate::vagga::build::mounts;
use crate::vagga::failure::{Failure, IoContext};

/// Runs `work` while `/work` and `/run` are unmounted.
pub fn alone<T>(
    b: &mut Builder,
    work: impl FnOnce(&mut Builder) -> Result<T, Failure>,
) -> Result<T, Failure> {
    for at in ["/run", "/work"] {
        mount::umount(&b.root, at).at("unmount", at)?;
    }
    let result = work(b);
    for at in ["/run", "/work"] {
        ensure_dir(&b.root, Path::new(at))?;
    }
    match &b.stack {
        Some(stack) => mounts::attach_staged(&b.root, &stack.stage()?)?,
        None => {
            mounts::attach(&b.root, &b.project.root)?;
            mounts::add_certificates(&b.root)?;
        }
    }
    result
}
