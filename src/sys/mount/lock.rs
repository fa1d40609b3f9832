//! Locks a container's mounts so that even root in the container cannot unmount them.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use crate::namespace::{self, IdMapWriteMethod, UserNamespaceIdMap};
use crate::process::{ChildProcess, ExecPlan, ExecPlanError, NamespaceFlags};

/// Makes the current mounts impossible to unmount by entering a nested user and mount namespace in which
/// every ID maps to itself. `uid` and `gid` are the ID maps of the current user namespace. `method` specifies
/// how those maps were written, for example directly or with newuidmap(1).
///
/// The kernel locks mounts that are inherited from outside a user namespace (mount_namespaces(7)). Root in
/// the nested namespace keeps all capabilities and can create mounts, but cannot unmount the existing mounts
/// or see what they cover.
///
/// Fails with `ENOSPC` or `EPERM` if user namespaces are exhausted or forbidden. Fails with `EBUSY` if the
/// current user namespace owns the network namespace, because root would lose control of the network.
pub fn lock(uid: &UserNamespaceIdMap, gid: &UserNamespaceIdMap, method: &IdMapWriteMethod) -> io::Result<()> {
    if owns_network()? {
        return Err(io::Error::from_raw_os_error(libc::EBUSY));
    }
    let (uid, gid) = (uid.identity(), gid.identity());
    if *method == IdMapWriteMethod::SingleId {
        namespace::unshare(NamespaceFlags::USER | NamespaceFlags::MOUNT)?;
        return namespace::write_maps(std::process::id() as i32, &uid, &gid, method);
    }
    // An ID map with more than one ID can only be written from outside its user namespace.
    let mut helper = namespace::create(NamespaceFlags::USER, &["user"], || Ok(()))?;
    namespace::write_maps(helper.pid(), &uid, &gid, &IdMapWriteMethod::Direct)?;
    let [user] = helper.receive()?;
    drop(helper);
    lock_in(user.as_fd())
}

/// Starts a program that cannot unmount the current mounts (see [`lock`]).
///
/// The caller stays in its namespaces, and no helper process is needed. The caller becomes non-dumpable, so
/// the program cannot inspect it.
///
/// The errors of [`lock`] are returned as `ExecPlanError::Clone`.
pub fn start_locked(
    uid: &UserNamespaceIdMap,
    gid: &UserNamespaceIdMap,
    plan: &ExecPlan<'_>,
) -> Result<ChildProcess, ExecPlanError> {
    if owns_network().map_err(ExecPlanError::Clone)? {
        return Err(ExecPlanError::Clone(io::Error::from_raw_os_error(libc::EBUSY)));
    }
    plan.start_in_namespaces(&uid.identity(), &gid.identity())
}

/// Makes the current mounts impossible to unmount by entering the existing user namespace `user` and creating
/// a new mount namespace.
pub fn lock_in(user: BorrowedFd<'_>) -> io::Result<()> {
    namespace::setns(user, NamespaceFlags::USER)?;
    namespace::unshare(NamespaceFlags::MOUNT)
}

fn owns_network() -> io::Result<bool> {
    match namespace::owner(namespace::open("self", "net")?.as_fd()) {
        Ok(owner) => namespace::is_current(owner.as_fd(), "user"),
        // `EPERM` means that the network namespace is owned by a user namespace outside the current one.
        Err(e) if e.raw_os_error() == Some(libc::EPERM) => Ok(false),
        Err(e) => Err(e),
    }
}
