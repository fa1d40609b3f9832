//! Applies the resource limits of a service. See getrlimit(2).

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

/// Converts a configured limit, in which -1 is unlimited.
pub fn to_kernel_value(configured: i64) -> u64 {
    u64::try_from(configured).unwrap_or(RLIM_INFINITY)
}

/// Sets the soft and the hard limit. Both are lowered to the current hard limit, which only the host's root can raise.
pub fn set_capped(resource: Resource, limits: [u64; 2]) -> nix::Result<()> {
    let (_, max) = getrlimit(resource)?;
    let [soft, hard] = limits.map(|value| value.min(max));
    setrlimit(resource, soft, hard)
}
