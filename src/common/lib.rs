//! Building blocks and file formats that at least two tools share.
//!
//! Code that only one tool uses belongs to that tool. Network protocols are in the crate `cluster`, on which
//! vagga and lithos do not depend.

pub mod application;
pub mod cli;
pub mod config;
pub mod container;
pub mod daemon;
pub mod dns;
pub mod escape;
pub mod image;
pub mod lithos_config;
pub mod log_rotation;
pub mod metrics;
pub mod output_log;
pub mod port_relay;
pub mod probe;
pub mod secrets;
pub mod service;
pub mod text;
pub mod url;
pub mod yaml;
