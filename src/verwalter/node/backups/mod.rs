//! Backups of the applications' volumes, which restic stores on other nodes and off-site.

pub mod catalog;
pub mod child;
pub mod lock;
mod maintenance;
pub mod monitor;
pub mod repository;
mod retention;
pub mod run;
pub mod settings;
pub mod state;
mod upload;
pub mod worker;
