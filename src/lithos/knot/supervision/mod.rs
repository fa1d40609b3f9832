//! Supervises a container's running process: its exit, its output and its health checks.

pub mod command_output;
mod drain;
pub mod exec_session;
pub mod health;
pub mod hooks;
pub mod init;
pub mod logger;
pub mod oom;
pub mod record;
pub mod relay;
pub mod standalone;
pub mod supervise;
