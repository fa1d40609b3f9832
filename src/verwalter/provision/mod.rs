//! Commands that set up servers and create applications.

pub mod new;
pub mod prepare;
pub mod setup;
