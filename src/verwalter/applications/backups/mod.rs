//! Backups of the applications' volumes, which restic stores on other nodes and off-site.

pub mod child;
pub mod repository;
pub mod settings;
