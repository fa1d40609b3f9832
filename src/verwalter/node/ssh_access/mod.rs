//! Serves the SSH sessions of the user `app`: authorizes the key, and runs the requested operation.

mod decryption;
pub mod enter;
pub mod owner_commands;
mod pipe;
mod relay;
mod service_port;
mod set_aside;
mod supervisor;
pub mod tools;
