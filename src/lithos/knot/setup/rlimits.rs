//! Applies the configurable resource limits, which cover open files and core dump size. See getrlimit(2). The
//! `inherited` module resets all other limits.

use std::io;

use nix::sys::resource::{getrlimit, setrlimit, Resource};

use crate::lithos::knot::planning::spec::ContainerProcessSpec;

/// A resource, its configuration key, and its soft and hard limits.
type ConfiguredRlimit = (Resource, &'static str, u64, u64);

fn limits(process: &ContainerProcessSpec) -> impl Iterator<Item = ConfiguredRlimit> {
    // Raise a core dump limit of 0 to 1 byte, to disable core dumps completely. With a limit of 0, the kernel
    // writes no core file but still runs a `core_pattern` handler program. With a limit of 1, it does
    // neither, because it uses that value to mark the handler processes themselves (`fs/coredump.c`). A
    // process that wants the handler to run can still lower its limit to 0.
    let core = process.core.map(|bytes| bytes.max(1));
    let core = core.map(|bytes| (Resource::RLIMIT_CORE, "core-limit", bytes, bytes));
    let (soft, hard) = (
        process.open_files,
        process.open_files_hard_limit.max(process.open_files),
    );
    [(Resource::RLIMIT_NOFILE, "fileno-limit", soft, hard)]
        .into_iter()
        .chain(core)
}

fn for_each_limit(
    process: &ContainerProcessSpec,
    set: impl Fn(Resource, u64, u64) -> nix::Result<()>,
) -> io::Result<()> {
    limits(process).try_for_each(|(resource, key, soft, hard)| {
        set(resource, soft, hard)
            .map_err(|e| io::Error::other(format!("{key} {soft}: {}", io::Error::from(e))))
    })
}

/// Raises the hard limits as needed. This runs on the host, because only the host's root may raise them.
///
/// It fails only if the requested soft limit cannot be reached.
pub fn raise_hard_limits(process: &ContainerProcessSpec) -> io::Result<()> {
    for_each_limit(process, |resource, requested_soft, requested_hard| {
        let (soft, hard) = getrlimit(resource)?;
        if requested_hard <= hard
            || setrlimit(resource, soft, requested_hard).is_ok()
            || requested_soft <= hard
        {
            return Ok(());
        }
        setrlimit(resource, soft, requested_soft)
    })
}

/// Applies the limits in the container's process, before it switches its user. The limit on open files is
/// only raised here, because renumbering the descriptors needs temporary numbers above the highest `fd`.
pub fn apply_before_setup(process: &ContainerProcessSpec) -> io::Result<()> {
    for_each_limit(process, |resource, soft, requested_hard| {
        if resource != Resource::RLIMIT_NOFILE {
            return set_limit(resource, soft, requested_hard);
        }
        let highest = getrlimit(resource)?.1.max(soft);
        // If the configured limit is unreachable, `apply` reports the error.
        let _ = setrlimit(resource, highest, highest);
        Ok(())
    })
}

/// Applies the final limits. After [`apply_before_setup`], this only lowers them and needs no privileges.
pub fn apply(process: &ContainerProcessSpec) -> io::Result<()> {
    for_each_limit(process, set_limit)
}

fn set_limit(resource: Resource, soft: u64, requested_hard: u64) -> nix::Result<()> {
    let (_, hard) = getrlimit(resource)?;
    setrlimit(resource, soft, requested_hard.min(hard).max(soft))
}
