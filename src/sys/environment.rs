//! Changes the environment that this process passes to its children and to its next program.
//!
//! The standard library locks its own accesses, but a C function such as localtime(3) does not. Call these functions
//! only while no other thread runs C code that reads the environment.

use std::ffi::OsStr;

pub fn set(name: &str, value: impl AsRef<OsStr>) {
    // SAFETY: callers ensure that no other thread reads the environment through C code.
    unsafe { std::env::set_var(name, value) }
}

pub fn remove(name: &str) {
    // SAFETY: callers ensure that no other thread reads the environment through C code.
    unsafe { std::env::remove_var(name) }
}
