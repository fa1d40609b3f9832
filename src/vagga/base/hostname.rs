//! The host names that a service's `hosts` may contain.

pub use common::dns::hosts::is_hostname;

/// The value in a service's `hosts` that stands for the address of `host.docker.internal`.
pub const HOST_GATEWAY: &str = "host-gateway";
