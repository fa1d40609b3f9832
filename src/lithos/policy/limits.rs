//! Rules for resource limits. The operator's sandbox file sets maximums that a container's own configuration
//! file cannot exceed.

use std::path::Path;

use super::SandboxPolicyViolation;
use crate::config::{LithosContainerConfig, LithosVolumeConfig, SandboxConfig};

/// The default of `memory-limit`, which means unlimited.
const NO_MEMORY_LIMIT: u64 = i64::MAX as u64;

/// The default soft limit on open files. It is low because old programs try to close every descriptor up to
/// the limit.
pub const DEFAULT_SOFT_FILENO_LIMIT: u64 = 1024;

/// The default hard limit on open files, the same as in systemd (`DefaultLimitNOFILE` in
/// systemd-system.conf(5)).
pub const DEFAULT_HARD_FILENO_LIMIT: u64 = 524_288;

/// The resource limits that apply to a container. Each limit comes from the container's configuration file.
/// If that file does not set it, the maximum from the sandbox file applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EffectiveContainerLimits {
    /// The memory limit in bytes, or `None` for unlimited.
    pub memory: Option<u64>,
    /// The CPU quota, in percent of one CPU.
    pub cpu: Option<u64>,
    /// The maximum number of processes.
    pub pids: Option<u64>,
    /// The soft limit on open files per process.
    pub soft_fileno: u64,
    /// The hard limit on open files per process.
    pub hard_fileno: u64,
    /// The maximum core dump size in bytes, or `None` to inherit the limit.
    pub core: Option<u64>,
}

/// Computes the resource limits that apply to `container` in `sandbox`.
pub fn effective_limits(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
) -> EffectiveContainerLimits {
    let lower = |requested: Option<u64>, max: Option<u64>| requested.into_iter().chain(max).min();
    let memory = (container.memory_limit < NO_MEMORY_LIMIT).then_some(container.memory_limit);
    let max_fileno = sandbox.max_fileno.unwrap_or(u64::MAX);
    let fileno = container
        .fileno_limit
        .unwrap_or(DEFAULT_SOFT_FILENO_LIMIT)
        .min(max_fileno);
    EffectiveContainerLimits {
        memory: lower(memory, sandbox.max_memory),
        cpu: lower(container.cpu_quota, sandbox.max_cpu),
        pids: lower(container.pids_limit, sandbox.max_pids),
        soft_fileno: fileno,
        hard_fileno: match container.fileno_limit {
            Some(_) => fileno,
            None => DEFAULT_HARD_FILENO_LIMIT.min(max_fileno),
        },
        core: lower(container.core_limit, sandbox.max_core),
    }
}

/// Returns a violation for each resource limit of the container that exceeds the maximum in the sandbox file,
/// so that no limit is lowered silently.
pub(super) fn check(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
) -> Vec<SandboxPolicyViolation> {
    let memory = (container.memory_limit < NO_MEMORY_LIMIT).then_some(container.memory_limit);
    // Always accept a `fileno-limit` of 1024, even if the sandbox's maximum is lower. That value is
    // the default, so writing it must not change the result.
    let fileno = container
        .fileno_limit
        .filter(|number| *number != DEFAULT_SOFT_FILENO_LIMIT);
    let limits = [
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
    let exceeded = limits.into_iter().filter_map(|(key, requested, rule, max)| {
        let (requested, max) = (requested?, max?);
        (requested > max).then(|| {
            SandboxPolicyViolation::new(
                key,
                format!("{requested} exceeds `{rule}` of the sandbox ({max})"),
            )
        })
    });
    let mut violations: Vec<SandboxPolicyViolation> = exceeded.collect();
    violations.extend(
        container
            .io_limit
            .keys()
            .filter_map(|point| check_io(container, point)),
    );
    violations
}

/// Checks that `point`, a key of the `io-limit` setting, is `/` or the mount point of a disk-backed volume. A
/// container's configuration file cannot refer to host paths.
fn check_io(container: &LithosContainerConfig, point: &Path) -> Option<SandboxPolicyViolation> {
    let problem = match container.volumes.get(point) {
        _ if point == Path::new("/") => return None,
        Some(LithosVolumeConfig::Tmpfs(_)) => {
            "is a !Tmpfs volume; I/O limits apply only to disks, so remove this limit"
        }
        Some(LithosVolumeConfig::File(_)) => {
            "is a !File volume; I/O limits apply only to disks, so remove this limit"
        }
        Some(_) => return None,
        None => "is neither / nor the mount point of a volume; use / or a path listed in `volumes`",
    };
    Some(SandboxPolicyViolation::new(
        "io-limit",
        format!("{} {problem}", point.display()),
    ))
}
