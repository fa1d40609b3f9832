//! Supervises running processes.
//!
//! [`launcher`] is the event loop outside of the containers, and [`init_channel`] connects it to each
//! container's init process. Decisions are made by two state machines without I/O: [`group`] in the launcher
//! and [`pid1`] in the init process.

pub mod background;
pub mod container_exec;
pub mod control;
pub mod control_socket;
mod deletion_watch;
mod file_wait;
pub mod group;
pub mod init_channel;
pub mod launcher;
pub mod line_prefix;
pub mod log;
mod log_files;
mod output;
pub mod pid1;
pub mod prober;
pub mod process_handle;
mod relay;
pub mod service_starter;
pub mod single;
mod status;
pub mod supervise;
pub mod terminal;
pub mod update;
