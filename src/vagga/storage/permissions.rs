//! Restricts access to a project's storage directories to their owner and to the project directory's group.
//!
//! Images contain setuid programs. In a container these run as the container's root. On the host they would
//! give any user who can reach them the privileges of the user who built the image.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{chown, MetadataExt, PermissionsExt};
use std::path::Path;

/// Mode bits to remove: all permissions for others, and the setgid bit. With setgid, files would inherit a
/// group that is not mapped in containers, so a container's root could not remove them.
const FORBIDDEN_MODE_BITS: u32 = 0o2007;
const GROUP_MODE_BITS: u32 = 0o070;
const OWNER_MODE_BITS: u32 = 0o700;

/// Removes other users' access to `dir` if the current user owns it. The group gets the same permissions as
/// on `project`, so container processes with other IDs can enter `dir` whenever they can enter the project.
pub(super) fn restrict_access(dir: &Path, project: &Path) {
    if let Err(e) = try_restrict_access(dir, project) {
        log::info!("cannot restrict other users' access to {dir:?}: {e}");
    }
}

fn try_restrict_access(dir: &Path, project: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(dir)?;
    // Usually the permissions are already correct.
    if metadata.mode() & FORBIDDEN_MODE_BITS == 0
        || !metadata.is_dir()
        || metadata.uid() != nix::unistd::geteuid().as_raw()
    {
        return Ok(());
    }
    let project = fs::metadata(project)?;
    // Changing the group fails unless the user is a member of the new group.
    let has_group = metadata.gid() == project.gid() || chown(dir, None, Some(project.gid())).is_ok();
    let group = if has_group {
        project.mode() & GROUP_MODE_BITS
    } else {
        0
    };
    fs::set_permissions(dir, Permissions::from_mode(OWNER_MODE_BITS | group))
}
