//! Mounts that no program can take away.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;

use crate::sys::descriptors;
use crate::sys::namespace::{self, IdMap, MapMethod};
use crate::sys::process::{self, Child, Fork, Namespaces, WaitOptions};

/// Goes on in a further user namespace, where every id of `uid` and `gid` (the maps of ours, made by `how`)
/// stands for itself, with a copy of all mounts. The kernel locks mounts that come from outside of a user
/// namespace (mount_namespaces(7)): root there has all capabilities and may mount, but cannot take away, or look
/// behind, what has been mounted up to now.
///
/// Errors: ENOSPC, EPERM (user namespaces exhausted or forbidden); EBUSY when our network belongs to our user
/// namespace: root would lose it.
pub fn lock(uid: &IdMap, gid: &IdMap, how: &MapMethod) -> io::Result<()> {
    if owns_network()? {
        return Err(io::Error::from_raw_os_error(libc::EBUSY));
    }
    let (uid, gid) = (uid.identity(), gid.identity());
    if *how == MapMethod::SingleId {
        namespace::unshare(Namespaces::USER | Namespaces::MOUNT)?;
        return namespace::write_maps(std::process::id() as i32, &uid, &gid, how);
    }
    // More than one id can only be mapped from outside: a process keeps the namespace until we are in it.
    let (wait, end) = process::pipe()?;
    match process::fork(Namespaces::USER)? {
        Fork::Child => {
            drop(end);
            let _ = File::from(wait).read(&mut [0]);
            process::exit_now(0)
        }
        Fork::Parent(keeper) => {
            drop(wait);
            let user = namespace::write_maps(keeper.pid, &uid, &gid, &MapMethod::Direct)
                .and_then(|()| File::open(format!("/proc/{}/ns/user", keeper.pid)));
            drop(end);
            process::wait(Some(keeper.pid), WaitOptions::default())?;
            lock_in(user?.as_fd())
        }
    }
}

/// Lets `work` run, as [`process::vfork`] does, in a process that is where [`lock`] would lead; ours stays. That takes one process
/// less. No program that comes after it can look into either.
///
/// Errors as those of [`lock`]; the work has not begun then.
pub fn vfork_locked<T>(uid: &IdMap, gid: &IdMap, work: impl FnOnce() -> T) -> io::Result<(Child, Option<T>)> {
    if owns_network()? {
        return Err(io::Error::from_raw_os_error(libc::EBUSY));
    }
    // The maps of a hidden process belong to the root of the host. Being hidden is a property of the memory, which the two share.
    let prepare = |pid| {
        namespace::write_maps(pid, &uid.identity(), &gid.identity(), &MapMethod::Direct)?;
        descriptors::hide()
    };
    process::vfork_into(Namespaces::USER | Namespaces::MOUNT, prepare, work)
}

/// The same in a user namespace that is there already.
pub fn lock_in(user: BorrowedFd<'_>) -> io::Result<()> {
    namespace::setns(user, Namespaces::USER)?;
    namespace::unshare(Namespaces::MOUNT)
}

fn owns_network() -> io::Result<bool> {
    let network = File::open("/proc/self/ns/net")?;
    let own = File::open("/proc/self/ns/user")?.metadata()?;
    match namespace::owner(network.as_fd()) {
        Ok(owner) => Ok(File::from(owner).metadata()?.ino() == own.ino()),
        // It belongs to one outside of ours.
        Err(e) if e.raw_os_error() == Some(libc::EPERM) => Ok(false),
        Err(e) => Err(e),
    }
}
