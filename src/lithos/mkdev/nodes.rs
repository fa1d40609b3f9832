//! The entries of a container's `/dev`. The device numbers are from `devices.txt` in the kernel's admin
//! guide.

use std::path::Path;

/// The type of an entry in a container's `/dev`.
pub enum What {
    /// A character device with this major and minor number, accessible to all users.
    Device(u32, u32),
    /// A directory with this mode.
    Dir(u32),
    /// A symlink to this target.
    Link(&'static str),
}

/// An entry in a container's `/dev`.
pub struct Node {
    /// The file name.
    pub name: &'static str,
    pub what: What,
}

impl Node {
    /// Returns the entry's permission bits, which have no effect for a symlink.
    pub fn mode(&self) -> u32 {
        match self.what {
            What::Device(..) => 0o666,
            What::Dir(mode) => mode,
            What::Link(_) => 0o777,
        }
    }

    /// Returns the shell command that would create this entry in `dir`.
    pub fn describe(&self, dir: &Path) -> String {
        let path = dir.join(self.name);
        let path = path.display();
        match self.what {
            What::Device(major, minor) => format!("mknod -m 0666 {path} c {major} {minor}"),
            What::Dir(mode) => format!("mkdir -m {mode:04o} {path}"),
            What::Link(to) => format!("ln -s {to} {path}"),
        }
    }
}

const fn node(name: &'static str, what: What) -> Node {
    Node { name, what }
}

/// All entries, in creation order.
pub const ALL: &[Node] = &[
    node("null", What::Device(1, 3)),
    node("zero", What::Device(1, 5)),
    node("full", What::Device(1, 7)),
    node("random", What::Device(1, 8)),
    node("urandom", What::Device(1, 9)),
    node("tty", What::Device(5, 0)),
    node("pts", What::Dir(0o755)),
    node("shm", What::Dir(0o1777)),
    node("ptmx", What::Link("pts/ptmx")),
    node("fd", What::Link("/proc/self/fd")),
    node("stdin", What::Link("/proc/self/fd/0")),
    node("stdout", What::Link("/proc/self/fd/1")),
    node("stderr", What::Link("/proc/self/fd/2")),
];
