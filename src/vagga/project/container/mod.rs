//! Gives builds and commands the same view of the host: its settings, the project's Git repository and `/etc/hosts`.

pub use common::container::account;

pub mod host_integration;
pub mod hosts;
pub mod program;
pub mod repository;
