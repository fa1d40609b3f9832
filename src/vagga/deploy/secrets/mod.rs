//! Encrypts production values, and stores them in the deploy file.

pub mod assignment;
pub mod editor;
pub mod encryption;
pub mod env_file_import;
pub mod input;
pub mod show;
pub mod stored_env_file;
