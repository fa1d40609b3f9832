//! Applies the resource limits of a container file. See getrlimit(2). The `inherited` module resets all other limits.

use std::io;

use common::container::rlimit;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::knot::planning::spec::ContainerProcessSpec;
use crate::policy::EffectiveRlimit;

/// A core dump limit of 0 becomes 1 byte, to disable core dumps completely. With a limit of 0, the kernel
/// writes no core file but still runs a `core_pattern` handler program. With a limit of 1, it does
/// neither, because it uses that value to mark the handler processes themselves (`fs/coredump.c`). A
/// process that wants the handler to run can still lower its limit to 0.
const MIN_CORE_BYTES: u64 = 1;

/// A resource, its configuration key, and its soft and hard limits.
type ConfiguredRlimit = (Resource, &'static str, u64, u64);

fn limits(process: &ContainerProcessSpec) -> impl Iterator<Item = ConfiguredRlimit> + use<> {
    let core = process
        .core
        .filter(|_| !is_in_rlimits(process, Resource::RLIMIT_CORE))
        .map(|bytes| bytes.max(MIN_CORE_BYTES));
    let core = core.map(|bytes| (Resource::RLIMIT_CORE, "core-limit", bytes, bytes));
    let (soft, hard) = (
        process.open_files,
        process.open_files_hard_limit.max(process.open_files),
    );
    [(Resource::RLIMIT_NOFILE, "fileno-limit", soft, hard)]
        .into_iter()
        .chain(core)
}

fn is_in_rlimits(process: &ContainerProcessSpec, resource: Resource) -> bool {
    process.rlimits.iter().any(|limit| limit.resource == resource)
}

/// Returns the sysctl `fs.nr_open`, which not even root can exceed.
pub fn max_open_files() -> Option<u64> {
    std::fs::read_to_string("/proc/sys/fs/nr_open")
        .ok()?
        .trim()
        .parse()
        .ok()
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
/// It fails only if `fileno-limit` or `core-limit` cannot be reached.
pub fn raise_hard_limits(process: &ContainerProcessSpec) -> io::Result<()> {
    for limit in process.rlimits.iter().filter(|limit| limit.may_raise) {
        let (soft, hard) = getrlimit(limit.resource)?;
        let requested = match limit.resource {
            Resource::RLIMIT_NOFILE => limit.hard.min(max_open_files().unwrap_or(hard)),
            _ => limit.hard,
        };
        // Without `CAP_SYS_RESOURCE`, the inherited limit remains the maximum.
        let _ = setrlimit(limit.resource, soft, requested.max(hard));
    }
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
    for_each_limit(process, |resource, soft, hard| {
        if is_in_rlimits(process, resource) {
            Ok(())
        } else {
            set_limit(resource, soft, hard)
        }
    })?;
    process
        .rlimits
        .iter()
        .try_for_each(|limit| set_capped(limit).map_err(|e| io::Error::other(format!("{limit}: {e}"))))
}

/// Sets `limit`, lowered to the current hard limit.
fn set_capped(limit: &EffectiveRlimit) -> nix::Result<()> {
    let min = if limit.resource == Resource::RLIMIT_CORE {
        MIN_CORE_BYTES
    } else {
        0
    };
    rlimit::set_capped(limit.resource, [limit.soft.max(min), limit.hard.max(min)])
}

fn set_limit(resource: Resource, soft: u64, requested_hard: u64) -> nix::Result<()> {
    let (_, hard) = getrlimit(resource)?;
    setrlimit(resource, soft, requested_hard.min(hard).max(soft))
}
