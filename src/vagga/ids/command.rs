//! From a process of vagga to a program in a container: what is given up on the way, for commands, build steps, and
//! what `_exec` starts beside them.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;

use super::IdMaps;
use crate::sys::namespace::{self, IdMap, IdMapping, MapMethod};
use crate::sys::process::{self, Fork, Namespaces, Status, WaitOptions};
use crate::sys::{descriptors, keyring, seccomp};
use crate::vagga::failure::{exit, Failure};

/// Ids of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ids {
    /// User id.
    pub uid: u32,
    /// Id of the container that stands behind `uid`, in a further user namespace.
    pub external: Option<u32>,
    /// Group id.
    pub gid: u32,
    /// Supplementary groups, exactly these.
    pub groups: Vec<u32>,
}

/// Forks the process that is to be a command. No program of the container can look into this one from then on:
/// its memory has the environment of the caller.
pub fn fork() -> io::Result<Fork> {
    descriptors::hide()?;
    process::fork(Namespaces::empty())
}

/// Lets another user open the standard streams anew where they are pipes.
pub fn share_streams() {
    for stream in [io::stdin().as_fd(), io::stdout().as_fd(), io::stderr().as_fd()] {
        // Pipes of other users of the host are not ours to change.
        let _ = descriptors::share_pipe(stream);
    }
}

/// Becomes a user with a group and further groups (see [`process::set_ids`]), and gives up all else that a program
/// must not have of vagga, so that only exec is left. It closes the descriptors from `first_closed` on.
/// `terminal`: there is one that a shell outside may read.
///
/// Errors: exit 124; the process must end.
pub fn leave(ids: (u32, u32, Option<&[u32]>), terminal: bool, first_closed: i32) -> Result<(), Failure> {
    if terminal {
        seccomp::refuse_typing().map_err(|e| {
            fail(format!(
                "cannot block terminal input injection (TIOCSTI) for the command: {e}; this \
                     needs a kernel with seccomp filter support"
            ))
        })?;
    }
    // Kernels and sandboxes without keyrings have no keys to hide.
    let _ = keyring::forget_session();
    process::reset_signals().map_err(|e| {
        fail(format!(
            "cannot reset signals before starting the command: {e}; a seccomp policy on this host may \
         be blocking the system call"
        ))
    })?;
    let (uid, gid, groups) = ids;
    process::set_ids(uid, gid, groups).map_err(|e| {
        let groups = groups.unwrap_or_default();
        fail(format!(
            "cannot switch to user {uid}, group {gid} and supplementary groups {groups:?} (check the \
             container's `uids` and `gids`): {e}"
        ))
    })?;
    descriptors::close_at_exec(first_closed);
    // The kernel forgets it when ids change.
    process::set_parent_death_signal(libc::SIGKILL).map_err(|e| {
        fail(format!(
            "cannot make the command exit together with vagga (PR_SET_PDEATHSIG): {e}; a seccomp \
             policy on this host may be blocking the system call"
        ))
    })
}

impl Ids {
    /// Goes from the first process to the command in `work_dir`, as [`leave`] does, by way of a further user
    /// namespace if there is an external id.
    ///
    /// Errors: exit 124; the process must end.
    pub fn take(
        &self,
        maps: &IdMaps,
        work_dir: &Path,
        terminal: bool,
        first_closed: i32,
    ) -> Result<(), Failure> {
        if let Some(external) = self.external {
            self.nest(external, maps).map_err(|e| {
                fail(format!(
                    "cannot map external-user-id {external}: {e}; run `vagga _doctor` to check this \
                     host's user namespace support"
                ))
            })?;
        }
        std::env::set_current_dir(work_dir).map_err(|e| {
            fail(format!(
                "cannot change to the working directory {work_dir:?}: {e}; it must exist in the container \
                 and be accessible to the command's user (see `work-dir` and `user-id`)"
            ))
        })?;
        if (self.uid, self.external) != (0, None) {
            share_streams();
        }
        let groups = maps.groups(self.external.unwrap_or(self.uid), &self.groups);
        leave((self.uid, self.gid, groups), terminal, first_closed)
    }

    /// Moves to a further user namespace, where one user stands for another one, and groups are as they are. A
    /// helper that stays outside writes the maps.
    fn nest(&self, external: u32, maps: &IdMaps) -> io::Result<()> {
        let uid = IdMap(vec![IdMapping {
            inside: self.uid,
            outside: external,
            count: 1,
        }]);
        let command = i32::try_from(std::process::id()).map_err(io::Error::other)?;
        let (begun, begin) = process::pipe()?;
        let (reason, failed) = process::pipe()?;
        // The maps of a hidden process belong to the root of the host. Programs that run here already (when this is
        // a probe) are in other user namespaces, and may not look into this process either way.
        descriptors::show()?;
        match process::fork(Namespaces::empty())? {
            Fork::Child => {
                drop(begin);
                let result = File::from(begun).read_exact(&mut [0]).and_then(|()| {
                    namespace::write_maps(command, &uid, &maps.gid.identity(), &MapMethod::Direct)
                });
                if let Err(e) = &result {
                    let _ = File::from(failed).write_all(e.to_string().as_bytes());
                }
                process::exit_now(result.is_err().into())
            }
            Fork::Parent(helper) => {
                drop((begun, failed));
                namespace::unshare(Namespaces::USER)?;
                File::from(begin).write_all(b"x")?;
                let mut why = String::new();
                File::from(reason).read_to_string(&mut why)?;
                match process::wait(Some(helper.pid), WaitOptions::default())? {
                    Some((_, Status::Exited(0))) => descriptors::hide(),
                    _ => Err(io::Error::other(why)),
                }
            }
        }
    }
}

fn fail(message: String) -> Failure {
    Failure::new(message).with_exit(exit::SETUP)
}
