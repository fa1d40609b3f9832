//! The host names that a service's `hosts` may contain.

pub use common::dns::hosts::is_hostname;

/// The value in a service's `hosts` that stands for the address of `host.docker.internal`.
pub const HOST_GATEWAY: &str = "host-gateway";

/// Returns the host of a server's address if it has no dot, so that only a container can have it. A URL needs a user or
/// a port, because the one of a bucket or a queue has neither. `is_server` selects the variables `PREFIX_HOST`.
pub fn container_host<'a>(
    variable: &str,
    value: &'a str,
    is_server: impl Fn(&str) -> bool,
) -> Option<&'a str> {
    let address = match value.split_once("://") {
        Some((_, rest)) => rest
            .split('/')
            .next()
            .filter(|authority| authority.contains([':', '@']))?,
        None => variable
            .strip_suffix("HOST")
            .is_some_and(is_server)
            .then_some(value)?,
    };
    let host = address.rsplit('@').next()?.split(':').next()?;
    let is_label = host.starts_with(|c: char| c.is_ascii_lowercase())
        && host
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    is_label.then_some(host)
}
