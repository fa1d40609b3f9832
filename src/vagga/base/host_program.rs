//! Finds programs on the host.

use std::env;
use std::path::PathBuf;

/// Searches `PATH` for a program. Relative entries are ignored, because they would let a project supply a
/// program that runs outside its containers.
pub fn find(name: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .map(|dir| dir.join(name))
        .find(|file| file.is_absolute() && file.is_file())
}
