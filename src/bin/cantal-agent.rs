//! The `cantal-agent` executable, a thin wrapper around the library.
#![cfg_attr(target_env = "gnu", no_main)]

/// Entry point called by the C runtime. It takes no `argc` or `argv`, because with glibc the Rust standard
/// library obtains the command-line arguments on its own.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "the C runtime finds `main` by its name")]
#[unsafe(no_mangle)]
extern "C" fn main() -> i32 {
    std::process::exit(orchestration::cantal::main())
}

#[cfg(not(target_env = "gnu"))]
fn main() {
    std::process::exit(orchestration::cantal::main());
}
