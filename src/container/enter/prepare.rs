//! Executes a mount plan in two phases. This is for untrusted images, and for container processes that have
//! fewer privileges than their parent.
//!
//! `MountPlan::prepare` runs in a host process and opens every source as a detached mount with its
//! restrictions applied. `PreparedMountPlan::enter` runs in the container's user and mount namespaces and
//! only attaches these mounts. It needs no privileges on the host and opens no host paths.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use nix::sys::statfs::{fstatfs, FsType, PROC_SUPER_MAGIC, SYSFS_MAGIC};

use super::{at, op_error, open_host, open_source, Builder, Failed, Input, OpError, STAGE};
use crate::container::plan::{Base, Op, Plan, Source};
use crate::sys::fs::Kind;
use crate::sys::mount::{self, Flags};
use crate::sys::path::Root;

/// Mount flags for every sysfs.
pub(super) const SYSFS_FLAGS: Flags = Flags::READ_ONLY
    .and(Flags::NOSUID)
    .and(Flags::NODEV)
    .and(Flags::NOEXEC);
/// The device that is mounted over files to mask them.
const NULL: &str = "/dev/null";
/// The path at which programs expect the cgroup file system. See cgroups(7).
pub const CGROUPS: &str = "/sys/fs/cgroup";
/// Major and minor device number of `/dev/null`. See null(4).
const NULL_DEVICE: (u32, u32) = (1, 3);

/// A mount plan whose sources are open. The file descriptors are close-on-exec and are inherited by forked
/// children.
#[derive(Debug)]
pub struct Prepared<'a> {
    plan: &'a Plan,
    base: OwnedFd,
    inputs: Vec<Input>,
    /// A detached mount of `/dev/null`, shared by all mask operations.
    null: Option<OwnedFd>,
}

impl Plan {
    /// Opens the sources of all operations on the host as detached mounts.
    ///
    /// The plan's base must be a bind mount, and the caller passes its source in `base` as a detached mount.
    /// `base` and its submounts are made `nosuid,nodev`. Overlays, snapshots and bind mounts other than
    /// `MountOp::Volume` are not supported.
    ///
    /// Errors are reported as in `MountPlan::enter`. Fails with `ENOSYS` if the kernel lacks the mount system
    /// calls of Linux 5.12.
    pub fn prepare(&self, base: OwnedFd) -> Result<Prepared<'_>, OpError> {
        restrict_base(&self.base, base.as_fd()).map_err(|e| self.base_error(at("/")(e)))?;
        let mut inputs = Vec::with_capacity(self.ops.len());
        for op in &self.ops {
            inputs.push(detach_input(op).map_err(|e| op_error(op, e))?);
        }
        let masks = self.ops.iter().any(|op| matches!(op, Op::Mask { .. }));
        let null = masks
            .then(null)
            .transpose()
            .map_err(|e| self.base_error(at(NULL)(e)))?;
        Ok(Prepared {
            plan: self,
            base,
            inputs,
            null,
        })
    }
}

impl Prepared<'_> {
    /// Opens `/dev/null` for reading. Only available if the plan has mask operations.
    ///
    /// The device is opened through a read-only mount. A process that holds the descriptor therefore cannot
    /// change the owner or mode of the host's device, even as the host's root user.
    pub fn null_device(&self) -> io::Result<OwnedFd> {
        let tree = self.null.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let path = crate::sys::at::handle(tree.as_fd());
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
    /// No files are created in the new root, so the umask does not matter.
    pub fn enter(self) -> Result<(), OpError> {
        let fail = |e| self.plan.base_error(e);
        mount::make_private().map_err(|e| fail((STAGE.into(), e)))?;
        let root = attach_base(self.base).map_err(fail)?;
        let mut builder = Builder {
            root,
            near: None,
            strict: true,
            null: self.null.map(|tree| (tree, false)),
            hidden: None,
        };
        for (n, input) in self.inputs.iter().enumerate() {
            self.plan.run(&mut builder, n, input)?;
        }
        // There are many descriptors, so leave them to be closed all at once by the caller.
        std::mem::forget(self.inputs);
        mount::pivot_root(builder.root.as_fd()).map_err(|e| self.plan.base_error(("/".into(), e)))
    }
}

fn restrict_base(base: &Base, tree: BorrowedFd<'_>) -> io::Result<()> {
    let Base::Bind { write, .. } = base else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    let flags = Flags::NOSUID | Flags::NODEV;
    mount::set_flags(tree, true, if *write { flags } else { flags | Flags::READ_ONLY })
}

fn attach_base(tree: OwnedFd) -> Result<Root, Failed> {
    mount::attach_to_path(tree.as_fd(), STAGE).map_err(at(STAGE))?;
    // After attaching, `tree` refers to the mounted root.
    Ok(Root::from_fd(tree, STAGE.into()))
}

