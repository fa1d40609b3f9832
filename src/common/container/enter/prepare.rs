//! Executes a mount plan in two phases. Use this for untrusted container images, and for container processes
//! that have fewer privileges than their parent process.
//!
//! `MountPlan::prepare` runs in a host process and opens every source as a detached mount with its
//! restrictions applied. `PreparedMountPlan::enter` runs in the container's user and mount namespaces and
//! only attaches these mounts. It needs no privileges on the host and opens no host paths.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use nix::sys::statfs::{FsType, PROC_SUPER_MAGIC, SYSFS_MAGIC, fstatfs};
use sys::fs::FileKind;
use sys::mount::{self, MountFlags};
use sys::path::ConfinedRootDir;

use super::{
    MountOpError, MountSourceHandle, PathAndError, RootfsBuilder, STAGING_DIR, op_error, open_host,
    open_source, with_path,
};
use crate::container::plan::{
    BindMountSource, DetachedMountSource, MountOperation, MountPlan, RootfsBaseFilesystem,
};

/// Mount flags for every sysfs.
pub(super) const SYSFS_FLAGS: MountFlags = MountFlags::READ_ONLY
    .union(MountFlags::NOSUID)
    .union(MountFlags::NODEV)
    .union(MountFlags::NOEXEC);
/// The device that is mounted over files to mask them.
const DEV_NULL_PATH: &str = "/dev/null";
/// The path at which programs expect the cgroup file system. See cgroups(7).
pub const CGROUP_MOUNT_POINT: &str = "/sys/fs/cgroup";
/// Major and minor device number of `/dev/null`. See null(4).
const NULL_DEVICE: (u32, u32) = (1, 3);

/// A mount plan whose mount sources on the host have been opened. The file descriptors are close-on-exec and
/// are inherited by forked children.
#[derive(Debug)]
pub struct PreparedMountPlan<'a> {
    plan: &'a MountPlan,
    base: OwnedFd,
    inputs: Vec<MountSourceHandle>,
    /// A detached mount of `/dev/null`, shared by all operations that hide a file by mounting over it.
    null_mount: Option<OwnedFd>,
}

impl MountPlan {
    /// Opens the sources of all operations on the host as detached mounts.
    ///
    /// The plan's root file system (`MountPlan::base`) must be a bind mount. The caller passes the source of
    /// that bind mount in `base`, as a detached mount. `base` and its submounts are made `nosuid,nodev`. The
    /// plan must not contain overlays, snapshot volumes, or bind mounts other than `MountOperation::Volume`.
    ///
    /// Errors are reported as in `MountPlan::enter`. Fails with `ENOSYS` if the kernel lacks the mount system
    /// calls of Linux 5.12.
    pub fn prepare(&self, base: OwnedFd) -> Result<PreparedMountPlan<'_>, MountOpError> {
        restrict_base(&self.base, base.as_fd()).map_err(|e| self.base_error(with_path("/")(e)))?;
        let mut inputs = Vec::with_capacity(self.ops.len());
        for op in &self.ops {
            inputs.push(detach_input(op).map_err(|e| op_error(op, e))?);
        }
        let has_masks = self
            .ops
            .iter()
            .any(|op| matches!(op, MountOperation::Mask { .. }));
        let null = has_masks
            .then(detach_dev_null)
            .transpose()
            .map_err(|e| self.base_error(with_path(DEV_NULL_PATH)(e)))?;
        Ok(PreparedMountPlan {
            plan: self,
            base,
            inputs,
            null_mount: null,
        })
    }
}

