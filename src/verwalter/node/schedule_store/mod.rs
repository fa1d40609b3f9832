//! Saves the current and earlier schedules on disk, and restores them.

pub(crate) mod backup;
pub mod disk;
pub(crate) mod rollback;
