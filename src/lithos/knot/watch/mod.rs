//! Supervises a container's running process: its exit, its output and its health checks.

pub mod callers;
pub mod health;
pub mod init;
pub mod record;
pub mod relay;
pub mod report;
pub mod shortage;
pub mod standalone;
pub mod supervise;