impl PreparedMountPlan<'_> {
    /// Opens `/dev/null` for reading. Only available if the mount plan contains a `MountOperation::Mask`,
    /// because only then is the device prepared.
    ///
    /// The device is opened through a read-only mount. A process that holds the descriptor therefore cannot
    /// change the owner or mode of the host's device, even as the host's root user.
    pub fn null_device(&self) -> io::Result<OwnedFd> {
        let tree = self.null_mount.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let path = sys::at::proc_fd_path(tree.as_fd());
        Ok(nix::fcntl::open(
            path.as_os_str(),
            OFlag::O_RDONLY | OFlag::O_CLOEXEC,
            Mode::empty(),
        )?)
    }

    /// Builds the root file system and pivots this process into it, like `MountPlan::enter` but with extra
    /// restrictions:
    ///
    /// * `/proc`, `/sys` and `/dev` must be real directories in the image, not symlinks.
    /// * No volume is mounted inside procfs or sysfs (CVE-2019-19921 and its successors).
    /// * There is no fallback to the host's procfs.
    ///
    /// Missing mount points and a missing `workdir` are created by the container's user and group `owner`. The
    /// process may keep these IDs as its file system IDs.
    pub fn enter(self, owner: (u32, u32), workdir: &Path) -> Result<(), MountOpError> {
        let fail = |e| self.plan.base_error(e);
        mount::make_private().map_err(|e| fail((STAGING_DIR.into(), e)))?;
        let root = attach_base(self.base).map_err(fail)?;
        let mut builder = RootfsBuilder {
            root,
            cached_parent: None,
            strict: true,
            mount_point_owner: Some(owner),
            null_mount: self.null_mount.map(|tree| (tree, false)),
            first_masked_dir: None,
        };
        for (n, input) in self.inputs.iter().enumerate() {
            self.plan.run_op(&mut builder, n, input)?;
        }
        if workdir != Path::new("/") && builder.root.open_dir(workdir).is_err() {
            // The caller reports a missing working directory when it starts the program.
            let _ = builder.create_missing(workdir, FileKind::Dir);
        }
        // Do not close the descriptors of the mount sources one by one, because there are many. The caller
        // closes them all at once.
        std::mem::forget(self.inputs);
        mount::pivot_root(builder.root.as_fd()).map_err(|e| self.plan.base_error(("/".into(), e)))
    }
}

fn restrict_base(base: &RootfsBaseFilesystem, tree: BorrowedFd<'_>) -> io::Result<()> {
    let RootfsBaseFilesystem::Bind { write, .. } = base else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    mount::set_flags(
        tree,
        true,
        if *write {
            flags
        } else {
            flags | MountFlags::READ_ONLY
        },
    )
}

fn attach_base(tree: OwnedFd) -> Result<ConfinedRootDir, PathAndError> {
    mount::attach_to_path(tree.as_fd(), STAGING_DIR).map_err(with_path(STAGING_DIR))?;
    // The detached mount `tree` is now attached, so its descriptor refers to the root directory of the new
    // file system.
    Ok(ConfinedRootDir::from_fd(tree, STAGING_DIR.into()))
}

fn detach_input(op: &MountOperation) -> Result<MountSourceHandle, PathAndError> {
    let tree = match op {
        MountOperation::Volume {
            source: BindMountSource::Detached(DetachedMountSource::Open(number)),
            ..
        } => open_host(Path::new(&format!("/proc/self/fd/{number}"))).map_err(|(_, e)| e),
        MountOperation::Volume { source, flags, .. } => {
            mount::detached_private_bind(open_source(source)?.as_fd(), *flags)
        }
        MountOperation::Sysfs {
            own_network: false, ..
        } => mount::detached_filesystem("sysfs", SYSFS_FLAGS, "".as_ref()),
        MountOperation::Tmpfs { .. }
        | MountOperation::Proc { .. }
        | MountOperation::Devpts { .. }
        | MountOperation::Empty { .. }
        | MountOperation::Sysfs { .. }
        | MountOperation::Mask { .. } => return Ok(MountSourceHandle::Nothing),
        _ => Err(io::ErrorKind::Unsupported.into()),
    };
    tree.map(MountSourceHandle::DetachedMount)
        .map_err(with_path(op.target()))
}

/// Returns a read-only detached mount of the host's `/dev/null`. A `/dev/null` in the container image or in
/// the container's `/dev` mount cannot be trusted (CVE-2025-31133).
fn detach_dev_null() -> io::Result<OwnedFd> {
    let source = open_host(Path::new(DEV_NULL_PATH)).map_err(|(_, e)| e)?;
    let stat = sys::at::fstat(source.as_fd())?;
    let device = (libc::major(stat.rdev), libc::minor(stat.rdev));
    if stat.kind() != FileKind::CharDevice || device != NULL_DEVICE {
        return Err(io::Error::other(format!(
            "{DEV_NULL_PATH} on the host is not the null device (character device 1:3); recreate it as root with \
             `rm {DEV_NULL_PATH} && mknod -m 666 {DEV_NULL_PATH} c 1 3`"
        )));
    }
    mount::detached_private_bind(source.as_fd(), MountFlags::READ_ONLY)
}

