//! Resource limits. The sandbox sets maximums that a container file cannot exceed.

use std::path::Path;

use super::Violation;
use crate::lithos::config::{Container, Sandbox, Volume};

/// The default of `memory-limit`, which means unlimited.
const NO_LIMIT: u64 = i64::MAX as u64;

/// The default soft limit on open files. It is low because old programs try to close every descriptor up to
/// the limit.
pub const FILENO: u64 = 1024;

/// The default hard limit on open files, the same as in systemd (`DefaultLimitNOFILE` in
/// systemd-system.conf(5)).
pub const MOST_FILENO: u64 = 524_288;

/// The effective resource limits of a container: the values from its container file, or the sandbox maximums
/// where it sets none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ceilings {
    /// The memory limit in bytes, or `None` for unlimited.
    pub memory: Option<u64>,
    /// The CPU quota, in percent of one CPU.
    pub cpu: Option<u64>,
    /// The maximum number of processes.
    pub pids: Option<u64>,
    /// The soft limit on open files per process.
    pub fileno: u64,
    /// The hard limit on open files per process.
    pub most_fileno: u64,
    /// The maximum core dump size in bytes, or `None` to inherit the limit.
    pub core: Option<u64>,
}

/// Computes the resource limits that apply to `container` in `sandbox`.
pub fn ceilings(sandbox: &Sandbox, container: &Container) -> Ceilings {
    let lower = |own: Option<u64>, most: Option<u64>| own.into_iter().chain(most).min();
    let memory = (container.memory_limit < NO_LIMIT).then_some(container.memory_limit);
    let max_fileno = sandbox.max_fileno.unwrap_or(u64::MAX);
    let fileno = container.fileno_limit.unwrap_or(FILENO).min(max_fileno);
    Ceilings {
        memory: lower(memory, sandbox.max_memory),
        cpu: lower(container.cpu_quota, sandbox.max_cpu),
        pids: lower(container.pids_limit, sandbox.max_pids),
        fileno,
        most_fileno: match container.fileno_limit {
            Some(_) => fileno,
            None => MOST_FILENO.min(max_fileno),
        },
        core: lower(container.core_limit, sandbox.max_core),
    }
}

/// Reports every limit that exceeds the sandbox maximum, so that no limit is lowered silently.
pub(super) fn check(sandbox: &Sandbox, container: &Container) -> Vec<Violation> {
    let memory = (container.memory_limit < NO_LIMIT).then_some(container.memory_limit);
    // Earlier releases could not distinguish an explicit 1024 from the default, so that value is always
    // accepted.
    let fileno = container.fileno_limit.filter(|number| *number != FILENO);
    let asked = [
        ("memory-limit", memory, "max-memory", sandbox.max_memory),
        (
            "memory-high",
            container.memory_high,
            "max-memory",
            sandbox.max_memory,
        ),
        ("cpu-quota", container.cpu_quota, "max-cpu", sandbox.max_cpu),
        ("pids-limit", container.pids_limit, "max-pids", sandbox.max_pids),
        ("fileno-limit", fileno, "max-fileno", sandbox.max_fileno),
        ("core-limit", container.core_limit, "max-core", sandbox.max_core),
    ];
    let over = asked.into_iter().filter_map(|(key, own, rule, most)| {
        let (own, most) = (own?, most?);
        (own > most).then(|| Violation::new(key, format!("{own} exceeds `{rule}` of the sandbox ({most})")))
    });
    let mut found: Vec<Violation> = over.collect();
    found.extend(
        container
            .io_limit
            .keys()
            .filter_map(|point| check_io(container, point)),
    );
    found
}

/// Checks that an `io-limit` key is `/` or the mount point of a disk-backed volume. A container file cannot
/// refer to host paths.
fn check_io(container: &Container, point: &Path) -> Option<Violation> {
    let what = match container.volumes.get(point) {
        _ if point == Path::new("/") => return None,
        Some(Volume::Tmpfs(_)) => "is a !Tmpfs volume; I/O limits apply only to disks",
        Some(_) => return None,
        None => "is neither / nor the mount point of a volume",
    };
    Some(Violation::new("io-limit", format!("{} {what}", point.display())))
}
