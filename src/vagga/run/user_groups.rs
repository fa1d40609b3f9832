//! Finds the user's running service groups in all projects, for `vagga ls`.
//!
//! Each group has a control socket in one directory of the user. The process behind a socket holds its registry file
//! open, so no further list can become outdated.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

use crate::inode_of;
use crate::network::gateway::check_owner;
use crate::setup::registry::{RegisteredServiceGroup, socket_dir};

pub struct UserServiceGroup {
    pub group: RegisteredServiceGroup,
    /// The current path of the project, which differs from the recorded one after a rename.
    pub directory: PathBuf,
}

pub fn list() -> Vec<UserServiceGroup> {
    let dir = socket_dir();
    let sockets = check_owner(&dir).and_then(|()| fs::read_dir(&dir));
    let sockets = sockets.into_iter().flatten().flatten();
    let sockets = sockets.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"run."));
    let mut groups = Vec::from_iter(sockets.filter_map(|entry| find(&entry.path())));
    groups.retain(|found| !found.group.record.single);
    groups
}

fn find(socket: &Path) -> Option<UserServiceGroup> {
    let pid = getsockopt(&UnixStream::connect(socket).ok()?, PeerCredentials)
        .ok()?
        .pid();
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let descriptors = Vec::from_iter(descriptors.map(|entry| entry.path()));
    let group = descriptors
        .iter()
        .find_map(|path| RegisteredServiceGroup::read_if_owner(path, socket))?;
    let project = descriptors
        .iter()
        .find(|path| inode_of(path).is_some_and(|inode| Some(inode) == group.record.project_inode));
    let directory = project.and_then(|path| fs::read_link(path).ok());
    Some(UserServiceGroup {
        directory: directory.unwrap_or_else(|| group.record.project.clone()),
        group,
    })
}
