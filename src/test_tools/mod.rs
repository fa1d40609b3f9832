//! Helper programs that are used only by the end-to-end tests of the built binaries (feature `test-tools`).

pub mod refuse_syscalls;
