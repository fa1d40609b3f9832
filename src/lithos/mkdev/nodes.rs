//! The entries of a container's `/dev`.

use std::path::Path;

use common::container::dev::{DEV_DIRECTORIES, DEV_SYMLINKS, REQUIRED_DEVICES};

/// The type of an entry in a container's `/dev`.
pub enum DevNodeKind {
    /// A character device with this major and minor number, accessible to all users.
    Device(u32, u32),
    /// A directory with this mode.
    Dir(u32),
    /// A symlink to this target.
    Link(&'static str),
}

/// An entry in a container's `/dev`.
pub struct ContainerDevNode {
    /// The file name.
    pub name: &'static str,
    pub kind: DevNodeKind,
}

impl ContainerDevNode {
    /// Returns the entry's permission bits, which have no effect for a symlink.
    pub fn mode(&self) -> u32 {
        match self.kind {
            DevNodeKind::Device(..) => 0o666,
            DevNodeKind::Dir(mode) => mode,
            DevNodeKind::Link(_) => 0o777,
        }
    }

    /// Returns the shell command that would create this entry in `dir`.
    pub fn describe(&self, dir: &Path) -> String {
        let path = dir.join(self.name);
        let path = path.display();
        match self.kind {
            DevNodeKind::Device(major, minor) => format!("mknod -m 0666 {path} c {major} {minor}"),
            DevNodeKind::Dir(mode) => format!("mkdir -m {mode:04o} {path}"),
            DevNodeKind::Link(target) => format!("ln -s {target} {path}"),
        }
    }
}

/// Returns all entries, in creation order.
pub fn entries() -> Vec<ContainerDevNode> {
    let devices = REQUIRED_DEVICES.map(|(name, major, minor)| (name, DevNodeKind::Device(major, minor)));
    let dirs = DEV_DIRECTORIES.map(|(name, mode)| (name, DevNodeKind::Dir(mode)));
    let links = DEV_SYMLINKS.map(|(name, target)| (name, DevNodeKind::Link(target)));
    let all = devices.into_iter().chain(dirs).chain(links);
    all.map(|(name, kind)| ContainerDevNode { name, kind }).collect()
}
