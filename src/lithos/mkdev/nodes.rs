//! The entries of a container's `/dev`. The device numbers are from `devices.txt` in the kernel's admin
//! guide.

use std::path::Path;

/// The type of an entry in a container's `/dev`.
pub enum DevEntryKind {
    /// A character device with this major and minor number, accessible to all users.
    Device(u32, u32),
    /// A directory with this mode.
    Dir(u32),
    /// A symlink to this target.
    Link(&'static str),
}

/// An entry in a container's `/dev`.
pub struct DevDirEntry {
    /// The file name.
    pub name: &'static str,
    pub kind: DevEntryKind,
}

impl DevDirEntry {
    /// Returns the entry's permission bits, which have no effect for a symlink.
    pub fn mode(&self) -> u32 {
        match self.kind {
            DevEntryKind::Device(..) => 0o666,
            DevEntryKind::Dir(mode) => mode,
            DevEntryKind::Link(_) => 0o777,
        }
    }

    /// Returns the shell command that would create this entry in `dir`.
    pub fn describe(&self, dir: &Path) -> String {
        let path = dir.join(self.name);
        let path = path.display();
        match self.kind {
            DevEntryKind::Device(major, minor) => format!("mknod -m 0666 {path} c {major} {minor}"),
            DevEntryKind::Dir(mode) => format!("mkdir -m {mode:04o} {path}"),
            DevEntryKind::Link(target) => format!("ln -s {target} {path}"),
        }
    }
}

const fn node(name: &'static str, kind: DevEntryKind) -> DevDirEntry {
    DevDirEntry { name, kind }
}

/// All entries, in creation order.
pub const DEV_ENTRIES: &[DevDirEntry] = &[
    node("null", DevEntryKind::Device(1, 3)),
    node("zero", DevEntryKind::Device(1, 5)),
    node("full", DevEntryKind::Device(1, 7)),
    node("random", DevEntryKind::Device(1, 8)),
    node("urandom", DevEntryKind::Device(1, 9)),
    node("tty", DevEntryKind::Device(5, 0)),
    node("pts", DevEntryKind::Dir(0o755)),
    node("shm", DevEntryKind::Dir(0o1777)),
    node("ptmx", DevEntryKind::Link("pts/ptmx")),
    node("fd", DevEntryKind::Link("/proc/self/fd")),
    node("stdin", DevEntryKind::Link("/proc/self/fd/0")),
    node("stdout", DevEntryKind::Link("/proc/self/fd/1")),
    node("stderr", DevEntryKind::Link("/proc/self/fd/2")),
];
