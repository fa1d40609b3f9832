//! Drops vagga's privileges and inherited state before a program is executed in a container. Used for
//! commands, build steps and `exec`.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use common::container::rlimit;
use common::lithos_config::rlimits::RESOURCES;
use common::service::ServicePrivileges;
use nix::sys::stat;
use sys::capability::CapabilitySet;
use sys::namespace::{self, IdMapWriteMethod, UidGidMapRange, UserNamespaceIdMap};
use sys::process::{self, ForkParentOrChild, HelperProcess, NamespaceFlags};
use sys::{capability, descriptors, keyring, seccomp};

use super::ContainerIdMaps;
use super::nested::swap_with_root;
use crate::failure::{VaggaError, exit};

/// The user and group IDs that a command runs with.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CommandUidAndGids {
    /// User ID that the command sees.
    pub uid: u32,
    /// The value of the `external-user-id` key. If set, the command runs in a nested user namespace. Its
    /// `uid` in that namespace maps to this UID in the container's namespace.
    pub external: Option<u32>,
    /// Whether `uid` and `gid` trade places with 0 in the nested user namespace, so that the command owns the
    /// caller's files. `external` must be 0. The files of `uid` in the image then appear to belong to root, so
    /// the command also gets the capabilities to modify them.
    pub swaps_with_root: bool,
    /// Primary group ID.
    pub gid: u32,
    /// The complete list of supplementary groups.
    pub groups: Vec<u32>,
    pub limits: ServicePrivileges,
}

/// Restricts the programs that this process executes. It must be in its final user namespace, and still be root.
pub fn restrict(privileges: &ServicePrivileges) -> Result<(), VaggaError> {
    let ServicePrivileges {
        capabilities,
        no_new_privileges,
        ulimits,
        umask,
        // The processes that own the service's namespaces set these.
        sysctls: _,
        file_permissions: _,
    } = privileges;
    let failed = |e: io::Error| fail(format!("cannot drop the service's privileges: {e}"));
    if let Some(names) = capabilities {
        let kept = CapabilitySet::from_names(names).map_err(fail)?;
        capability::limit_bounding_set(kept).map_err(failed)?;
    }
    if *no_new_privileges {
        capability::no_new_privileges().map_err(failed)?;
    }
    if let Some(mask) = umask {
        stat::umask(stat::Mode::from_bits_truncate(*mask));
    }
    for (name, resource) in RESOURCES {
        let Some(limit) = ulimits.get(name) else {
            continue;
        };
        let set = rlimit::set_capped(resource, [limit.soft, limit.hard].map(rlimit::to_kernel_value));
        set.map_err(|e| {
            fail(format!(
                "cannot set the limit {name}: {e}; `soft` must not exceed `hard`"
            ))
        })?;
    }
    Ok(())
}

/// Forks the process that will execute a command.
///
/// The current process is made non-dumpable first, so that container processes cannot read the user's host
/// environment variables from its memory.
pub fn fork() -> io::Result<ForkParentOrChild> {
    descriptors::set_non_dumpable()?;
    process::fork(NamespaceFlags::empty())
}

/// Allows other users to reopen stdin, stdout and stderr if they are pipes.
pub fn share_streams() {
    for stream in [io::stdin().as_fd(), io::stdout().as_fd(), io::stderr().as_fd()] {
        // Ignore errors: pipes that belong to other host users cannot be changed.
        let _ = descriptors::share_pipe(stream);
    }
}

/// Grants the capabilities described at [`CommandUidAndGids::swaps_with_root`].
pub fn keep_file_access() -> Result<(), VaggaError> {
    capability::keep_file_access_across_exec().map_err(|e| {
        fail(format!(
            "cannot give the image's user access to its files: {e}; run the service as root, or remove `map-user`"
        ))
    })
}

/// Prepares the current process for `exec`: switches to the user, group and supplementary groups in `ids`,
/// and drops the session keyring and signal settings inherited from vagga.
///
/// File descriptors from `first_closed` upwards are closed on `exec`. Set `terminal` if the process shares a
/// terminal with a shell outside the container. The process is then blocked from injecting input into that
/// terminal.
///
/// Errors have exit code 124. The process must exit after an error.
pub fn drop_privileges(
    ids: (u32, u32, Option<&[u32]>),
    terminal: bool,
    first_closed: i32,
) -> Result<(), VaggaError> {
    isolate_from_session(terminal)?;
    process::reset_signals().map_err(signals_error)?;
    let (uid, gid, groups) = ids;
    process::set_ids(uid, gid, groups).map_err(|e| ids_error(ids, e))?;
    descriptors::close_at_exec(first_closed);
    // Set the parent-death signal last, because the kernel clears it when IDs change.
    process::set_parent_death_signal(libc::SIGKILL).map_err(parent_death_error)
}

