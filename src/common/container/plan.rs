//! Describes a container's root file system as data that can be printed and tested.

use std::fmt;
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};

use sys::mount::MountFlags;

/// A description of a container's root: a base file system and an ordered list of operations on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountPlan {
    /// The file system mounted at `/`.
    pub base: RootfsBaseFilesystem,
    /// The operations, in execution order. Targets are paths in the new root, and parents come before their
    /// children.
    pub ops: Vec<MountOperation>,
}

/// The file system mounted at `/` of the new root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RootfsBaseFilesystem {
    /// A recursive bind mount of a host directory.
    Bind {
        source: BindMountSource,
        /// If false, the mount is read-only. Existing mount flags such as `nodev` are always preserved.
        write: bool,
    },
    /// An overlay file system. Writes go to `upper`, and `lower` is never modified.
    Overlay {
        /// The read-only lower directory on the host.
        lower: BindMountSource,
        /// The directory that receives all changes.
        upper: BindMountSource,
        /// An empty directory on the same file system as `upper`.
        work: BindMountSource,
    },
    /// An empty tmpfs with mode 755, limited to half of the host's memory.
    Tmpfs,
}

/// The source of a bind mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BindMountSource {
    /// A trusted host path. Symlinks in the path are followed.
    Host(PathBuf),
    /// `path` inside the host directory `dir`. Symlinks in `path` cannot escape `dir`.
    Beneath {
        /// A trusted host directory.
        dir: PathBuf,
        /// An untrusted path inside `dir`.
        path: PathBuf,
    },
    /// A detached mount that the caller creates.
    ///
    /// Only a `MountOperation::Volume` in a plan that is executed with `MountPlan::prepare` can use this
    /// source. The volume's `flags` appear when the plan is printed but are not applied, because the detached
    /// mount already has its own flags.
    Detached(DetachedMountSource),
    /// A path in the new root, resolved when the operation runs. Submounts are not included.
    Root(PathBuf),
}

/// A detached mount, before or after its creation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DetachedMountSource {
    /// The description of a mount that does not exist yet. The plan can be printed, but not executed.
    Pending(String),
    /// A file descriptor that the caller keeps open.
    Open(RawFd),
}

/// The owner to assign to a new file, or to all files in a copied directory. If a field is `None`, a new file
/// gets the kernel's default ID, and a copied file keeps its original ID.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileOwnerOverride {
    /// User ID inside the user namespace.
    pub uid: Option<u32>,
    /// Group ID inside the user namespace.
    pub gid: Option<u32>,
}

