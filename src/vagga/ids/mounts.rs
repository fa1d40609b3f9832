//! What has been mounted for a container stays so, whatever its programs do.

use std::io;

use super::IdMaps;
use crate::sys::process::{self, Child};
use crate::sys::{capability, descriptors, mount};

/// [`fix_mounts`] for a single program, which `work` executes in a new process ([`process::vfork`]): the first process itself
/// stays outside, and no program of the container can look into it.
pub fn vfork_fixed<T>(
    maps: &IdMaps,
    may_mount: bool,
    work: &dyn Fn() -> T,
) -> io::Result<(Child, Option<T>)> {
    let locked = (may_mount && !maps.reach_root()).then(|| mount::vfork_locked(&maps.uid, &maps.gid, work));
    let started = match locked {
        Some(Ok(started)) => started,
        _ => {
            if let Some(Err(e)) = locked {
                log::info!(
                    "cannot lock the container's mounts: {e}; the command still runs, but cannot mount \
                     file systems"
                );
            }
            capability::forbid_mounting()?;
            descriptors::hide()?;
            process::vfork(work)?
        }
    };
    // A change of ids in the shared memory has set it to `fs.suid_dumpable`.
    descriptors::hide()?;
    Ok(started)
}

/// Called by the first process of a container when its root is complete, before any other program runs.
///
/// Root inside can mount more with `may_mount`, unless it is the root of the host or rules a network: then
/// that takes a user namespace of its own (`unshare --user --mount`).
pub fn fix_mounts(maps: &IdMaps, may_mount: bool) -> io::Result<()> {
    if may_mount && !maps.reach_root() {
        match mount::lock(&maps.uid, &maps.gid, &maps.method) {
            Ok(()) => return Ok(()),
            Err(e) => log::info!(
                "cannot lock the container's mounts: {e}; the command still runs, but cannot mount \
                 file systems"
            ),
        }
    }
    capability::forbid_mounting()
}