impl RootfsBuilder {
    /// Fails if `op` mounts on `/proc`, `/sys` or `/dev` and that path is not a real directory. A container
    /// image could otherwise use a symlink to redirect the mounts that confine the container.
    pub(super) fn validate_target(&self, op: &MountOperation) -> io::Result<()> {
        let target = op.target();
        match op {
            MountOperation::Proc { .. } | MountOperation::Sysfs { .. } => self.require_real_directory(target),
            MountOperation::Volume { .. } if target == Path::new("/dev") => {
                self.require_real_directory(target)
            }
            _ => Ok(()),
        }
    }

    fn require_real_directory(&self, target: &Path) -> io::Result<()> {
        match self.root.lstat(target)?.kind() {
            FileKind::Dir => Ok(()),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "this path must be a real directory in the image, not a symlink or a file; \
                     correct it in the image and rebuild",
            )),
        }
    }

    /// Opens the mount point `target`, and fails if it is in procfs or sysfs. Callers use the descriptor
    /// instead of resolving the path again, because the path may be in a volume that other containers modify
    /// concurrently.
    pub(super) fn open_checked_mount_point(&self, target: &Path) -> io::Result<OwnedFd> {
        let mount_point = self.root.open_with(target, OFlag::O_PATH, 0)?;
        let kind: FsType = fstatfs(&mount_point)?.filesystem_type();
        if kind == PROC_SUPER_MAGIC || kind == SYSFS_MAGIC {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "volumes cannot be mounted inside /proc or /sys; choose another mount point",
            ));
        }
        Ok(mount_point)
    }

    /// Attaches the detached mount `input` at `target`. `is_trusted` means that the container image had no
    /// influence on the source or the target, so the mount point needs no validation.
    pub(super) fn attach(
        &self,
        input: &MountSourceHandle,
        target: &Path,
        is_trusted: bool,
    ) -> io::Result<()> {
        let MountSourceHandle::DetachedMount(tree) = input else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let mount_point = if is_trusted && target == Path::new(CGROUP_MOUNT_POINT) {
            // The target is in the sysfs that was mounted earlier, so no symlink can redirect it.
            self.root.open_with(target, OFlag::O_PATH, 0)?
        } else {
            self.open_checked_mount_point(target)?
        };
        mount::attach(tree.as_fd(), mount_point.as_fd())
    }

    /// Hides `target` by mounting `/dev/null` over a file, or an empty directory over a directory. The target
    /// is opened only once, so it cannot be swapped between the file type check and the mount.
    pub(super) fn mask(&mut self, target: &Path) -> io::Result<()> {
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW;
        // Most masked paths share a parent directory. Reusing the open parent saves much of the path lookup
        // cost.
        let mount_point = self
            .open_parent(target)
            .and_then(|(dir, name)| dir.open_with(name, flags, 0));
        let mount_point = match mount_point {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            mount_point => mount_point?,
        };
        if sys::at::fstat(mount_point.as_fd())?.kind() == FileKind::Dir {
            return self.mask_directory(target, mount_point);
        }
        match &mut self.null_mount {
            None => Err(io::ErrorKind::Unsupported.into()),
            Some((tree, true)) => {
                // The `/dev/null` mount was already attached in this mount namespace to hide an earlier file.
                // It can therefore be cloned, and the clone keeps its mount flags.
                let copy = mount::detached_bind(tree.as_fd())?;
                mount::attach(copy.as_fd(), mount_point.as_fd())
            }
            Some((tree, attached)) => {
                *attached = true;
                mount::attach(tree.as_fd(), mount_point.as_fd())
            }
        }
    }

    /// Hides a directory by mounting an empty read-only tmpfs over it. All hidden directories share one
    /// tmpfs.
    fn mask_directory(&mut self, target: &Path, mount_point: OwnedFd) -> io::Result<()> {
        let Some(first) = &self.first_masked_dir else {
            self.first_masked_dir = Some(target.to_path_buf());
            let flags = MountFlags::READ_ONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
            let at = ConfinedRootDir::from_fd(mount_point, target.to_path_buf());
            return mount::filesystem("tmpfs", &at, ".", flags, "mode=000,size=4096".as_ref());
        };
        let empty = self.root.open_with(first, OFlag::O_PATH | OFlag::O_NOFOLLOW, 0)?;
        let copy = mount::detached_bind(empty.as_fd())?;
        mount::attach(copy.as_fd(), mount_point.as_fd())
    }
}