/// Drops the caller's session keyring and, if `terminal` is set, blocks input injection. Child processes
/// inherit both restrictions.
pub fn isolate_from_session(terminal: bool) -> Result<(), VaggaError> {
    if terminal {
        seccomp::deny_tty_injection().map_err(|e| {
            fail(format!(
                "cannot block terminal input injection (TIOCSTI) for the command: {e}; this \
                     needs a kernel with seccomp filter support"
            ))
        })?;
    }
    // Ignore errors: without keyring support, there are no keys to hide.
    let _ = keyring::join_new_session_keyring();
    Ok(())
}

/// Describes a failure to reset the command's signals.
pub fn signals_error(e: io::Error) -> VaggaError {
    fail(format!(
        "cannot reset signals before starting the command: {e}; a seccomp policy on this host may \
         be blocking the system call"
    ))
}

/// Describes a failure to switch to the command's user and groups.
pub fn ids_error((uid, gid, groups): (u32, u32, Option<&[u32]>), e: io::Error) -> VaggaError {
    let groups = groups.unwrap_or_default();
    fail(format!(
        "cannot switch to user {uid}, group {gid} and supplementary groups {groups:?}: {e}; in vagga.yaml, \
         the container's `uids` must include this user and its `gids` must include these groups; \
         with `external-user-id` or without subordinate IDs, only the command's own user exists"
    ))
}

/// Describes a failure to set the command's parent-death signal.
pub fn parent_death_error(e: io::Error) -> VaggaError {
    fail(format!(
        "cannot make the command exit together with vagga (PR_SET_PDEATHSIG): {e}; a seccomp \
             policy on this host may be blocking the system call"
    ))
}

impl CommandUidAndGids {
    /// Changes to `work_dir` and calls `drop_privileges` with these user and group IDs. If `external-user-id`
    /// is set, enters a nested user namespace first.
    ///
    /// Errors have exit code 124. The process must exit after an error.
    pub fn apply(
        &self,
        maps: &ContainerIdMaps,
        work_dir: &Path,
        terminal: bool,
        first_closed: i32,
    ) -> Result<(), VaggaError> {
        if let Some(external) = self.external {
            self.enter_nested_namespace(external, maps).map_err(|e| {
                fail(format!(
                    "cannot create the user namespace that maps user {} to user {external} \
                     (`external-user-id`): {e}; run `vagga doctor` to check this host's user namespace support", self.uid
                ))
            })?;
        }
        if self.swaps_with_root {
            keep_file_access()?;
        }
        self.prepare_files(work_dir)?;
        restrict(&self.limits)?;
        drop_privileges(self.ids(maps), terminal, first_closed)
    }

    /// Changes to `work_dir` and lets the command's user reopen the standard streams.
    pub fn prepare_files(&self, work_dir: &Path) -> Result<(), VaggaError> {
        std::env::set_current_dir(work_dir).map_err(|e| {
            fail(format!(
                "cannot change to the working directory {work_dir:?} in the container: {e}; in vagga.yaml, \
                 set the command's `work-dir` to an existing directory that its user can access"
            ))
        })?;
        if (self.uid, self.external) != (0, None) {
            share_streams();
        }
        Ok(())
    }

    /// Returns the user, group and supplementary groups to switch to.
    pub fn ids<'a>(&'a self, maps: &'a ContainerIdMaps) -> (u32, u32, Option<&'a [u32]>) {
        let groups = maps.supplementary_groups(self.external.unwrap_or(self.uid), &self.groups);
        (self.uid, self.gid, groups)
    }

    /// Enters a nested user namespace that maps `self.uid` to `external`. A helper process stays in the
    /// outer namespace to write the maps.
    fn enter_nested_namespace(&self, external: u32, maps: &ContainerIdMaps) -> io::Result<()> {
        let (uid, gid) = if self.swaps_with_root {
            (
                swap_with_root(&maps.uid, self.uid),
                swap_with_root(&maps.gid, self.gid),
            )
        } else {
            let user = UidGidMapRange {
                inside: self.uid,
                outside: external,
                count: 1,
            };
            (UserNamespaceIdMap(vec![user]), maps.gid.identity())
        };
        let command_pid = i32::try_from(std::process::id()).map_err(io::Error::other)?;
        // Make this process dumpable, because the `uid_map` and `gid_map` files of a non-dumpable process
        // belong to the host's root. This is safe even if other programs already run in the container, as
        // they do when this process runs a readiness check. Those programs are in other user namespaces and
        // cannot inspect this process.
        descriptors::set_dumpable()?;
        let helper = HelperProcess::start(NamespaceFlags::empty(), |_| {
            namespace::write_maps(command_pid, &uid, &gid, &IdMapWriteMethod::Direct)
        })?;
        namespace::unshare(NamespaceFlags::USER)?;
        helper.finish()?;
        descriptors::set_non_dumpable()
    }
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message).with_exit(exit::SETUP)
}
