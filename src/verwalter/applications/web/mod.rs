//! The daemon's request handlers for the web UI.

pub mod logs;
pub mod overview;
pub mod releases;
