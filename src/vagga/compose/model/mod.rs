//! Reads the keys of a Compose service.

pub mod environment;
pub mod healthcheck;
pub mod keys;
pub mod usage;
pub mod watch;
