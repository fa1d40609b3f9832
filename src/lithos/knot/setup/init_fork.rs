//! Forks a container's init process into its namespaces and cgroup, as a child of the supervising process.

use std::io;
use std::os::fd::BorrowedFd;

use sys::cgroup::ContainerCgroup;
use sys::process::{self, ForkOptions, ForkParentOrChild, NamespaceFlags};

/// Stop signals that are blocked from the moment of the fork. They stay pending until the init process is
/// ready to handle them.
const STOP_SIGNALS: [i32; 2] = [libc::SIGTERM, libc::SIGINT];

/// Forks the container's init process. `has_tree` is true if `lithos_tree` or `lithos_cmd` started this
/// process. The init process then becomes a child of that program. Otherwise it becomes a child of this
/// process.
///
/// If `has_tree` is true, the init process is created directly in its cgroup with clone3(2), because moving a
/// process between cgroups stalls every fork on the host. If that is not supported, this process joins the
/// container's cgroup itself before it forks, and exits soon afterwards.
pub fn fork(
    namespaces: NamespaceFlags,
    has_tree: bool,
    scope: Option<&ContainerCgroup>,
) -> io::Result<ForkParentOrChild> {
    let scope = scope.filter(|_| has_tree);
    let options = ForkOptions {
        blocked_signals: &STOP_SIGNALS,
        clone_parent: has_tree,
        cgroup: scope.and_then(ContainerCgroup::clone_into_fd),
        ..namespaces.into()
    };
    match (process::fork(options), scope) {
        (Err(e), Some(scope)) if options.cgroup.is_some() && is_unsupported(&e) => {
            scope.join()?;
            process::fork(ForkOptions {
                cgroup: None,
                ..options
            })
        }
        (forked, _) => forked,
    }
}

/// Returns `true` if the kernel or a seccomp filter does not support `clone3` with a target cgroup.
fn is_unsupported(e: &io::Error) -> bool {
    matches!(e.raw_os_error(), Some(libc::ENOSYS | libc::EINVAL | libc::E2BIG))
}

/// Blocks the container's new init process until its parent on the host has written the user namespace ID
/// mappings and set up the network. Returns `false` if the parent failed.
pub fn wait_for_release(pipe: BorrowedFd<'_>) -> bool {
    nix::unistd::read(pipe, &mut [0; 1]) == Ok(1)
}
