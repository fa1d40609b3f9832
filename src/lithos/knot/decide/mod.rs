//! Computes a container's spec from its configuration files, without creating anything.

pub mod account;
pub mod compose;
pub mod design;
pub mod hosts;
pub mod load;
pub mod profile;
pub mod sources;
pub mod timezone;
pub mod volumes;
