//! The entries of a container's `/dev`. The device numbers are from `devices.txt` in the kernel's admin
//! guide.

use std::path::Path;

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

const fn node(name: &'static str, kind: DevNodeKind) -> ContainerDevNode {
    ContainerDevNode { name, kind }
}

/// All entries, in creation order.
pub const DEV_ENTRIES: &[ContainerDevNode] = &[
    node("null", DevNodeKind::Device(1, 3)),
    node("zero", DevNodeKind::Device(1, 5)),
    node("full", DevNodeKind::Device(1, 7)),
    node("random", DevNodeKind::Device(1, 8)),
    node("urandom", DevNodeKind::Device(1, 9)),
    node("tty", DevNodeKind::Device(5, 0)),
    node("pts", DevNodeKind::Dir(0o755)),
    node("shm", DevNodeKind::Dir(0o1777)),
    node("ptmx", DevNodeKind::Link("pts/ptmx")),
    node("fd", DevNodeKind::Link("/proc/self/fd")),
    node("stdin", DevNodeKind::Link("/proc/self/fd/0")),
    node("stdout", DevNodeKind::Link("/proc/self/fd/1")),
    node("stderr", DevNodeKind::Link("/proc/self/fd/2")),
];
