//! Access to this node's files, keys and external programs, and to the instance states and logs of lithos.

pub(crate) mod containers;
mod copy_data;
mod copy_eviction;
pub mod daemon_dirs;
pub(crate) mod data_directory;
pub(crate) mod data_disk;
pub mod files;
pub mod instance_log;
pub(crate) mod instances;
pub(crate) mod log_reader;
pub(crate) mod ports;
pub mod programs;
pub(crate) mod spare_space;
pub mod wireguard_key;
