//! The messages that a workstation exchanges with a node in an SSH session of the user `app`.

pub mod login;
pub mod progress;
pub mod rehearsal;
pub mod relay;
pub mod requests;
