//! Closes `state-dir` to the users of the host, except for the groups in `state-groups`.
//!
//! The mode of a single state directory cannot do this, because every user of its container may need access.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;

use sys::fs::acl;
use sys::user::parse_group;

use crate::config::LithosMasterConfig;

/// Sets the permissions of the existing `state-dir`. An error is a single line that names the directory.
pub fn restrict(master: &LithosMasterConfig) -> Result<(), String> {
    let path = master.state_dir();
    let groups = group_ids(&master.state_groups, &fs::read("/etc/group").unwrap_or_default());
    let restrict = || -> io::Result<()> {
        let dir = File::open(&path)?;
        match acl::close_except_to_groups(dir.as_fd(), &groups) {
            // A user namespace that maps none of the groups has no such users.
            Err(e) if groups.is_empty() || e.raw_os_error() == Some(libc::EINVAL) => {
                dir.set_permissions(Permissions::from_mode(0o700))
            }
            result => result,
        }
    };
    restrict().map_err(|e| {
        format!(
            "cannot close {} to other users: {e}; if its file system has no ACLs, set `state-groups: []` in \
             the master file",
            path.display()
        )
    })
}

/// Resolves group names and numbers. The default list names groups that most hosts lack, so those are skipped.
fn group_ids(names: &[String], etc_group: &[u8]) -> Vec<u32> {
    let known = parse_group(etc_group);
    let find = |name: &String| {
        let entry = known.iter().find(|group| group.name == *name);
        entry.map(|group| group.gid).or_else(|| name.parse().ok())
    };
    names.iter().filter_map(find).collect()
}
