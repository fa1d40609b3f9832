//! Reads the subdirectories that `storage-dir` had up to 0.16. They stay in place, and get a record at their next use.

use std::path::Path;

use vagga_base::failure::{IoErrorContextExt, VaggaError};

use crate::storage::links::{self, IMAGES_LINK, STORAGE_LINK};
use crate::storage::record::{Checkout, NO_IDENTITY, StorageDir};
use crate::storage::{ProjectStorage, VAGGA_DIR, is_real_dir, same_dir};

/// The link from a directory to its owner. Further checkouts had `.lnk-1` and so on.
const BACK_LINK: &str = ".lnk";

pub(in crate::storage) fn is_unrecorded_storage_dir(dir: &Path) -> bool {
    dir.join(BACK_LINK).is_symlink() || is_real_dir(&dir.join(".roots"))
}

/// A directory belonged to a checkout while the two linked to each other. A directory without a link was shared.
pub(in crate::storage) fn unrecorded_storage_dir(path: &Path) -> StorageDir {
    let mut dir = StorageDir::new(path.into());
    let owner = path.join(BACK_LINK).read_link().ok();
    dir.record.is_shared = owner.is_none() || path.join(".lnk-1").is_symlink();
    dir.record.checkouts.extend(owner.map(|owner| {
        let is_linked = same_dir(&owner.join(VAGGA_DIR).join(STORAGE_LINK), path);
        let existing = Checkout::at(&owner).ok().filter(|_| is_linked);
        existing.unwrap_or(Checkout {
            path: owner,
            identity: NO_IDENTITY,
        })
    }));
    dir
}

/// The links to images in `storage-dir` started with `.lnk`.
pub(in crate::storage) fn without_storage_link(target: &Path) -> &Path {
    target.strip_prefix(STORAGE_LINK).unwrap_or(target)
}

/// Records the current images of a checkout that has its links only in `.vagga`.
pub(in crate::storage) fn record_image_links(storage: &ProjectStorage) -> Result<(), VaggaError> {
    if storage.vagga_dir.join(IMAGES_LINK).is_symlink() {
        return Ok(());
    }
    for (name, version) in links::image_links(&storage.vagga_dir).with_path("list", &storage.vagga_dir)? {
        let link = storage.links.join(name);
        if !link.is_symlink() {
            links::replace(&link, &links::image_target(version)).with_path("create", &link)?;
        }
    }
    Ok(())
}
