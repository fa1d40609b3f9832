//! Makes `file:` archives on the host available to apt in the container. They are mounted read-only at the
//! same paths during the build. Neither their files nor their mount points remain in the image.

use std::path::Path;

use sys::path::ConfinedRootDir;
use vagga_base::failure::VaggaError;

use super::mirror::local_path;
use super::sources::{self, AptSourceEntry};
use crate::images::build::builder::ImageBuilder;

/// Mounts the host directories that the image's apt sources refer to with `file:` URLs. A directory is
/// mounted only if it is inside the project, or is listed in vagga's settings or the host's apt sources.
pub fn mount_all(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    let image_sources = sources::read(&b.root);
    let mut dirs: Vec<&Path> = image_sources.iter().filter_map(|s| local_path(&s.url)).collect();
    dirs.sort_unstable();
    dirs.dedup();
    if dirs.is_empty() {
        return Ok(());
    }
    let host = ConfinedRootDir::open("/")
        .map(|root| sources::read(&root))
        .unwrap_or_default();
    for dir in dirs.into_iter().filter(|dir| dir.is_dir()) {
        if may_mount(b, &host, dir) {
            b.expose_host_dir(dir)?;
        } else {
            b.progress.warn(&format!(
                "apt in the container cannot use the host directory {dir:?} because it is outside the \
                 project; to allow access, add `debian-mirror: file://DIR` (or `ubuntu-mirror`) to \
                 ~/.vagga.yaml, where DIR is that directory"
            ));
        }
    }
    Ok(())
}

/// Returns whether the host directory `dir` may be mounted into the build. It must be inside the project, or
/// be an archive that is listed in the settings or in the host's apt sources. The restriction exists because
/// programs in the container can read everything that is mounted.
fn may_mount(b: &ImageBuilder, host: &[AptSourceEntry], dir: &Path) -> bool {
    let in_project = dir.canonicalize().is_ok_and(|dir| {
        b.project
            .root
            .canonicalize()
            .is_ok_and(|root| dir.starts_with(root))
    });
    if in_project {
        return true;
    }
    let settings = [
        &b.project.settings.debian_mirror,
        &b.project.settings.ubuntu_mirror,
    ];
    let by_setting = settings.into_iter().flatten().map(String::as_str);
    let by_host = host.iter().map(|source| source.url.as_str());
    let is_configured = by_setting
        .chain(by_host)
        .filter_map(local_path)
        .any(|configured| configured == dir);
    is_configured && dir.join("dists").is_dir()
}
