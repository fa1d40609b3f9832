//! A minimal `/dev` for containers, with the devices that programs rely on and no access to the host's
//! hardware.

use std::path::PathBuf;

use super::plan::{FileOwnerOverride, MountOperation};
use crate::daemon::metric_files::CANTAL_PATH;

/// Directory for files that vagga generates for a container. It is under `/dev` because every container has
/// that directory.
pub const GENERATED_FILES_DIR: &str = "/dev/.vagga";

/// The environment variable and path through which a service publishes metrics for cantal. All containers can use
/// the same path, because each has a private `/dev/shm`.
pub const METRICS_VARIABLE: (&str, &str) = (CANTAL_PATH, "/dev/shm/cantal");

/// The character devices that ordinary programs require, with the major and minor numbers from the kernel's
/// `devices.txt`.
pub const REQUIRED_DEVICES: [(&str, u32, u32); 6] = [
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];
/// The directories in a container's `/dev`, with their modes.
pub const DEV_DIRECTORIES: [(&str, u32); 2] = [("pts", 0o755), ("shm", 0o1777)];
/// Devices for virtual machines and FUSE, which development tools use and unprivileged host users may open.
const OPTIONAL_DEVICES: [&str; 2] = ["kvm", "fuse"];
/// The symlinks in a container's `/dev`, with their targets. They point into `/proc` (see proc(5)), except
/// for `ptmx`, which points into the container's own devpts instance.
pub const DEV_SYMLINKS: [(&str, &str); 5] = [
    ("ptmx", "pts/ptmx"),
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
];

/// Returns the mount operations that create a minimal `/dev`. The container image must already contain a
/// `/dev` directory.
pub fn minimal() -> Vec<MountOperation> {
    let dev = PathBuf::from("/dev");
    let dir = |path: &str, mode| MountOperation::Dir {
        path: dev.join(path),
        mode,
        owner: FileOwnerOverride::default(),
    };
    let device = |name: &str, optional| MountOperation::Device {
        path: dev.join(name),
        source: None,
        optional,
    };
    let mut ops = vec![MountOperation::Tmpfs {
        target: dev.clone(),
        size: None,
        mode: 0o755,
        owner: FileOwnerOverride::default(),
    }];
    ops.extend(REQUIRED_DEVICES.map(|(name, ..)| device(name, false)));
    ops.extend(OPTIONAL_DEVICES.map(|name| device(name, true)));
    ops.push(dir("net", 0o755));
    ops.extend(DEV_DIRECTORIES.map(|(name, mode)| dir(name, mode)));
    ops.extend(DEV_SYMLINKS.map(|(name, to)| MountOperation::Symlink {
        path: dev.join(name),
        to: to.into(),
    }));
    // Keep entries of the same directory adjacent, so that the directory is opened only once.
    ops.push(device("net/tun", true));
    ops.push(MountOperation::Devpts {
        target: dev.join("pts"),
        tty: true,
    });
    ops
}
