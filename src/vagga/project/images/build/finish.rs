//! Finalizes an image after the last build step. Removes temporary files and creates the required
//! directories.

use std::io;
use std::path::{Path, PathBuf};

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::builder::ImageBuilder;
use super::{reproducibility, step};
use crate::config::VaggaContainerConfig;

/// Directories that must exist in every image.
pub const STANDARD_DIRS: [&str; 6] = ["/dev", "/proc", "/run", "/sys", "/tmp", "/work"];

/// Directories that are emptied at the end of a build.
const EMPTY_DIRS: [&str; 2] = ["/tmp", "/var/tmp"];

/// Finalizes the image after the last build step, for example by removing temporary files and creating
/// required directories. The tasks run in the order that the user documentation describes.
pub fn finish(b: &mut ImageBuilder, config: &VaggaContainerConfig) -> Result<(), VaggaError> {
    step::finish(b)?;
    if b.state.distribution.is_some() {
        b.with_distribution(|d, b| d.finish(b))?;
    }
    b.unmount_all()?;
    empty_resolver_files(&b.root, config)?;
    for path in &b.state.remove {
        b.root.remove_all(path).with_path("remove", path)?;
    }
    // Pulled images and Dockerfile builds keep their temporary files, as in Docker.
    let temp_dirs = if config.is_pulled_image() || b.state.docker.is_some() {
        &[][..]
    } else {
        &EMPTY_DIRS[..]
    };
    for path in temp_dirs
        .iter()
        .map(Path::new)
        .chain(b.state.empty.iter().map(PathBuf::as_path))
    {
        empty_dir(&b.root, path)?;
    }
    for path in STANDARD_DIRS
        .map(Path::new)
        .into_iter()
        .chain(b.state.ensure.iter().map(PathBuf::as_path))
    {
        ensure_dir(&b.root, path)?;
    }
    // Create the mount points for the image's volumes now, because the root filesystem is read-only when the
    // container runs. A `VOLUME` path that is a file is skipped.
    for path in &b.state.startup.volumes {
        if let Err(e) = ensure_dir(&b.root, path) {
            log::info!("cannot create the mount point of VOLUME {path:?}: {e}");
        }
    }
    if !config.data_dirs.is_empty() {
        warn_nested(b, &config.data_dirs);
        keep_only(&b.root, &config.data_dirs)?;
    }
    reproducibility::remove_volatile_data(&b.root, &b.name)
}

/// Deletes the contents of `dir`. Does nothing if `dir` is missing or is not a directory.
pub fn empty_dir(root: &ConfinedRootDir, dir: &Path) -> Result<(), VaggaError> {
    let entries = match root.lstat(dir) {
        Ok(stat) if stat.kind() == FileKind::Dir => root.read_dir(dir).with_path("read", dir)?,
        Ok(_) => return Ok(()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(VaggaError::io("read", dir, &e)),
    };
    for entry in entries {
        let path = dir.join(entry.name);
        root.remove_all(&path).with_path("remove", &path)?;
    }
    Ok(())
}

/// Maximum number of symlinks to follow, which matches the kernel's limit.
const MAX_LINKS: u32 = 40;

/// Creates `dir` and its parents with mode 0755. Fails if a path component exists and is not a directory.
///
/// If a component is a dangling symlink, its target is created. This happens with links into `/tmp`, which is
/// emptied at the end of a build.
pub fn ensure_dir(root: &ConfinedRootDir, dir: &Path) -> Result<(), VaggaError> {
    ensure_dir_with_link_limit(root, dir, MAX_LINKS)
}

fn ensure_dir_with_link_limit(
    root: &ConfinedRootDir,
    dir: &Path,
    remaining_links: u32,
) -> Result<(), VaggaError> {
    for part in dir.ancestors().collect::<Vec<_>>().into_iter().rev() {
        match root.stat(part) {
            Ok(stat) if stat.kind() == FileKind::Dir => {}
            Ok(_) => {
                return Err(VaggaError::new(format!(
                    "{part:?} exists but is not a directory; vagga needs a directory at this path in \
                 the image, so remove the file in a build step"
                )));
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => match root.read_link(part) {
                Ok(target) if remaining_links > 0 => {
                    let target = part.parent().unwrap_or(Path::new("/")).join(target);
                    ensure_dir_with_link_limit(root, &target, remaining_links - 1)?;
                }
                _ => root.mkdir(part, 0o755).with_path("create directory", part)?,
            },
            Err(e) => return Err(VaggaError::io("create directory", part, &e)),
        }
    }
    Ok(())
}

/// Truncates or creates `resolv.conf` and `hosts` as empty files. Paths that are not regular files are left
/// unchanged.
fn empty_resolver_files(root: &ConfinedRootDir, config: &VaggaContainerConfig) -> Result<(), VaggaError> {
    let standard = ["/etc/resolv.conf", "/etc/hosts"].map(PathBuf::from);
    let configured = [&config.resolv_conf_path, &config.hosts_file_path];
    for path in standard.iter().chain(configured.into_iter().flatten()) {
        match root.lstat(path) {
            Ok(stat) if stat.kind() != FileKind::File => {}
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(VaggaError::io("read", path, &e)),
            Err(_) if path.parent().is_some_and(|dir| root.stat(dir).is_err()) => {}
            _ => drop(root.create(path, 0o644).with_path("create", path)?),
        }
    }
    Ok(())
}

fn warn_nested(b: &mut ImageBuilder, keep: &[PathBuf]) {
    for (i, path) in keep.iter().enumerate() {
        let outer = keep
            .iter()
            .enumerate()
            .find(|(j, other)| path.starts_with(other) && (path != *other || *j < i));
        if let Some((_, outer)) = outer {
            b.progress.warn(&format!(
                "data directory {path:?} is inside another data directory, {outer:?}; list only the outer \
                 one in `data-dirs`"
            ));
        }
    }
}

/// Removes everything except the paths in `keep`, their contents and their parent directories.
fn keep_only(root: &ConfinedRootDir, keep: &[PathBuf]) -> Result<(), VaggaError> {
    prune(root, Path::new("/"), keep)
}

fn prune(root: &ConfinedRootDir, dir: &Path, keep: &[PathBuf]) -> Result<(), VaggaError> {
    for entry in root.read_dir(dir).with_path("read", dir)? {
        let path = dir.join(entry.name);
        if keep.iter().any(|k| path.starts_with(k)) {
            continue;
        }
        let is_parent = keep.iter().any(|k| k.starts_with(&path));
        if is_parent && root.lstat(&path).with_path("read", &path)?.kind() == FileKind::Dir {
            prune(root, &path, keep)?;
        } else {
            root.remove_all(&path).with_path("remove", &path)?;
        }
    }
    Ok(())
}
