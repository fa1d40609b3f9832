//! The logs, health reports, keys and external programs of one node.

pub mod data_directory;
pub mod health_report;
pub mod log_reader;
pub mod programs;
pub mod protocol;
pub mod retained_log;
pub mod wireguard_key;
