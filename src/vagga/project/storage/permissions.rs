//! Restricts access to a project's storage directories to their owner and to the project directory's group.
//!
//! Images contain setuid programs. Inside a container, these programs run as the container's root. On the
//! host, any user who can execute them would gain the privileges of the user who built the image.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

/// Mode bits that are removed from storage directories: all permissions for other users, and the setgid bit.
/// In a setgid directory, files would inherit a group that is not mapped into containers. A container's root
/// could then not remove those files.
const FORBIDDEN_MODE_BITS: u32 = 0o2007;
const GROUP_MODE_BITS: u32 = 0o070;
const OWNER_MODE_BITS: u32 = 0o700;

/// Removes other users' access to `dir`, if the current user owns `dir`.
///
/// The group of `dir` gets the same permissions as on the project directory. A container process with a
/// different UID can then enter `dir` whenever it can enter the project.
pub(super) fn restrict_access(dir: &Path, project: &Path) {
    if let Err(e) = try_restrict_access(dir, project) {
        log::info!("cannot restrict other users' access to {dir:?}: {e}");
    }
}

fn try_restrict_access(dir: &Path, project: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(dir)?;
    // Fast path: usually the directory's permissions are already correct.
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

/// Removes the default ACL that `dir` may have inherited from the checkout. That ACL would replace the umask for
/// all files below `dir`, so the same build would produce other permissions than on another host.
pub(super) fn remove_default_acl(dir: &Path) {
    // Some file systems have no ACLs.
    let _ = fs::File::open(dir)
        .and_then(|dir| sys::fs::xattr::remove(dir.as_fd(), "system.posix_acl_default".as_ref()));
}
