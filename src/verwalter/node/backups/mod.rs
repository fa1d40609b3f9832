//! Backups of the applications' volumes, which restic stores on other nodes and off-site.

pub mod catalog;
pub(crate) mod child;
pub(crate) mod lock;
mod maintenance;
pub(crate) mod monitor;
pub mod repository;
mod retention;
pub(crate) mod run;
pub mod settings;
pub(crate) mod state;
mod upload;
pub mod worker;
