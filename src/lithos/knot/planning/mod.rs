//! Computes a container's spec from its configuration files, without creating anything.

pub mod account;
pub mod checks;
pub mod compose;
mod hooks;
pub mod hosts;
pub mod inputs;
pub mod load;
pub mod mount_order;
pub mod overrides;
pub mod private_volume;
pub mod seccomp_profile;
pub mod spec;
pub mod timezone;
pub mod volumes;
