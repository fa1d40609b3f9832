//! Translates Compose services into vagga configuration.

pub mod containers;
pub mod network;
pub mod ports;
pub mod secrets;
pub mod service;
pub mod volumes;
