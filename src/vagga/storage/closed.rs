//! Who may enter the directories of a project: its user, and the group that may enter the project.
//!
//! Images have programs with the setuid bit. In a container that makes them its root; on the host it would
//! give the rights of the user who has built the image to every user who finds them.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{chown, MetadataExt, PermissionsExt};
use std::path::Path;

/// What is taken away: the rights of others, and that files belong to the group of the directory. Containers do
/// not know that group, so that their root could not remove such files.
const UNWANTED: u32 = 0o2007;
const GROUP: u32 = 0o070;
const OWNER: u32 = 0o700;

/// Takes away the rights of others, if the directory is the caller's. The group has those that it has in the
/// project: containers, whose processes may be of other ids, pass here with the rights that lead them there.
pub(super) fn close(dir: &Path, project: &Path) {
    if let Err(e) = try_close(dir, project) {
        log::info!("cannot restrict other users' access to {dir:?}: {e}");
    }
}

fn try_close(dir: &Path, project: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(dir)?;
    // Nothing to do is the usual case.
    if found.mode() & UNWANTED == 0 || !found.is_dir() || found.uid() != nix::unistd::geteuid().as_raw() {
        return Ok(());
    }
    let project = fs::metadata(project)?;
    // Only members of a group can give something to it.
    let has_group = found.gid() == project.gid() || chown(dir, None, Some(project.gid())).is_ok();
    let group = if has_group { project.mode() & GROUP } else { 0 };
    fs::set_permissions(dir, Permissions::from_mode(OWNER | group))
}
