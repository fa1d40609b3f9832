//! The end of a build: the image in its place, the link to it, what it replaces.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{fail, Lifecycle};
use crate::sys::process::Status;
use crate::vagga::config::Container;
use crate::vagga::failure::Failure;
use crate::vagga::ids;
use crate::vagga::image;
use crate::vagga::sandbox;
use crate::vagga::storage::{Image, Storage};
use crate::vagga::version::Version;

impl Lifecycle<'_> {
    /// Links files to those of other images, if the settings say so, and moves the build into its place.
    pub(super) fn share_and_commit(
        &self,
        name: &str,
        version: &Version,
        dir: &Path,
    ) -> Result<Committed, Failure> {
        let target = self.storage.image_dir(name, &version.short());
        image::share::after_build(self.project, self.storage, name, dir, &target);
        commit(self.storage, name, version, dir)
    }

    /// Points the link to the image; with `auto-clean` the version it pointed to before is removed.
    pub(super) fn settle(&self, image: &Image, config: &Container) -> Result<(), Failure> {
        let clean = config.auto_clean && !self.project.settings.disable_auto_clean;
        let previous = if clean {
            self.storage.linked_version(&image.name)
        } else {
            None
        };
        self.storage.set_current(image)?;
        let Some(previous) = previous.filter(|p| Some(p.as_os_str()) != image.dir.file_name()) else {
            return Ok(());
        };
        let dir = self.storage.roots().join(&previous);
        match self.storage.lock_unused(&dir) {
            Ok(Some(_lock)) => {
                let mut name = std::ffi::OsString::from(".tmp.");
                name.push(&previous);
                name.push(".old");
                discard(&dir, &self.storage.roots().join(name))
            }
            Ok(None) => {
                log::info!("not removing {dir:?}: it is in use");
                Ok(())
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(e) => {
                log::warn!(
                    "cannot remove the previous image {dir:?}: {e}; remove it later with `vagga \
                     _clean --old`"
                );
                Ok(())
            }
        }
    }
}

/// A finished build in its final place.
pub(super) struct Committed {
    pub image: Image,
    /// The previous image of the same version, out of the way.
    replaced: Option<PathBuf>,
}

/// Moves the finished build into its final place; a previous image of the same version makes room.
///
/// Nothing waits for the disk here. The renames are what a kill can interrupt, and after a power failure a
/// journal replays them in their order; an image whose small files did not arrive has no id maps, which makes
/// it unusable, and is built again.
fn commit(storage: &Storage, name: &str, version: &Version, dir: &Path) -> Result<Committed, Failure> {
    let target = storage.image_dir(name, &version.short());
    let old = storage.roots().join(format!(".tmp.{name}.old"));
    let replaces = target.symlink_metadata().is_ok();
    if replaces {
        discard_leftover(&old)?;
        rename(&target, &old)?;
    }
    rename(dir, &target)?;
    Ok(Committed {
        image: Image {
            name: name.to_string(),
            dir: target,
        },
        replaced: replaces.then_some(old),
    })
}

impl Committed {
    /// Deletes the replaced image, under the lock of the build, after the new one has been reported and
    /// linked: it may have a hundred thousand files.
    pub fn finish(self, storage: &Storage) -> Result<Image, Failure> {
        if let Some(old) = &self.replaced {
            // The new name must survive a power failure before the old image goes away, also where file
            // systems keep no order.
            fs::File::open(storage.roots())
                .and_then(|roots| roots.sync_all())
                .map_err(|e| fail(format!("cannot sync {:?}: {e}", storage.roots())))?;
            discard_leftover(old)?;
        }
        Ok(self.image)
    }
}

/// Renames out of the way, then deletes: a half-deleted image must not look like an image.
fn discard(dir: &Path, temporary: &Path) -> Result<(), Failure> {
    discard_leftover(temporary)?;
    rename(dir, temporary)?;
    discard_leftover(temporary)
}

/// Deletes a directory with files of any id that the caller has.
pub(super) fn discard_leftover(dir: &Path) -> Result<(), Failure> {
    if dir.symlink_metadata().is_err() {
        return Ok(());
    }
    let ids = ids::maximal()?;
    let path = PathBuf::from(dir);
    let status = sandbox::run(&ids, move || match crate::sys::fs::remove_tree(&path) {
        Ok(()) => 0,
        Err(e) => {
            crate::tell!("cannot remove {path:?}: {e}");
            1
        }
    })?;
    match status {
        Status::Exited(0) => Ok(()),
        _ => Err(fail(format!("cannot remove {dir:?}; see the error above"))),
    }
}

fn rename(from: &Path, to: &Path) -> Result<(), Failure> {
    fs::rename(from, to).map_err(|e| {
        fail(format!(
            "cannot rename {from:?} to {to:?}: {e}; check that the parent directory is writable"
        ))
    })
}
