//! Sets the owners and modes of a service's private files, such as its secrets.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::{self, fs::PermissionsExt};
use std::path::Path;

use common::container::MountOperation;
use common::container::dev::GENERATED_FILES_DIR;
use sys::fs::FileKind;
use sys::mount::{self, MountFlags};
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};

use crate::planning::spec::VaggaProcessSpec;

/// Applies `file-permissions`. Must be called in the container's root.
pub fn set_permissions(process: &VaggaProcessSpec) -> Result<(), VaggaError> {
    let ids = &process.ids;
    for (path, file) in &ids.limits.file_permissions {
        // In its nested user namespace, the service's user owns the files of other IDs.
        let uid = ids.external.filter(|_| file.uid == ids.uid).unwrap_or(file.uid);
        let gid = if ids.swaps_with_root && file.gid == ids.gid {
            0
        } else {
            file.gid
        };
        let set = || {
            if !process.maps.is_single_id() {
                unix::fs::chown(path, Some(uid), Some(gid))?;
            }
            fs::set_permissions(path, Permissions::from_mode(file.mode))
        };
        set()
            .with_path("set the owner and mode of", path)
            .map_err(|e| e.with_exit(exit::SETUP))?;
    }
    Ok(())
}

/// Lets a service's user read the private files that are mounted for it, such as a secret with mode 600. Must be called
/// in the container's root, before its mounts are locked.
///
/// Under Docker, the developer and the service's user usually both have the ID 1000. Here, the developer's files
/// belong to root, so the user gets a copy in memory at each start.
pub fn give_to_user(process: &VaggaProcessSpec) -> Result<(), VaggaError> {
    let ids = &process.ids;
    if ids.external.unwrap_or(ids.uid) == 0 {
        return Ok(());
    }
    let root = ConfinedRootDir::open("/").with_action("open the container's root directory")?;
    for (index, operation) in process.plan.ops.iter().enumerate() {
        let MountOperation::Bind {
            target, write: false, ..
        } = operation
        else {
            continue;
        };
        let Ok(file) = root.stat(target) else {
            continue;
        };
        if file.kind() != FileKind::File || file.uid != 0 || file.mode & 0o004 != 0 {
            continue;
        }
        let copy = Path::new(GENERATED_FILES_DIR).join(format!("private-{index}"));
        let replace = || {
            root.mkdir_all(GENERATED_FILES_DIR, 0o755)?;
            let mut created = root.create_new(&copy, file.mode & 0o777)?;
            io::copy(&mut root.open_read(target)?, &mut created)?;
            root.chown(&copy, ids.uid, ids.gid)?;
            mount::bind(created.as_fd(), &root, target, false, MountFlags::READ_ONLY)
        };
        replace()
            .with_path("give the service's user a copy of", target)
            .map_err(|e| e.with_exit(exit::SETUP))?;
    }
    Ok(())
}