fn detach_input(op: &Op) -> Result<Input, Failed> {
    let tree = match op {
        Op::Volume {
            source: Source::Detached(number),
            ..
        } => open_host(Path::new(&format!("/proc/self/fd/{number}"))).map_err(|(_, e)| e),
        Op::Volume { source, flags, .. } => mount::detach(open_source(source)?.as_fd(), *flags),
        Op::Sysfs {
            own_network: false, ..
        } => mount::detached_filesystem("sysfs", SYSFS_FLAGS, "".as_ref()),
        Op::Tmpfs { .. }
        | Op::Proc { .. }
        | Op::Devpts { .. }
        | Op::Empty { .. }
        | Op::Sysfs { .. }
        | Op::Mask { .. } => return Ok(Input::Nothing),
        _ => Err(io::ErrorKind::Unsupported.into()),
    };
    tree.map(Input::Tree).map_err(at(op.target()))
}

/// Returns a read-only detached mount of the host's `/dev/null`. The `/dev/null` of the image or of a devfs
/// cannot be trusted (CVE-2025-31133).
fn null() -> io::Result<OwnedFd> {
    let source = open_host(Path::new(NULL)).map_err(|(_, e)| e)?;
    let stat = crate::sys::at::fstat(source.as_fd())?;
    let device = (libc::major(stat.rdev), libc::minor(stat.rdev));
    if stat.kind() != Kind::CharDevice || device != NULL_DEVICE {
        return Err(io::Error::other(format!(
            "{NULL} on the host is not the null device (character device 1:3); recreate it as root with \
             `rm {NULL} && mknod -m 666 {NULL} c 1 3`"
        )));
    }
    mount::detach(source.as_fd(), Flags::READ_ONLY)
}

impl Builder {
    /// Rejects `/proc`, `/sys` and `/dev` targets that are not real directories. An image could otherwise use
    /// a symlink to redirect the mounts that confine it.
    pub(super) fn examine(&self, op: &Op) -> io::Result<()> {
        let target = op.target();
        match op {
            Op::Proc { .. } | Op::Sysfs { .. } => self.ordinary_directory(target),
            Op::Volume { .. } if target == Path::new("/dev") => self.ordinary_directory(target),
            _ => Ok(()),
        }
    }

    fn ordinary_directory(&self, target: &Path) -> io::Result<()> {
        match self.root.lstat(target)?.kind() {
            Kind::Dir => Ok(()),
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
    pub(super) fn outside_of_the_kernel(&self, target: &Path) -> io::Result<OwnedFd> {
        let place = self.root.open_with(target, OFlag::O_PATH, 0)?;
        let kind: FsType = fstatfs(&place)?.filesystem_type();
        if kind == PROC_SUPER_MAGIC || kind == SYSFS_MAGIC {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "volumes cannot be mounted inside /proc or /sys; choose another mount point",
            ));
        }
        Ok(place)
    }

    /// Attaches the detached mount `input` at `target`. `is_trusted` means that neither the source nor the
    /// target was chosen by an image.
    pub(super) fn attach(&self, input: &Input, target: &Path, is_ours: bool) -> io::Result<()> {
        let Input::Tree(tree) = input else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let place = match is_ours && target == Path::new(CGROUPS) {
            // The target is in the sysfs that was mounted earlier, so no symlink can redirect it.
            true => self.root.open_with(target, OFlag::O_PATH, 0)?,
            false => self.outside_of_the_kernel(target)?,
        };
        mount::attach(tree.as_fd(), place.as_fd())
    }

    /// Masks `target` with `/dev/null` or an empty directory. The target is opened only once, so it cannot be
    /// swapped between the type check and the mount.
    pub(super) fn mask(&mut self, target: &Path) -> io::Result<()> {
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW;
        // Most masked paths share a parent directory. Reusing the open parent saves much of the path lookup
        // cost.
        let place = self
            .beside(target)
            .and_then(|(dir, name)| dir.open_with(name, flags, 0));
        let place = match place {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            place => place?,
        };
        if crate::sys::at::fstat(place.as_fd())?.kind() == Kind::Dir {
            return self.hide_directory(target, place);
        }
        match &mut self.null {
            None => Err(io::ErrorKind::Unsupported.into()),
            Some((tree, true)) => {
                // The mount is now attached in this namespace, so it can be cloned together with its flags.
                let copy = mount::copy(tree.as_fd())?;
                mount::attach(copy.as_fd(), place.as_fd())
            }
            Some((tree, attached)) => {
                *attached = true;
                mount::attach(tree.as_fd(), place.as_fd())
            }
        }
    }

    /// Masks a directory. All masked directories share one empty read-only tmpfs.
    fn hide_directory(&mut self, target: &Path, place: OwnedFd) -> io::Result<()> {
        let Some(first) = &self.hidden else {
            self.hidden = Some(target.to_path_buf());
            let flags = Flags::READ_ONLY | Flags::NOSUID | Flags::NODEV | Flags::NOEXEC;
            let at = Root::from_fd(place, target.to_path_buf());
            return mount::filesystem("tmpfs", &at, ".", flags, "mode=000,size=4096".as_ref());
        };
        let empty = self.root.open_with(first, OFlag::O_PATH | OFlag::O_NOFOLLOW, 0)?;
        let copy = mount::copy(empty.as_fd())?;
        mount::attach(copy.as_fd(), place.as_fd())
    }
}
