//! The host names that a service's `hosts` may contain.

/// The value in a service's `hosts` that stands for the address of `host.docker.internal`.
pub const HOST_GATEWAY: &str = "host-gateway";

/// Returns `true` if `name` is valid as a hostname in `/etc/hosts`.
pub fn is_hostname(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
}