/// One operation of a mount plan. Modes are permission bits, sizes are in bytes, and targets are paths in the
/// new root.
///
/// A missing mount point is created as an empty file or directory if its file system is writable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountOperation {
    /// A recursive bind mount of a directory or file.
    Bind {
        source: BindMountSource,
        target: PathBuf,
        /// If false, the mount and all its submounts are read-only.
        write: bool,
    },
    /// A recursive bind mount of a directory or file, with restrictive mount flags.
    Volume {
        source: BindMountSource,
        target: PathBuf,
        /// Restrictions that apply to the mount and all its submounts.
        flags: MountFlags,
    },
    /// A read-only sysfs.
    Sysfs {
        target: PathBuf,
        /// If true, sysfs shows the network interfaces of the container's network namespace. Otherwise it
        /// shows those of the parent process that calls `MountPlan::prepare`.
        own_network: bool,
    },
    /// Hides the contents of a directory or file from all processes, including root. A missing target is
    /// ignored.
    Mask { target: PathBuf },
    /// A new tmpfs.
    Tmpfs {
        target: PathBuf,
        /// The size limit in bytes, or `None` for the kernel's default.
        size: Option<u64>,
        /// The mode of the root directory of the tmpfs.
        mode: u32,
        /// The owner of the root directory of the tmpfs.
        owner: FileOwnerOverride,
    },
    /// A procfs for the current PID namespace.
    Proc {
        target: PathBuf,
        /// If true, some `/proc` entries are made read-only, so that the host's root user cannot modify the
        /// host through them.
        guard: bool,
    },
    /// A new instance of devpts.
    Devpts {
        target: PathBuf,
        /// If true, terminals belong to the `tty` group, provided that the group exists in the container.
        tty: bool,
    },
    /// Creates a directory, or sets the mode of an existing directory.
    Dir {
        /// The path of the directory. Its parent must exist.
        path: PathBuf,
        /// The exact mode. The umask is not applied.
        mode: u32,
        owner: FileOwnerOverride,
    },
    /// Creates a file, replacing any existing regular file.
    File {
        /// The path of the file. Its parent must exist.
        path: PathBuf,
        /// The exact mode. The umask is not applied.
        mode: u32,
        content: Vec<u8>,
    },
    /// Creates a symlink.
    Symlink {
        /// The path of the symlink. Its parent must exist.
        path: PathBuf,
        /// The path that the symlink points to.
        to: PathBuf,
    },
    /// An empty read-only directory.
    Empty {
        target: PathBuf,
        /// The mode of the directory. Mode 000 denies access to everyone except root.
        mode: u32,
    },
    /// A tmpfs that contains a writable copy of a directory. The copied directory is the path `target` in the
    /// root file system `from`, or in the container's own root if `from` is `None`.
    Snapshot {
        /// The mount point. It gets the mode and owner of the copied directory.
        target: PathBuf,
        /// The root file system that contains the directory to copy, or `None` for the container's own root.
        from: Option<BindMountSource>,
        /// The size limit in bytes, including the copied files.
        size: u64,
        /// The owner of every copied entry and of the top directory of the copy.
        owner: FileOwnerOverride,
    },
    /// A host device, bind-mounted on a new file with the same name. See [`super::dev`].
    Device {
        /// The path in the new root, such as `/dev/null`.
        path: PathBuf,
        /// The host path, if it differs from `path`. It may be a regular file.
        source: Option<PathBuf>,
        /// If true, the operation is skipped when the host has no such device.
        optional: bool,
    },
}

impl MountOperation {
    /// Returns the path in the new root that the operation mounts on or creates.
    pub fn target(&self) -> &Path {
        match self {
            MountOperation::Bind { target, .. }
            | MountOperation::Volume { target, .. }
            | MountOperation::Sysfs { target, .. }
            | MountOperation::Mask { target }
            | MountOperation::Tmpfs { target, .. }
            | MountOperation::Proc { target, .. }
            | MountOperation::Devpts { target, .. }
            | MountOperation::Empty { target, .. }
            | MountOperation::Snapshot { target, .. } => target,
            MountOperation::Dir { path, .. }
            | MountOperation::File { path, .. }
            | MountOperation::Symlink { path, .. }
            | MountOperation::Device { path, .. } => path,
        }
    }

    /// Returns a read-only bind mount of a host path.
    pub fn read_only(source: impl Into<PathBuf>, target: impl Into<PathBuf>) -> MountOperation {
        MountOperation::Bind {
            source: BindMountSource::Host(source.into()),
            target: target.into(),
            write: false,
        }
    }

    /// Returns a writable bind mount of a host path.
    pub fn writable(source: impl Into<PathBuf>, target: impl Into<PathBuf>) -> MountOperation {
        MountOperation::Bind {
            source: BindMountSource::Host(source.into()),
            target: target.into(),
            write: true,
        }
    }
}

/// Prints one line per operation, in execution order.
impl fmt::Display for MountPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.base)?;
        self.ops.iter().try_for_each(|op| writeln!(f, "{op}"))
    }
}

impl fmt::Display for RootfsBaseFilesystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RootfsBaseFilesystem::Bind { source, write } => {
                write!(f, "bind {source} / {}", access_label(*write))
            }
            RootfsBaseFilesystem::Overlay { lower, upper, work } => {
                write!(f, "overlay / lower={lower} upper={upper} work={work}")
            }
            RootfsBaseFilesystem::Tmpfs => write!(f, "tmpfs / mode=755"),
        }
    }
}

