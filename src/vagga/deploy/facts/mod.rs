//! Reads the checkout and the images for the planner.

pub mod copied_env_files;
pub mod private_files;
