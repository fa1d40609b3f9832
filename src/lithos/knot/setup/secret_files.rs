//! Provides secrets as files on a private tmpfs, which is filled on the host before the container starts and
//! then made read-only.
//!
//! The plaintext is never part of a mount plan, so printing a plan cannot leak it.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use crate::container::{BindMountSource, MountOperation};
use crate::lithos::knot::planning::spec::ContainerUidGidSettings;
use crate::lithos::knot::setup::decryption::NamedPlaintextSecret;
use crate::lithos::policy::SECRETS_DIR;
use crate::sys::mount::{self, MountFlags};
use crate::sys::path::ConfinedRootDir;

/// The allocation unit of tmpfs.
const PAGE_BYTES: usize = 4096;

/// Creates a detached tmpfs that contains `secrets`. Returns its descriptor and the operation that mounts it.
/// The descriptor must stay open until then.
///
/// The directory has mode 500 and the files have mode 400. All belong to the container's user.
pub fn create(
    secrets: &[NamedPlaintextSecret],
    ids: &ContainerUidGidSettings,
) -> io::Result<(OwnedFd, MountOperation)> {
    let (Some(uid), Some(gid)) = (ids.outside_uid(ids.uid), ids.outside_gid(ids.gid)) else {
        return Err(io::Error::other(
            "cannot make the container's user and group own the secret files; set `user-id` and `group-id` \
             in the container file to IDs that `uid-map` and `gid-map` include",
        ));
    };
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    let options = format!("mode=500,size={},uid={uid},gid={gid}", tmpfs_size(secrets));
    let tree = mount::detached_filesystem("tmpfs", flags, OsStr::new(&options))?;
    let top = ConfinedRootDir::from_fd(tree.try_clone()?, SECRETS_DIR.into());
    for (name, value) in secrets {
        let mut file = top.create_new(name, 0o400)?;
        nix::unistd::fchown(&file, Some(uid.into()), Some(gid.into()))?;
        file.write_all(value.as_bytes())?;
    }
    let flags = flags | MountFlags::READ_ONLY;
    mount::set_flags(tree.as_fd(), false, flags)?;
    let op = MountOperation::Volume {
        source: BindMountSource::Detached(tree.as_raw_fd()),
        target: SECRETS_DIR.into(),
        flags,
    };
    Ok((tree, op))
}

/// Returns the tmpfs size in bytes: whole pages for each secret, plus one page because a size of 0 means
/// unlimited.
fn tmpfs_size(secrets: &[NamedPlaintextSecret]) -> usize {
    let pages = secrets.iter().map(|(_, value)| value.len().div_ceil(PAGE_BYTES));
    (pages.sum::<usize>() + 1) * PAGE_BYTES
}
