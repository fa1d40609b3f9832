//! Makes `file:` archives on the host available to apt in the container. They are mounted read-only at the
//! same paths during the build. Neither their files nor their mount points remain in the image.

use std::path::Path;

use super::mirror::local_path;
use super::sources::{self, Source};
use crate::sys::path::Root;
use crate::vagga::build::builder::Builder;
use crate::vagga::failure::Failure;

/// Mounts every host directory that the image's apt sources refer to, if `may_mount` permits it.
pub fn show(b: &mut Builder) -> Result<(), Failure> {
    let named = sources::read(&b.root);
    let mut dirs: Vec<&Path> = named.iter().filter_map(|s| local_path(&s.url)).collect();
    dirs.sort_unstable();
    dirs.dedup();
    if dirs.is_empty() {
        return Ok(());
    }
    let host = Root::open("/")
        .map(|root| sources::read(&root))
        .unwrap_or_default();
    for dir in dirs.into_iter().filter(|dir| dir.is_dir()) {
        if allowed(b, &host, dir) {
            b.show_dir(dir)?;
        } else {
            b.progress.warn(&format!(
                "apt in the container cannot use {dir:?} because it is outside the project; to allow \
                 access, set `debian-mirror` or `ubuntu-mirror` to its `file:` URL in your settings"
            ));
        }
    }
    Ok(())
}

/// Returns whether `dir` may be mounted. Programs in the container can read everything that is mounted, so
/// `dir` must be inside the project, or be an archive listed in the settings or in the host's apt sources.
fn allowed(b: &Builder, host: &[Source], dir: &Path) -> bool {
    let inside = dir.canonicalize().is_ok_and(|dir| {
        b.project
            .root
            .canonicalize()
            .is_ok_and(|root| dir.starts_with(root))
    });
    if inside {
        return true;
    }
    let settings = [
        &b.project.settings.debian_mirror,
        &b.project.settings.ubuntu_mirror,
    ];
    let by_setting = settings.into_iter().flatten().map(String::as_str);
    let by_host = host.iter().map(|source| source.url.as_str());
    let named = by_setting
        .chain(by_host)
        .filter_map(local_path)
        .any(|known| known == dir);
    named && dir.join("dists").is_dir()
}