impl fmt::Display for BindMountSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BindMountSource::Host(path) => write!(f, "{}", path.display()),
            BindMountSource::Beneath { dir, path } => {
                write!(f, "{}//{}", dir.display(), relative(path).display())
            }
            BindMountSource::Detached(DetachedMountSource::Open(_)) => write!(f, "(detached)"),
            BindMountSource::Detached(DetachedMountSource::Pending(description)) => {
                write!(f, "({description})")
            }
            BindMountSource::Root(path) => write!(f, "(root)/{}", relative(path).display()),
        }
    }
}

impl fmt::Display for FileOwnerOverride {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(uid) = self.uid {
            write!(f, " uid={uid}")?;
        }
        match self.gid {
            Some(gid) => write!(f, " gid={gid}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for MountOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.target().display();
        match self {
            MountOperation::Bind { source, write, .. } => {
                write!(f, "bind {source} {at} {}", access_label(*write))
            }
            MountOperation::Volume { source, flags, .. } => write!(f, "bind {source} {at} {flags}"),
            MountOperation::Sysfs { .. } => write!(f, "sysfs {at} ro"),
            MountOperation::Mask { .. } => write!(f, "mask {at}"),
            MountOperation::Tmpfs {
                size, mode, owner, ..
            } => {
                write!(f, "tmpfs {at}")?;
                if let Some(size) = size {
                    write!(f, " size={size}")?;
                }
                write!(f, " mode={mode:o}{owner}")
            }
            MountOperation::Proc { guard, .. } => {
                write!(f, "proc {at}{}", if *guard { " guarded" } else { "" })
            }
            MountOperation::Devpts { .. } => write!(f, "devpts {at}"),
            MountOperation::Dir { mode, owner, .. } => write!(f, "dir {at} mode={mode:o}{owner}"),
            MountOperation::File { mode, content, .. } => {
                write!(f, "file {at} mode={mode:o} bytes={}", content.len())
            }
            MountOperation::Symlink { to, .. } => write!(f, "symlink {at} -> {}", to.display()),
            MountOperation::Empty { .. } => write!(f, "empty {at}"),
            MountOperation::Snapshot {
                from, size, owner, ..
            } => {
                write!(f, "snapshot {at} size={size}{owner}")?;
                match from {
                    Some(root) => write!(f, " from={root}"),
                    None => Ok(()),
                }
            }
            MountOperation::Device { optional, .. } => {
                write!(f, "device {at}{}", if *optional { " optional" } else { "" })
            }
        }
    }
}

fn access_label(write: bool) -> &'static str {
    if write { "rw" } else { "ro" }
}

fn relative(path: &Path) -> &Path {
    path.strip_prefix("/").unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_prints_one_line_per_operation() {
        let plan = MountPlan {
            base: RootfsBaseFilesystem::Bind {
                source: BindMountSource::Host("/p/root".into()),
                write: false,
            },
            ops: vec![
                MountOperation::Proc {
                    target: "/proc".into(),
                    guard: false,
                },
                MountOperation::Tmpfs {
                    target: "/tmp".into(),
                    size: Some(1024),
                    mode: 0o1777,
                    owner: FileOwnerOverride::default(),
                },
                MountOperation::Bind {
                    source: BindMountSource::Beneath {
                        dir: "/p".into(),
                        path: "/a/b".into(),
                    },
                    target: "/mnt".into(),
                    write: true,
                },
                MountOperation::read_only("/etc/hosts", "/etc/hosts"),
            ],
        };
        assert_eq!(
            plan.to_string(),
            "bind /p/root / ro\nproc /proc\ntmpfs /tmp size=1024 mode=1777\nbind /p//a/b /mnt rw\n\
             bind /etc/hosts /etc/hosts ro\n"
        );
    }
}
